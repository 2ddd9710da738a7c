"""Gives a cluster from before 0.5.0 its trash, also on the replicas of 0.7.0 and earlier that still serve it."""

from alembic import op

revision: str = "0049"
down_revision: str | None = "0048"


def upgrade() -> None:
    op.alter_column("cluster", "trash_by_default", server_default="true")
    op.execute("UPDATE cluster SET trash_by_default = true")


def downgrade() -> None:
    op.alter_column("cluster", "trash_by_default", server_default="false")
