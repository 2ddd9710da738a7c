"""Client quotas."""

import sqlalchemy as sa
from alembic import op

revision: str = "0014"
down_revision: str | None = "0013"


def upgrade() -> None:
    op.create_table(
        "client_quota",
        sa.Column("quota_type", sa.Text, primary_key=True),
        sa.Column("by_user", sa.Boolean, primary_key=True),
        sa.Column("user_name", sa.Text, primary_key=True),
        sa.Column("by_client_id", sa.Boolean, primary_key=True),
        sa.Column("client_id", sa.Text, primary_key=True),
        sa.Column("bytes_per_second", sa.Double, nullable=False),
    )
    op.add_column(
        "cluster", sa.Column("quota_version", sa.BigInteger, nullable=False, server_default="0")
    )


def downgrade() -> None:
    op.drop_column("cluster", "quota_version")
    op.drop_table("client_quota")
