"""Adds the restores and erasures that storage services carry out."""

import sqlalchemy as sa
from alembic import op

revision: str = "0041"
down_revision: str | None = "0040"


def upgrade() -> None:
    op.create_table(
        "trash_request",
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("new_name", sa.Text, primary_key=True),
        sa.Column("topic", sa.Text, nullable=False),
        sa.Column("request", sa.LargeBinary, nullable=False),
        sa.Column("is_open", sa.Boolean, nullable=False),
        sa.Column("updated_ms", sa.BigInteger, nullable=False),
        sa.Column("unserved_id", sa.Uuid),
    )


def downgrade() -> None:
    op.drop_table("trash_request")
