"""Whether the leader of a partition that is being converted has its whole log."""

import sqlalchemy as sa
from alembic import op

revision: str = "0026"
down_revision: str | None = "0025"


def upgrade() -> None:
    op.add_column("conversion_report", sa.Column("whole_log_epoch", sa.Integer))


def downgrade() -> None:
    op.drop_column("conversion_report", "whole_log_epoch")
