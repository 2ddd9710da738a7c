"""The leaders' progress in converting topics, and an index of those topics."""

import sqlalchemy as sa
from alembic import op

from aquifer_metadata.adapters.postgres.migrations.online_indexes import build_index, drop_index

revision: str = "0022"
down_revision: str | None = "0021"


def upgrade() -> None:
    # First, because it commits: a repeat after an interruption would find the table.
    build_index(
        "topic_converting", "topic", ["topic_id"], "configs ? 'aquifer.diskless.conversion'"
    )
    op.create_table(
        "conversion_report",
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("conversion", sa.Text, nullable=False),
        sa.Column("leader_epoch", sa.Integer, nullable=False),
        sa.Column("waits_for", sa.Text, nullable=False),
        sa.Column("tiered_offset", sa.BigInteger, nullable=False),
        sa.Column("target_offset", sa.BigInteger, nullable=False),
        sa.Column("changed_ms", sa.BigInteger, nullable=False),
        sa.Column("log_start_offset", sa.BigInteger),
        sa.Column("released_epoch", sa.Integer),
        sa.Column("producers", sa.LargeBinary),
    )


def downgrade() -> None:
    drop_index("topic_converting", "topic")
    op.drop_table("conversion_report")
