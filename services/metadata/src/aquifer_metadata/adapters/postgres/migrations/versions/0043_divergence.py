"""Remembers where a log's end last fell, so that the audit notices a disk that returns from before then."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import JSONB

revision: str = "0043"
down_revision: str | None = "0042"


def upgrade() -> None:
    op.add_column("partition_bounds", sa.Column("divergence", JSONB))


def downgrade() -> None:
    op.drop_column("partition_bounds", "divergence")
