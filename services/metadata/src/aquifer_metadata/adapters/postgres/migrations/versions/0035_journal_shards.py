"""Each partition's shard, each shard's load, the shards that a coordinator wants, and the release of an older process.

The defaults are what release 0.4.0 and earlier mean by the rows that they write.
"""

from collections.abc import Sequence

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import ARRAY

revision: str = "0035"
down_revision: str | None = "0034"
branch_labels: str | Sequence[str] | None = None
depends_on: str | Sequence[str] | None = None


def upgrade() -> None:
    op.add_column(
        "topic_partition", sa.Column("shard", sa.Integer, nullable=False, server_default="0")
    )
    op.add_column(
        "older_process", sa.Column("release", sa.Text, nullable=False, server_default="0.3.0")
    )
    # In the order in which a running claim locks these tables.
    for name in ("load", "batches_per_s"):
        op.add_column(
            "journal_shard", sa.Column(name, sa.Double, nullable=False, server_default="0")
        )
    op.add_column("coordinator", sa.Column("wanted", ARRAY(sa.Integer)))


def downgrade() -> None:
    op.drop_column("coordinator", "wanted")
    for name in ("load", "batches_per_s"):
        op.drop_column("journal_shard", name)
    op.drop_column("older_process", "release")
    op.drop_column("topic_partition", "shard")
