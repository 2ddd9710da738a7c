"""Remembers where a log's end last fell, so that the audit notices a disk that returns from before then."""

from collections.abc import Sequence

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import JSONB

revision: str = "0043"
down_revision: str | None = "0042"
branch_labels: str | Sequence[str] | None = None
depends_on: str | Sequence[str] | None = None


def upgrade() -> None:
    op.add_column("partition_bounds", sa.Column("divergence", JSONB))


def downgrade() -> None:
    op.drop_column("partition_bounds", "divergence")
