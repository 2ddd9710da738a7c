"""Lets a checkpoint store only the producers that have changed."""

import sqlalchemy as sa
from alembic import op

revision: str = "0033"
down_revision: str | None = "0032"


def upgrade() -> None:
    op.add_column("coordinated_log", sa.Column("producers_stored_at", sa.DateTime(timezone=True)))
    op.create_table(
        "coordinated_producers",
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("sequence", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("snapshot", sa.LargeBinary, nullable=False),
        sa.ForeignKeyConstraint(
            ["topic_id", "partition"],
            ["coordinated_log.topic_id", "coordinated_log.partition"],
            name="coordinated_producers_log",
            ondelete="CASCADE",
        ),
    )


def downgrade() -> None:
    op.drop_table("coordinated_producers")
    op.drop_column("coordinated_log", "producers_stored_at")
