"""Deleted topics that can be restored, the default grace period, and topics restored for Apache
Kafka's read replicas.
"""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import JSONB

revision: str = "0025"
down_revision: str | None = "0024"


def upgrade() -> None:
    # An existing cluster gets no trash by default, because its owner may have promised a time of erasure.
    op.add_column(
        "cluster", sa.Column("trash_by_default", sa.Boolean, nullable=False, server_default="false")
    )
    op.add_column("kafka_topic", sa.Column("restored_from", sa.Uuid))
    op.add_column("kafka_topic", sa.Column("restored_name", sa.Text))
    op.create_table(
        "deleted_topic",
        sa.Column("topic_id", sa.Uuid, primary_key=True),
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("configs", JSONB, nullable=False),
        sa.Column("partitions", JSONB, nullable=False),
        sa.Column("group_offsets", JSONB, nullable=False),
        sa.Column("share_states", JSONB, nullable=False),
        sa.Column("deleted_ms", sa.BigInteger, nullable=False),
        sa.Column("kept_until_ms", sa.BigInteger, nullable=False),
        sa.Column("restored_from", sa.Uuid),
    )


def downgrade() -> None:
    op.drop_table("deleted_topic")
    op.drop_column("kafka_topic", "restored_name")
    op.drop_column("kafka_topic", "restored_from")
    op.drop_column("cluster", "trash_by_default")
