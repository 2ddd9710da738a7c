"""Records which log dir has each replica, so that a broker that lacks a log does not begin it again."""

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects.postgresql import JSONB

revision: str = "0046"
down_revision: str | None = "0045"

_COLUMNS = (
    ("directories", JSONB, "{}"),
    ("missing_replicas", JSONB, "{}"),
    ("min_resume_offset", sa.BigInteger, "0"),
    ("reported_end", sa.BigInteger, "0"),
)


def upgrade() -> None:
    for name, kind, default in _COLUMNS:
        op.add_column(
            "topic_partition", sa.Column(name, kind, nullable=False, server_default=default)
        )


def downgrade() -> None:
    for name, _, _ in _COLUMNS:
        op.drop_column("topic_partition", name)
