"""Records whether the brokers of a read replica's source have an authorizer, also while none of them runs."""

import sqlalchemy as sa
from alembic import op

revision: str = "0047"
down_revision: str | None = "0046"

_COLUMNS = (("kafka_broker", "has_authorizer"), ("cluster", "removed_broker_enforced_acls"))


def upgrade() -> None:
    for table, column in _COLUMNS:
        op.add_column(table, sa.Column(column, sa.Boolean))


def downgrade() -> None:
    for table, column in _COLUMNS:
        op.drop_column(table, column)
