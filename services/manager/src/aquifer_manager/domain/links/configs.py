"""Chooses the configs that a linked topic takes from its source."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from aquifer_core.cluster_metadata._links import STORAGE_CONFIGS, equivalent_configs
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, TOPIC_DEFINITIONS, is_true

# These decide which records are kept or accepted, so the source's defaults count too.
_EFFECTIVE: Final = frozenset(
    {
        *("cleanup.policy", "retention.ms", "retention.bytes", "delete.retention.ms"),
        *("remote.log.retention.minutes", "remote.log.retention.bytes"),
        *("min.compaction.lag.ms", "max.compaction.lag.ms", "min.cleanable.dirty.ratio"),
        *("max.message.bytes", "compression.type", "message.timestamp.type"),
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
        reads_at_once: A fetch without records shows that the source has none. One from a bucket, or from a broker node, may only be slow.
    """

    copied: Mapping[str, str]
    unknown: tuple[str, ...]
    is_tiered: bool
    reads_at_once: bool

    @classmethod
    def of(cls, configs: Iterable[SourceConfig]) -> Self:
        """Chooses among all configs of a topic that have a value."""
        given = list(configs)
        values = {config.key: config.value for config in given}
        own = {
            config.key
            for config in given
            if config.is_own and not config.key.startswith(STORAGE_CONFIGS)
        }
        is_tiered = is_true(values, REMOTE_STORAGE_ENABLE)
        keys = (own & TOPIC_DEFINITIONS.keys()) | (_EFFECTIVE & values.keys())
        return cls(
            copied={key: values[key] for key in sorted(keys)} | equivalent_configs(values),
            unknown=tuple(sorted(own - keys)),
            is_tiered=is_tiered,
            reads_at_once=not any(
                key.startswith("aquifer.") or (_TIERING.search(key) and is_true(values, key))
                for key in values
            ),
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
        text = self.copied.get("retention.ms", "")
        return int(text) if self.expires and text.isdecimal() else None

    @property
    def retention_bytes(self) -> int | None:
        """The size of a partition at which the source deletes records; None if there is none."""
        text = self.copied.get("retention.bytes", "")
        return int(text) if self.expires and text.isdecimal() else None

    @property
    def expires(self) -> bool:
        """Whether retention deletes records at the source. Otherwise only DeleteRecords raises a log start."""
        limits = (self.copied.get(key, "-1") for key in ("retention.ms", "retention.bytes"))
        return "delete" in self.copied.get("cleanup.policy", "") and set(limits) != {"-1"}
