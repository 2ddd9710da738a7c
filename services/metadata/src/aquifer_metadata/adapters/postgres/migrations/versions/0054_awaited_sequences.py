"""Makes a group offset's mark name the manifest that it waits for. No existing row is read or written."""

import sqlalchemy as sa
from alembic import op

revision: str = "0054"
down_revision: str | None = "0053"


def upgrade() -> None:
    op.add_column("group_offset", sa.Column("awaited_sequence", sa.BigInteger))
    op.drop_column("group_offset", "is_exposed")


def downgrade() -> None:
    op.add_column("group_offset", sa.Column("is_exposed", sa.Boolean))
    op.drop_column("group_offset", "awaited_sequence")
