"""The highest epoch of a removed broker, which fences group coordinators that have not seen it."""

import sqlalchemy as sa
from alembic import op

revision: str = "0017"
down_revision: str | None = "0016"


def upgrade() -> None:
    op.add_column(
        "cluster",
        sa.Column("removed_broker_epoch", sa.BigInteger, nullable=False, server_default="0"),
    )


def downgrade() -> None:
    op.drop_column("cluster", "removed_broker_epoch")
