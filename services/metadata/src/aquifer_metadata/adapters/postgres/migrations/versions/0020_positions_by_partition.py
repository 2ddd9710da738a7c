"""Indexes committed offsets and share states by partition, so that a broker's lag reads only those that it leads.

The new indexes also serve lookups by topic. They hold no column that a commit changes, so commits do not write to them.
"""

from aquifer_metadata.adapters.postgres.migrations.online_indexes import build_index, drop_index

revision: str = "0020"
down_revision: str | None = "0019"

_TOPIC_COLUMNS = {"group_offset": "topic", "share_state": "topic_id"}


def upgrade() -> None:
    for table, topic in _TOPIC_COLUMNS.items():
        build_index(f"{table}_by_partition", table, [topic, "partition"])
        drop_index(f"{table}_by_topic", table)


def downgrade() -> None:
    for table, topic in _TOPIC_COLUMNS.items():
        build_index(f"{table}_by_topic", table, [topic])
        drop_index(f"{table}_by_partition", table)
