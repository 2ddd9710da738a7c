"""The reports of Apache Kafka's brokers, and the owners of their topics."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import ARRAY

revision: str = "0019"
down_revision: str | None = "0018"


def upgrade() -> None:
    op.create_table(
        "kafka_broker",
        sa.Column("cluster_id", sa.Text, primary_key=True),
        sa.Column("broker_id", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("reported_at", sa.DateTime(timezone=True), nullable=False),
        sa.Column("topic_ids", ARRAY(sa.Uuid), nullable=False),
        sa.Column("report", sa.LargeBinary, nullable=False),
    )
    op.create_table(
        "kafka_topic",
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("cluster_id", sa.Text, nullable=False),
    )


def downgrade() -> None:
    op.drop_table("kafka_topic")
    op.drop_table("kafka_broker")
