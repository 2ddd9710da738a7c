"""The WAL epoch and floor, and the catalog of WAL files."""

import sqlalchemy as sa
from alembic import op

revision: str = "0010"
down_revision: str | None = "0009"

_CLUSTER_COLUMNS = {"wal_epoch": "0", "wal_floor": "-1", "wal_epoch_ms": "30000"}


def upgrade() -> None:
    for name, default in _CLUSTER_COLUMNS.items():
        op.add_column(
            "cluster", sa.Column(name, sa.BigInteger(), nullable=False, server_default=default)
        )
    op.create_table(
        "wal_file",
        sa.Column("epoch", sa.BigInteger(), primary_key=True, autoincrement=False),
        sa.Column("name", sa.Text(), primary_key=True),
        sa.Column("size_bytes", sa.BigInteger(), nullable=False),
        sa.Column("created_ms", sa.BigInteger(), nullable=False),
    )
    op.create_table(
        "wal_pin",
        sa.Column("topic_id", sa.Uuid(), primary_key=True),
        sa.Column("partition", sa.Integer(), primary_key=True, autoincrement=False),
        sa.Column("name", sa.Text(), primary_key=True),
        sa.Column("epoch", sa.BigInteger(), nullable=False),
        sa.Column("topic", sa.Text(), nullable=False),
        sa.Index("wal_pin_by_file", "name"),
    )


def downgrade() -> None:
    op.drop_table("wal_pin")
    op.drop_table("wal_file")
    for name in _CLUSTER_COLUMNS:
        op.drop_column("cluster", name)
