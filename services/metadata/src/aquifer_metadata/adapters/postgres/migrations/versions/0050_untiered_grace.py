"""Records the grace period with which a partition's segments went to the trash when its tiering was switched off."""

import sqlalchemy as sa
from alembic import op

revision: str = "0050"
down_revision: str | None = "0049"


def upgrade() -> None:
    op.add_column("remote_log_partition", sa.Column("untiered_grace_ms", sa.BigInteger))


def downgrade() -> None:
    op.drop_column("remote_log_partition", "untiered_grace_ms")
