"""State of cluster manifest exports and of a recovery."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import ARRAY, JSONB

revision: str = "0008"
down_revision: str | None = "0007"


def upgrade() -> None:
    op.create_table(
        "cluster_recovery",
        sa.Column("id", sa.SmallInteger(), primary_key=True, autoincrement=False),
        sa.Column("manifest_sequence", sa.BigInteger(), nullable=False),
        sa.Column("outdated", sa.Boolean(), nullable=False),
        sa.Column("awaited_brokers", ARRAY(sa.Integer()), nullable=False),
        sa.Column("cluster_id_unknown", sa.Boolean(), nullable=False),
        sa.Column("excluded_topic_ids", ARRAY(sa.Uuid()), nullable=False),
    )
    op.create_table(
        "recovery_report",
        sa.Column("broker_id", sa.Integer(), primary_key=True, autoincrement=False),
        sa.Column("logs", JSONB(), nullable=False),
    )


def downgrade() -> None:
    op.drop_table("recovery_report")
    op.drop_table("cluster_recovery")
