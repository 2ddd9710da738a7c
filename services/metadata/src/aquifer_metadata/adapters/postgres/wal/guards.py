"""SQL conditions under which no WAL file may be released."""

from typing import Final

from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED

DELETION_SUSPENDED: Final = (
    "EXISTS (SELECT FROM cluster_recovery WHERE outdated OR cardinality(awaited_brokers) > 0)"
)
TOPIC_PAUSED: Final = f"coalesce(lower(trim(t.configs ->> '{EXPIRATION_PAUSED}')) = 'true', false)"
"""True if the expiration of the topic `t` is paused."""
KEEPS_WAL_FILES: Final = f"({TOPIC_PAUSED} AND NOT t.paused_by_restore)"
"""True if the topic `t` keeps WAL files that it no longer needs, in case a recovery is repeated."""
