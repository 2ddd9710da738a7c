"""Records the highest leader epoch of deleted topics, and which topics were created under a given id."""

import struct
from typing import Final

import sqlalchemy as sa
from alembic import op

revision: str = "0037"
down_revision: str | None = "0036"

# The leader epoch in an entry of `transaction_log.last_ended`.
_LEADER_EPOCH: Final = struct.Struct(">20xi9x")


def upgrade() -> None:
    # First, because the other statements lock tables that every request reads.
    highest = _highest_remembered_epoch()
    op.add_column(
        "cluster",
        sa.Column("deleted_leader_epoch", sa.Integer, nullable=False, server_default="-1"),
    )
    op.execute(
        sa.text("UPDATE cluster SET deleted_leader_epoch = :highest").bindparams(highest=highest)
    )
    op.add_column(
        "topic", sa.Column("has_given_id", sa.Boolean, nullable=False, server_default="false")
    )


def downgrade() -> None:
    op.drop_column("topic", "has_given_id")
    op.drop_column("cluster", "deleted_leader_epoch")


def _highest_remembered_epoch() -> int:
    """The highest leader epoch that a transaction coordinator has stored.

    Nothing else is known of topics deleted earlier.
    """
    query = sa.text("SELECT last_ended FROM transaction_log").execution_options(yield_per=1000)
    with op.get_bind().execute(query) as rows:
        epochs = (epoch for (record,) in rows for (epoch,) in _LEADER_EPOCH.iter_unpack(record))
        return max(-1, max(epochs, default=-1))
