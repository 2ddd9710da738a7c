"""The last known bounds of each log."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import JSONB

revision: str = "0024"
down_revision: str | None = "0023"


def upgrade() -> None:
    op.create_table(
        "partition_bounds",
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("start_offset", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("end_offset", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("leader_epoch", sa.Integer, nullable=False, server_default="-1"),
        sa.Column("basis", sa.Text, nullable=False, server_default="unknown"),
        sa.Column("losses", JSONB, nullable=False, server_default="[]"),
        sa.Column("version", sa.BigInteger, nullable=False, server_default="1"),
    )


def downgrade() -> None:
    op.drop_table("partition_bounds")
