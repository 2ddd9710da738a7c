"""Merged and compacted segments, and the processes of releases before 0.4.0 that hold them back."""

import sqlalchemy as sa
from alembic import op

revision: str = "0021"
down_revision: str | None = "0020"


def upgrade() -> None:
    op.execute(
        "ALTER TABLE remote_log_partition ADD COLUMN IF NOT EXISTS generation bigint NOT NULL DEFAULT 0"
    )
    op.execute(
        "ALTER TABLE remote_log_segment ADD COLUMN IF NOT EXISTS rewrite jsonb,"
        " ADD COLUMN IF NOT EXISTS kept_until timestamptz"
    )
    op.create_table(
        "older_process",
        sa.Column("caller", sa.Text, primary_key=True),
        sa.Column("seen_at", sa.DateTime(timezone=True), nullable=False),
    )
    # Those that are running have yet to call a service that notices them.
    op.execute(
        "INSERT INTO older_process SELECT 'the one that this database was migrated from', now()"
        " WHERE EXISTS (SELECT FROM topic)"
    )


def downgrade() -> None:
    """Leaves the columns, which releases before 0.4.0 ignore.

    The bucket keeps its generations, so they must never start again.
    """
    op.drop_table("older_process")
