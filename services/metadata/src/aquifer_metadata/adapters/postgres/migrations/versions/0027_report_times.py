"""When a broker of Apache Kafka measured the logs in its report."""

from collections.abc import Sequence

import sqlalchemy as sa
from alembic import op

revision: str = "0027"
down_revision: str | None = "0026"
branch_labels: str | Sequence[str] | None = None
depends_on: str | Sequence[str] | None = None


def upgrade() -> None:
    op.add_column("kafka_broker", sa.Column("measured_at", sa.DateTime(timezone=True)))


def downgrade() -> None:
    op.drop_column("kafka_broker", "measured_at")
