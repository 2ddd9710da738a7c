"""Indexes the few segments that had a record from over an hour in the future when they were added."""

from aquifer_metadata.adapters.postgres.migrations.online_indexes import build_index, drop_index

revision: str = "0044"
down_revision: str | None = "0043"

_INDEX = "remote_log_segment_future"


def upgrade() -> None:
    where = "max_timestamp_ms > created_at_ms + 3600000"
    build_index(_INDEX, "remote_log_segment", ["max_timestamp_ms"], where=where)


def downgrade() -> None:
    drop_index(_INDEX, "remote_log_segment")
