"""Merged and compacted segments, and the processes of earlier releases that hold them back."""

from collections.abc import Sequence

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import JSONB

revision: str = "0021"
down_revision: str | None = "0020"
branch_labels: str | Sequence[str] | None = None
depends_on: str | Sequence[str] | None = None


def upgrade() -> None:
    op.add_column(
        "remote_log_partition",
        sa.Column("generation", sa.BigInteger, nullable=False, server_default="0"),
    )
    op.add_column("remote_log_segment", sa.Column("rewrite", JSONB(none_as_null=True)))
    op.add_column("remote_log_segment", sa.Column("kept_until", sa.DateTime(timezone=True)))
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
    op.drop_table("older_process")
    op.drop_column("remote_log_segment", "kept_until")
    op.drop_column("remote_log_segment", "rewrite")
    op.drop_column("remote_log_partition", "generation")
