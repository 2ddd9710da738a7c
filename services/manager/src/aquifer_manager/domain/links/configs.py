"""Chooses the configs that a linked topic takes from its source."""

import re
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from aquifer_core.cluster_metadata.links import STORAGE_CONFIGS, equivalent_configs
from aquifer_core.config.definitions import INT_MAX, LONG_MAX
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, TOPIC_DEFINITIONS, is_true
from aquifer_core.remote_log.partition_role import TopicConfig

from aquifer_manager.domain.partitions.topic_config import (
    EffectiveRetention,
    RetentionOverrides,
    effective_retention,
)

REMOTE_MINUTES, REMOTE_BYTES = REMOTE_LIMITS = (
    "remote.log.retention.minutes",
    "remote.log.retention.bytes",
)
"""A default of these, at a broker or a manager, replaces a topic's own retention."""
_MS_PER_MINUTE: Final = 60_000
_RECORD_BYTES: Final = "max.decompressed.message.bytes"
FOREIGN_DEFAULTS: Final = (*REMOTE_LIMITS, _RECORD_BYTES)
"""The defaults that a source may not know, so that its topics have no value to put in their place."""

# These decide which records are kept or accepted, so the source's defaults count too.
_EFFECTIVE: Final = frozenset(
    {
        *("cleanup.policy", "retention.ms", "retention.bytes", "delete.retention.ms"),
        *REMOTE_LIMITS,
        *("min.compaction.lag.ms", "max.compaction.lag.ms", "min.cleanable.dirty.ratio"),
        *("max.message.bytes", _RECORD_BYTES, "compression.type", "message.timestamp.type"),
        *("message.timestamp.before.max.ms", "message.timestamp.after.max.ms"),
    }
)

_TIERING: Final = re.compile(r"tier|remote")
"""Matches the switches of tiered storage, whichever vendor has named them."""


class SourceConfig(NamedTuple):
    """A config of a source topic. `is_own` is False for a default."""

    key: str
    value: str
    is_own: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkedConfigs:
    """What follows from a source topic's configs.

    Attributes:
        copied: The configs of the linked topic.
        unknown: The keys that are set at the source, and that this cluster lacks.
        is_tiered: The source may have segments in a bucket.
        reads_at_once: A fetch without records shows that the source has none. One from a bucket, or
            from a broker node, may only be slow.
    """

    copied: Mapping[str, str]
    unknown: tuple[str, ...]
    is_tiered: bool
    reads_at_once: bool

    @classmethod
    def of(cls, configs: Iterable[SourceConfig]) -> Self:
        """Derives a linked topic's configs from all of the source topic's configs that have a value.

        It copies the keys that are set on the topic and known here, except `STORAGE_CONFIGS`. For
        the keys that decide which records are kept or accepted, it copies the source's defaults
        too.
        """
        given = list(configs)
        values = {config.key: config.value for config in given}
        set_on_topic = {
            config.key
            for config in given
            if config.is_own and not config.key.startswith(STORAGE_CONFIGS)
        }
        is_tiered = is_true(values, REMOTE_STORAGE_ENABLE)
        copied_keys = (set_on_topic & TOPIC_DEFINITIONS.keys()) | (_EFFECTIVE & values.keys())
        # A fetch may be slow if the source is a broker node, whose keys start with "aquifer.", or
        # if any vendor's switch for tiered storage is on.
        may_read_slowly = any(
            key.startswith("aquifer.") or (_TIERING.search(key) and is_true(values, key))
            for key in values
        )
        return cls(
            copied={key: values[key] for key in sorted(copied_keys)} | equivalent_configs(values),
            unknown=tuple(sorted(set_on_topic - copied_keys)),
            is_tiered=is_tiered,
            reads_at_once=not may_read_slowly,
        )

    @property
    def tombstone_ms(self) -> int | None:
        """How long the source keeps a tombstone at least; None if it does not compact the topic."""
        if "compact" not in self.copied.get("cleanup.policy", ""):
            return None
        text = self.copied.get("delete.retention.ms", "")
        return int(text) if text.isdecimal() else 0

    @property
    def retention_ms(self) -> int | None:
        """The age at which the source deletes records; None if there is none."""
        return limit if (limit := self._retention.retention_ms) >= 0 else None

    @property
    def retention_bytes(self) -> int | None:
        """The size of a partition at which the source deletes records; None if there is none."""
        return limit if (limit := self._retention.retention_bytes) >= 0 else None

    @property
    def expires(self) -> bool:
        """Whether retention deletes records at the source. Otherwise only DeleteRecords raises a log start."""
        return (self.retention_ms, self.retention_bytes) != (None, None)

    def against(self, overridden: Collection[str]) -> dict[str, str]:
        """Returns the configs with which the topic behaves here as it does at the source.

        `overridden` are the keys for which this cluster sets a default that the source may not
        know. For example, a default `remote.log.retention.minutes` would replace the retention that
        the topic has at the source. Each such key therefore gets an explicit value: the source's
        retention (at least 1), or the built-in limit on a record's size.
        """
        age_ms, size_bytes = self.retention_ms, self.retention_bytes
        minutes = INT_MAX if age_ms is None else -(-age_ms // _MS_PER_MINUTE)  # It is rounded up.
        limits = {
            REMOTE_MINUTES: min(INT_MAX, minutes),
            REMOTE_BYTES: LONG_MAX if size_bytes is None else size_bytes,
            _RECORD_BYTES: TOPIC_DEFINITIONS[_RECORD_BYTES].default,
        }
        return {key: str(max(1, limits[key])) for key in overridden} | dict(self.copied)

    @property
    def _retention(self) -> EffectiveRetention:
        """The source topic's retention. It is unlimited unless the cleanup policy includes "delete"."""
        numbers = {key: int(text) for key, text in self.copied.items() if text.isdecimal()}
        if "delete" not in self.copied.get("cleanup.policy", ""):
            numbers = {}
        config = TopicConfig(
            remote_storage_enable=True,
            retention_ms=numbers.get("retention.ms", -1),
            retention_bytes=numbers.get("retention.bytes", -1),
            remote_log_retention_minutes=numbers.get(REMOTE_MINUTES),
            remote_log_retention_bytes=numbers.get(REMOTE_BYTES),
        )
        return effective_retention(config, RetentionOverrides())
