"""When a broker of Apache Kafka measured the logs in its report."""

import sqlalchemy as sa
from alembic import op

revision: str = "0027"
down_revision: str | None = "0026"


def upgrade() -> None:
    op.add_column("kafka_broker", sa.Column("measured_at", sa.DateTime(timezone=True)))


def downgrade() -> None:
    op.drop_column("kafka_broker", "measured_at")
