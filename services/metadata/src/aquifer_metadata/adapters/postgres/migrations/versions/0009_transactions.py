"""Transaction coordinator state and pending group offsets."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import ARRAY, JSONB

revision: str = "0009"
down_revision: str | None = "0008"


def upgrade() -> None:
    op.create_table(
        "transaction_log",
        sa.Column("transactional_id", sa.Text, primary_key=True),
        sa.Column("producer", ARRAY(sa.BigInteger), nullable=False),
        sa.Column("previous_producer", ARRAY(sa.BigInteger), nullable=False),
        sa.Column("marker_producer", ARRAY(sa.BigInteger), nullable=False),
        sa.Column("phase", sa.Text, nullable=False),
        sa.Column("partitions", JSONB, nullable=False),
        sa.Column("cluster_version", sa.BigInteger, nullable=False),
        sa.Column("has_offsets", sa.Boolean, nullable=False),
        sa.Column("timed_out", sa.Boolean, nullable=False),
        sa.Column("timeout_ms", sa.BigInteger, nullable=False),
        sa.Column("started_ms", sa.BigInteger, nullable=False),
        sa.Column("updated_ms", sa.BigInteger, nullable=False),
        sa.Column("coordinator_epoch", sa.Integer, nullable=False),
        sa.Column("version", sa.BigInteger, nullable=False),
    )
    op.create_table(
        "pending_group_offset",
        sa.Column("transactional_id", sa.Text, primary_key=True),
        sa.Column("group_id", sa.Text, primary_key=True),
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("offset", sa.BigInteger, nullable=False),
        sa.Column("leader_epoch", sa.Integer, nullable=False),
        sa.Column("metadata", sa.Text, nullable=False),
        sa.Column("commit_timestamp_ms", sa.BigInteger, nullable=False),
    )
    op.create_index("pending_group_offset_by_group", "pending_group_offset", ["group_id"])


def downgrade() -> None:
    op.drop_table("pending_group_offset")
    op.drop_table("transaction_log")
