"""Indexes the segments that may have a transaction index.

The index is built concurrently, since scanning epoch ranges takes seconds per million.
"""

from aquifer_metadata.adapters.postgres.migrations.online_indexes import build_index, drop_index

revision: str = "0004"
down_revision: str | None = "0003"


_INDEX = "remote_log_segment_epoch_with_transactions"
_TABLE = "remote_log_segment_epoch"


def upgrade() -> None:
    build_index(
        _INDEX,
        _TABLE,
        ["topic_id", "partition", "leader_epoch", "start_offset"],
        where="referenced AND NOT txn_index_empty",
    )


def downgrade() -> None:
    drop_index(_INDEX, _TABLE)
