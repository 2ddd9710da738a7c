"""Names each stored report of an Apache Kafka broker, so that the next one can say what has changed."""

import sqlalchemy as sa
from alembic import op

revision: str = "0028"
down_revision: str | None = "0027"


def upgrade() -> None:
    op.add_column("kafka_broker", sa.Column("revision", sa.BigInteger))


def downgrade() -> None:
    op.drop_column("kafka_broker", "revision")
