"""The store that metadata describes, and an index of the segments being deleted."""

import sqlalchemy as sa
from alembic import op

from aquifer_metadata.adapters.postgres.migrations.online_indexes import build_index, drop_index

revision: str = "0007"
down_revision: str | None = "0006"

_INDEX = "remote_log_segment_deleting"


def upgrade() -> None:
    # First, because it commits: the table must be created in the transaction that records the revision.
    build_index(_INDEX, "remote_log_segment", ["segment_id"], where="state = 2")
    op.create_table(
        "remote_store",
        sa.Column("id", sa.SmallInteger(), primary_key=True, autoincrement=False),
        sa.Column("store_id", sa.Text(), nullable=False),
        sa.Column("location", sa.Text(), nullable=False),
    )


def downgrade() -> None:
    drop_index(_INDEX, "remote_log_segment")
    op.drop_table("remote_store")
