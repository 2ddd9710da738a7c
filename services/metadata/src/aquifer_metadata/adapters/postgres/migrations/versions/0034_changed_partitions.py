"""Names the partitions of each change of the cluster, and indexes the topics that periodic checks look for."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import JSONB

from aquifer_metadata.adapters.postgres.migrations.online_indexes import build_index, drop_index

revision: str = "0034"
down_revision: str | None = "0033"


def upgrade() -> None:
    # First, because they commit: a repeat after an interruption would find the column.
    build_index("topic_diskless", "topic", ["topic_id"], "configs ? 'diskless.enable'")
    build_index(
        "topic_of_metadata", "topic", ["topic_id"], "configs ? 'aquifer.metadata.topic.state'"
    )
    op.add_column("cluster_change", sa.Column("partitions", JSONB))


def downgrade() -> None:
    drop_index("topic_of_metadata", "topic")
    drop_index("topic_diskless", "topic")
    op.drop_column("cluster_change", "partitions")
