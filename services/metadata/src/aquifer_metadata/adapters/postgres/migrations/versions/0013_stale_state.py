"""State that reveals an older database, a second owner or a wrong clock."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import ARRAY, JSONB

revision: str = "0013"
down_revision: str | None = "0012"


def upgrade() -> None:
    op.create_table(
        "database_position",
        sa.Column("writer", sa.Text, primary_key=True),
        sa.Column("number", sa.BigInteger, nullable=False),
        sa.Column("cluster_version", sa.BigInteger, nullable=False),
    )
    op.add_column(
        "topic_partition",
        sa.Column("leader_recovering", sa.Boolean, nullable=False, server_default="false"),
    )
    op.add_column(
        "topic_partition", sa.Column("resumed_at", JSONB, nullable=False, server_default="[]")
    )
    op.add_column(
        "transaction_log",
        sa.Column("last_ended", sa.LargeBinary, nullable=False, server_default=""),
    )
    op.add_column(
        "cluster_recovery",
        sa.Column("unproven_topic_ids", ARRAY(sa.Uuid), nullable=False, server_default="{}"),
    )
    op.add_column(
        "recovery_report", sa.Column("strays", JSONB, nullable=False, server_default="[]")
    )
    op.add_column(
        "cluster_recovery",
        sa.Column("storage_claims", sa.Boolean, nullable=False, server_default="false"),
    )
    op.add_column("broker", sa.Column("topic_defaults", JSONB))
    op.create_table(
        "broker_claim",
        sa.Column("broker_id", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("incarnation", sa.Text, nullable=False),
        sa.Column("lock_id", sa.Text, nullable=False),
        sa.Column("expires_at", sa.DateTime(timezone=True), nullable=False),
    )
    op.create_table(
        "clock_skew",
        sa.Column("process", sa.Text, primary_key=True),
        sa.Column("skew_ms", sa.BigInteger, nullable=False),
        sa.Column("reported_at", sa.DateTime(timezone=True), nullable=False),
    )


def downgrade() -> None:
    op.drop_table("clock_skew")
    op.drop_table("broker_claim")
    op.drop_column("broker", "topic_defaults")
    op.drop_column("cluster_recovery", "storage_claims")
    op.drop_column("recovery_report", "strays")
    op.drop_column("cluster_recovery", "unproven_topic_ids")
    op.drop_column("transaction_log", "last_ended")
    op.drop_column("topic_partition", "resumed_at")
    op.drop_column("topic_partition", "leader_recovering")
    op.drop_table("database_position")
