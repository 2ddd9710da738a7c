"""Adds links, with their leases and reports, and indexes their topics."""

from collections.abc import Sequence

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import JSONB

from aquifer_metadata.adapters.postgres.migrations.online_indexes import build_index, drop_index

revision: str = "0036"
down_revision: str | None = "0035"
branch_labels: str | Sequence[str] | None = None
depends_on: str | Sequence[str] | None = None


def upgrade() -> None:
    # First, because it commits: a repeat after an interruption would find the tables.
    build_index("topic_linked", "topic", ["topic_id"], "configs ? 'aquifer.linked.topic'")
    op.create_table(
        "link",
        sa.Column("name", sa.Text, primary_key=True),
        sa.Column("document", JSONB, nullable=False),
    )
    for event in ("INSERT", "UPDATE", "DELETE"):
        op.execute(
            f"CREATE TRIGGER mark_{event} AFTER {event} ON link"
            f" REFERENCING {'OLD' if event == 'DELETE' else 'NEW'} TABLE AS changed EXECUTE FUNCTION mark_settings()"
        )
    op.execute(
        "CREATE TRIGGER mark_truncate AFTER TRUNCATE ON link EXECUTE FUNCTION mark_horizon()"
    )
    op.create_table(
        "link_run",
        sa.Column("name", sa.Text, primary_key=True),
        sa.Column("owner", sa.Text, nullable=False),
        sa.Column("claimed_ms", sa.BigInteger, nullable=False),
        sa.Column("report", sa.LargeBinary),
        sa.Column("reported_ms", sa.BigInteger, nullable=False),
        sa.Column("promotion", sa.LargeBinary),
        sa.Column("requested_ms", sa.BigInteger),
    )


def downgrade() -> None:
    drop_index("topic_linked", "topic")
    op.drop_table("link_run")
    op.drop_table("link")
