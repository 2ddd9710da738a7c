"""SQL conditions under which no WAL file may be released."""

from typing import Final

from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED

DELETION_SUSPENDED: Final = (
    "EXISTS (SELECT FROM cluster_recovery WHERE outdated OR cardinality(awaited_brokers) > 0)"
)
TOPIC_PAUSED: Final = f"coalesce(lower(trim(t.configs ->> '{EXPIRATION_PAUSED}')) = 'true', false)"
"""True if the expiration of the topic `t` is paused."""
