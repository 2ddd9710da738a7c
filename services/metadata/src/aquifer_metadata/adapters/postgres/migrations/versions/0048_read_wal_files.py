"""Records which WAL files each rebuild has read."""

import sqlalchemy as sa
from alembic import op

revision: str = "0048"
down_revision: str | None = "0047"


def upgrade() -> None:
    op.create_table(
        "read_wal_files",
        sa.Column("version", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("files", sa.LargeBinary, nullable=False),
    )


def downgrade() -> None:
    op.drop_table("read_wal_files")
