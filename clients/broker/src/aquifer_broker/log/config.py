"""Topic configuration as the log sees it, built from Kafka's strings (Kafka's LogConfig)."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, fields, replace
from typing import Any, Final

from aquifer_core.config.definitions import INT_MAX, LONG_MAX
from aquifer_core.config.topic import TOPIC_DEFINITIONS, parse_topic_defaults
from aquifer_core.formats.batches.record_batch import TimestampType

from aquifer_broker.log.presence import LIVE, Presence


@dataclass(frozen=True, slots=True, kw_only=True)
class LogConfig:
    """Effective configuration of one log; names are Kafka's topic keys in snake case.

    -1 in a retention means unlimited, -2 in a local retention uses the total retention.
    """

    segment_bytes: int = 1 << 30
    internal_segment_bytes: int | None = None
    segment_ms: int = 604_800_000
    segment_jitter_ms: int = 0
    segment_index_bytes: int = 10 << 20
    index_interval_bytes: int = 4096
    retention_ms: int = 604_800_000
    retention_bytes: int = -1
    local_retention_ms: int = -2
    local_retention_bytes: int = -2
    max_message_bytes: int = 1_048_588
    max_decompressed_message_bytes: int = INT_MAX - 8
    compression_type: str = "producer"
    compression_gzip_level: int = -1
    compression_lz4_level: int = 9
    compression_zstd_level: int = 3
    message_timestamp_type: TimestampType = TimestampType.CREATE_TIME
    message_timestamp_before_max_ms: int = LONG_MAX
    message_timestamp_after_max_ms: int = 3_600_000
    flush_messages: int = LONG_MAX
    flush_ms: int = LONG_MAX
    file_delete_delay_ms: int = 60_000
    min_insync_replicas: int = 1
    cleanup_policy: frozenset[str] = frozenset({"delete"})
    aquifer_expiration_paused: bool = False
    delete_retention_ms: int = 86_400_000
    min_cleanable_dirty_ratio: float = 0.5
    min_compaction_lag_ms: int = 0
    max_compaction_lag_ms: int = LONG_MAX
    diskless_enable: bool = False
    diskless_mode: str | None = None
    remote_storage_enable: bool = False
    remote_log_copy_disable: bool = False
    remote_log_delete_on_disable: bool = False
    remote_log_retention_minutes: int | None = None
    remote_log_retention_bytes: int | None = None
    is_converting: bool = False
    is_linked: bool = False
    presence: Presence = LIVE
    has_trash: bool = False

    @property
    def tiers_deleted_records(self) -> bool:
        """Whether records below the log start stay until they are tiered, so that the trash gets them."""
        return self.has_trash and self.copied_to_remote and not self.is_linked

    @property
    def compact(self) -> bool:
        return "compact" in self.cleanup_policy

    @property
    def delete(self) -> bool:
        """Whether retention by time and size applies."""
        return "delete" in self.cleanup_policy

    @property
    def max_segment_ms(self) -> int:
        """How long a record may stay in the active segment, which is never compacted."""
        return min(self.segment_ms, self.max_compaction_lag_ms if self.compact else LONG_MAX)

    @property
    def is_coordinated(self) -> bool:
        """Whether the log is a copy of what a batch coordinator has ordered."""
        return self.diskless_mode == "coordinator"

    @property
    def is_converting_compacted(self) -> bool:
        """Whether the topic is compacted and being converted. Its replicas keep their whole logs meanwhile."""
        return self.is_converting and self.compact

    @property
    def tiered(self) -> bool:
        """Whether the topic is tiered; a compacted one only if it is coordinated, or becoming so."""
        return self.remote_storage_enable and (
            self.is_coordinated or self.is_converting or not self.compact
        )

    @property
    def copied_to_remote(self) -> bool:
        """Whether new segments are copied, so that local retention applies (Kafka's UnifiedLog)."""
        return self.tiered and not (self.remote_log_copy_disable or self.is_converting_compacted)

    @property
    def enforces_local_retention(self) -> bool:
        """Whether retention by time and size deletes local segments at present.

        Deleting the local copy of a remote segment loses nothing, so neither paused expiration nor
        `cleanup.policy` stops it.
        """
        return self.copied_to_remote or (self.delete and not self.aquifer_expiration_paused)

    @property
    def effective_local_retention_ms(self) -> int:
        """Local retention time with -2 resolved; the total one when nothing is copied."""
        if not self.copied_to_remote or self.local_retention_ms == -2:
            return self.retention_ms
        return self.local_retention_ms

    @property
    def effective_local_retention_bytes(self) -> int:
        """Local retention size with -2 resolved; the total one when nothing is copied."""
        if not self.copied_to_remote or self.local_retention_bytes == -2:
            return self.retention_bytes
        return self.local_retention_bytes


_FIELDS: Final = {field.name.replace("_", "."): field.name for field in fields(LogConfig)}
_CONVERSIONS: Final[Mapping[str, Callable[[Any], Any]]] = {
    "cleanup.policy": frozenset,
    "message.timestamp.type": lambda name: TimestampType(name == "LogAppendTime"),
    # Over 4,000 years; the cap keeps the value in milliseconds within 64 bits.
    "remote.log.retention.minutes": lambda minutes: min(minutes, INT_MAX),
}


def parse_log_config(configs: Mapping[str, str], defaults: LogConfig | None = None) -> LogConfig:
    """Applies topic configs over `defaults`, skipping keys that the log does not use.

    Raises:
        InvalidConfigurationError: A value is malformed or out of range.
    """
    changes = {_FIELDS[key]: _parse(key, text) for key, text in configs.items() if key in _FIELDS}
    config = replace(defaults or LogConfig(), **changes)
    return replace(config, segment_bytes=config.internal_segment_bytes or config.segment_bytes)


def parse_server_defaults(properties: Mapping[str, str]) -> LogConfig:
    """Builds the defaults of all topics from broker properties such as `log.retention.hours`.

    Raises:
        InvalidConfigurationError: A value is malformed or out of range.
    """
    defaults = parse_topic_defaults(properties)
    return LogConfig(
        **{_FIELDS[key]: _convert(key, value) for key, value in defaults.items() if key in _FIELDS}
    )


def _parse(key: str, text: str) -> Any:
    return _convert(key, TOPIC_DEFINITIONS[key].parse(text))


def _convert(key: str, value: Any) -> Any:
    return _CONVERSIONS[key](value) if key in _CONVERSIONS else value
