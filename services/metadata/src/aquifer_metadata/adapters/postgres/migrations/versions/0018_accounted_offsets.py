"""Gaps, the cluster's retention defaults, the admission of new databases, and why a coordinator cannot work."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import JSONB

revision: str = "0018"
down_revision: str | None = "0017"


def upgrade() -> None:
    op.create_table(
        "offset_gap",
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("start_offset", sa.BigInteger, primary_key=True, autoincrement=False),
        sa.Column("end_offset", sa.BigInteger, nullable=False),
        sa.Column("accepted", sa.Boolean, nullable=False),
    )
    op.add_column(
        "coordinator", sa.Column("impediment", sa.Text, nullable=False, server_default="")
    )
    op.add_column(
        "cluster", sa.Column("admission", sa.Text, nullable=False, server_default="admitted")
    )
    op.add_column("cluster", sa.Column("defaults", JSONB, nullable=False, server_default="[]"))
    op.add_column("cluster", sa.Column("defaults_change_at", sa.DateTime(timezone=True)))


def downgrade() -> None:
    for column in ("defaults_change_at", "defaults", "admission"):
        op.drop_column("cluster", column)
    op.drop_column("coordinator", "impediment")
    op.drop_table("offset_gap")
