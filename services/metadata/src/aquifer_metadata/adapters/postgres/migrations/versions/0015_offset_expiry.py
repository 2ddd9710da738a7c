"""The retention and the topic id of each committed offset."""

import sqlalchemy as sa
from alembic import op

revision: str = "0015"
down_revision: str | None = "0014"


def upgrade() -> None:
    # A duration, not a deadline: older replicas leave it in place when they store a later commit.
    op.add_column("group_offset", sa.Column("retention_ms", sa.BigInteger))
    op.add_column("group_offset", sa.Column("retained_from_ms", sa.BigInteger))
    op.add_column("group_offset", sa.Column("topic_id", sa.Uuid))


def downgrade() -> None:
    for name in ("topic_id", "retained_from_ms", "retention_ms"):
        op.drop_column("group_offset", name)
