"""The journal of the batch coordinators."""

import sqlalchemy as sa
from alembic import op

revision: str = "0016"
down_revision: str | None = "0015"


def upgrade() -> None:
    op.create_table(
        "journal_shard",
        sa.Column("shard", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("term", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("owner", sa.Text, nullable=False, server_default=""),
        sa.Column("address", sa.Text, nullable=False, server_default=""),
        sa.Column("problem", sa.Text, nullable=False, server_default=""),
        sa.Column(
            "lease_expires_at",
            sa.DateTime(timezone=True),
            nullable=False,
            server_default=sa.text("to_timestamp(0)"),
        ),
        sa.Column("head_sequence", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("head_hash", sa.LargeBinary, nullable=False),
        sa.Column("checkpoint_sequence", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("floor", sa.BigInteger, nullable=False, server_default="-1"),
    )
    op.create_table(
        "journal",
        sa.Column("shard", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("sequence", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("wal_epoch", sa.BigInteger, nullable=False),
        sa.Column("data", sa.LargeBinary, nullable=False),
    )
    op.create_table(
        "coordinated_log",
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("shard", sa.Integer, nullable=False),
        sa.Column("leader_epoch", sa.Integer, nullable=False, server_default="0"),
        sa.Column("log_start_offset", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("released_offset", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("released_epoch", sa.Integer, nullable=False, server_default="-1"),
        sa.Column("end_offset", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("producers", sa.LargeBinary, nullable=False, server_default=""),
    )
    op.create_table(
        "coordinated_chunk",
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("end_offset", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("start_offset", sa.BigInteger, nullable=False),
        sa.Column("first_wal_epoch", sa.BigInteger, nullable=False),
        sa.Column("last_wal_epoch", sa.BigInteger, nullable=False),
        sa.Column("entries", sa.LargeBinary, nullable=False),
    )
    op.create_table(
        "coordinator",
        sa.Column("address", sa.Text, primary_key=True),
        sa.Column("seen_at", sa.DateTime(timezone=True), nullable=False),
    )


def downgrade() -> None:
    op.drop_table("coordinator")
    for table in ("coordinated_chunk", "coordinated_log", "journal", "journal_shard"):
        op.drop_table(table)
