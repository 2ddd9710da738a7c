"""Effective retention of a topic's remote segments."""

from dataclasses import dataclass
from typing import Final

from aquifer_core.remote_log.partition_role import TopicConfig

EXPIRATION_PAUSED_TEXT: Final = (
    "expiration is paused, as after a recovery or while brokers disagree on a default; see "
    "`aquifer status`"
)

_MS_PER_MINUTE: Final = 60_000


@dataclass(frozen=True, slots=True, kw_only=True)
class RetentionOverrides:
    """`remote.log.retention.minutes` and `remote.log.retention.bytes` for every topic that sets none itself."""

    minutes: int | None = None
    size_bytes: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class EffectiveRetention:
    """Retention limits of remote segments; negative means unlimited."""

    retention_ms: int
    retention_bytes: int


def effective_retention(config: TopicConfig, overrides: RetentionOverrides) -> EffectiveRetention:
    """The topic's remote override, else the manager's, else the topic's total retention."""
    minutes = _first(config.remote_log_retention_minutes, overrides.minutes)
    size_bytes = _first(config.remote_log_retention_bytes, overrides.size_bytes)
    return EffectiveRetention(
        retention_ms=config.retention_ms if minutes is None else minutes * _MS_PER_MINUTE,
        retention_bytes=config.retention_bytes if size_bytes is None else size_bytes,
    )


def _first(*values: int | None) -> int | None:
    return next((value for value in values if value is not None), None)
