"""ACLs and SCRAM credentials."""

import sqlalchemy as sa
from alembic import op

revision: str = "0012"
down_revision: str | None = "0011"


def upgrade() -> None:
    op.create_table(
        "acl",
        sa.Column("resource_type", sa.SmallInteger, primary_key=True),
        sa.Column("resource_name", sa.Text, primary_key=True),
        sa.Column("pattern_type", sa.SmallInteger, primary_key=True),
        sa.Column("principal", sa.Text, primary_key=True),
        sa.Column("host", sa.Text, primary_key=True),
        sa.Column("operation", sa.SmallInteger, primary_key=True),
        sa.Column("permission_type", sa.SmallInteger, primary_key=True),
    )
    op.create_table(
        "scram_credential",
        sa.Column("name", sa.Text, primary_key=True),
        sa.Column("mechanism", sa.Text, primary_key=True),
        sa.Column("iterations", sa.Integer, nullable=False),
        sa.Column("salt", sa.LargeBinary, nullable=False),
        sa.Column("stored_key", sa.LargeBinary, nullable=False),
        sa.Column("server_key", sa.LargeBinary, nullable=False),
    )
    op.add_column(
        "cluster", sa.Column("access_version", sa.BigInteger, nullable=False, server_default="0")
    )
    op.add_column(
        "cluster", sa.Column("access_suspended", sa.Boolean, nullable=False, server_default="false")
    )


def downgrade() -> None:
    op.drop_column("cluster", "access_suspended")
    op.drop_column("cluster", "access_version")
    op.drop_table("scram_credential")
    op.drop_table("acl")
