"""State of consumer groups (KIP-848) and share groups (KIP-932)."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import JSONB

revision: str = "0011"
down_revision: str | None = "0010"


def upgrade() -> None:
    op.create_table(
        "group_state",
        sa.Column("group_id", sa.Text, primary_key=True),
        sa.Column("version", sa.BigInteger, nullable=False),
        sa.Column("document", sa.Text, nullable=False),
    )
    op.create_table(
        "share_state",
        sa.Column("group_id", sa.Text, primary_key=True),
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("start_offset", sa.BigInteger, nullable=False),
        sa.Column("ranges", JSONB, nullable=False),
        sa.Column("token", sa.BigInteger, nullable=False, server_default="0"),
        sa.Column("sequence", sa.BigInteger, nullable=False, server_default="0"),
    )
    op.create_index("share_state_by_topic", "share_state", ["topic_id"])


def downgrade() -> None:
    op.drop_table("share_state")
    op.drop_table("group_state")
