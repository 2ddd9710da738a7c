"""Records the highest leader epoch of all deleted topics."""

from collections.abc import Sequence

import sqlalchemy as sa
from alembic import op

revision: str = "0037"
down_revision: str | None = "0036"
branch_labels: str | Sequence[str] | None = None
depends_on: str | Sequence[str] | None = None


def upgrade() -> None:
    op.add_column(
        "cluster",
        sa.Column("deleted_leader_epoch", sa.Integer, nullable=False, server_default="-1"),
    )


def downgrade() -> None:
    op.drop_column("cluster", "deleted_leader_epoch")
