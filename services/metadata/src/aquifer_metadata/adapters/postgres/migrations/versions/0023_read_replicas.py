"""The source of a read replica, and what replicas need to know of Apache Kafka's partitions."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import JSONB

revision: str = "0023"
down_revision: str | None = "0022"


def upgrade() -> None:
    op.create_table(
        "read_replica",
        sa.Column("id", sa.SmallInteger, primary_key=True, autoincrement=False),
        sa.Column("source_cluster_id", sa.Text, nullable=False),
        sa.Column("reported_at", sa.DateTime(timezone=True), nullable=False),
        sa.Column("report", sa.LargeBinary, nullable=False),
    )
    op.create_table(
        "kafka_partition",
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("partition", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("topic", sa.Text, nullable=False),
        sa.Column("leader_epoch", sa.Integer, nullable=False),
        sa.Column("log_start_offset", sa.BigInteger, nullable=False),
        sa.Column("latest_epochs", JSONB, nullable=False),
    )


def downgrade() -> None:
    op.drop_table("kafka_partition")
    op.drop_table("read_replica")
