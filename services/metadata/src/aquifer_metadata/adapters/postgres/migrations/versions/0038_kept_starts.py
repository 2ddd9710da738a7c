"""Adds the second start of tiered logs, and records which topics are paused only because they were restored."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import JSONB

revision: str = "0038"
down_revision: str | None = "0037"


def upgrade() -> None:
    op.create_table(
        "kept_start",
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("start_offset", sa.BigInteger, nullable=False),
        sa.Column("steps", JSONB, nullable=False),
    )
    for event, rows in (("INSERT", "NEW"), ("UPDATE", "NEW"), ("DELETE", "OLD")):
        op.execute(
            f"CREATE TRIGGER mark_{event} AFTER {event} ON kept_start REFERENCING {rows} TABLE AS "
            "changed EXECUTE FUNCTION mark_topic()"
        )
    op.execute(
        "CREATE TRIGGER mark_truncate AFTER TRUNCATE ON kept_start EXECUTE FUNCTION mark_horizon()"
    )
    op.add_column(
        "topic", sa.Column("paused_by_restore", sa.Boolean, nullable=False, server_default="false")
    )


def downgrade() -> None:
    op.drop_column("topic", "paused_by_restore")
    op.drop_table("kept_start")
