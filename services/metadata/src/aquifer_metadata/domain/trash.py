"""Decides what the trash keeps, and for how long."""

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from aquifer_core.cluster_metadata.topology import TopicPartition
from aquifer_core.cluster_metadata.trash import REBUILT, TRASH_ENABLE, TrashReason, TrashRules
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.ids import KafkaUuid
from aquifer_core.remote_log.replacement import REPLACED
from aquifer_core.remote_log.retention_values import RetentionReason

DEFAULT_GRACE_MS: Final = 24 * 3_600_000
KAFKA_TOPIC_DELETED: Final = "TOPIC_DELETED"
KAFKA_TIERING_DISABLED: Final = "TIERING_DISABLED"
"""The reasons with which the Kafka plugin deletes a whole partition."""
_LONGEST_COMPACTION_LAG_MS: Final = 7 * DEFAULT_GRACE_MS
_LAG: Final = "max.compaction.lag.ms"
KEEPING_CONFIGS: Final = (TRASH_ENABLE, "cleanup.policy", _LAG)
"""The topic configs on which `keep_ms` depends."""
_REASONS: Final = {
    RetentionReason.RETENTION_TIME.value: TrashReason.RETENTION_TIME,
    RetentionReason.RETENTION_SIZE.value: TrashReason.RETENTION_SIZE,
    RetentionReason.LOG_START_OFFSET_BREACH.value: TrashReason.BELOW_LOG_START,
    RetentionReason.NOT_IN_LINEAGE.value: TrashReason.NOT_IN_LINEAGE,
    "PARTITION_DELETED": TrashReason.PARTITION_DELETED,
    KAFKA_TOPIC_DELETED: TrashReason.PARTITION_DELETED,
    KAFKA_TIERING_DISABLED: TrashReason.PARTITION_DELETED,
    REBUILT: TrashReason.REBUILD,
    "scrub": TrashReason.SCRUB,
    "": TrashReason.APACHE_KAFKA,
}
"""Maps the first word of the reason in a segment's history. Apache Kafka gives no reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TrashPolicy:
    """The settings of the trash.

    Attributes:
        grace_ms: The configured grace period; None to use the default.
        final_topics: Matches the names of topics that opt out.
    """

    grace_ms: int | None = None
    final_topics: re.Pattern[str] | None = None

    def rules(self) -> TrashRules:
        """Returns which topics have a trash."""
        return TrashRules(
            grace_ms=DEFAULT_GRACE_MS if self.grace_ms is None else self.grace_ms,
            final_topics=self.final_topics.pattern if self.final_topics else "",
        )


@dataclass(frozen=True, slots=True, kw_only=True)
class HiddenPartition(TopicPartition):
    """A partition of a topic in the trash. It needs the id, because another topic may have the name."""

    topic_id: KafkaUuid


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletedSegment:
    """What metadata knows of a segment that is being deleted.

    Attributes:
        configs: The configs of its topic; None if that is deleted or is Apache Kafka's.
        reason: The reason of the event that began its deletion; None if there is none.
        is_failed_copy: It was never finished, so no reader has seen it.
        is_released: Its topic was deleted, and the topic's grace period has ended.
        is_below_start: It ends below the recorded start of its log, so the grace periods of all its
            records are recorded.
        uncompacted_for_ms: How long the partition's oldest segment that awaits compaction has been in the store.
        owed_ms: What is left of the grace period of its records that were deleted earlier.
    """

    topic: str
    configs: Mapping[str, str] | None = None
    reason: str | None = None
    is_failed_copy: bool = False
    is_released: bool = False
    is_below_start: bool = False
    uncompacted_for_ms: int = 0
    owed_ms: int = 0

    @property
    def first_word(self) -> str | None:
        """The first word of the reason."""
        return None if self.reason is None else self.reason.partition(" ")[0].removesuffix(":")


def keep_ms(segment: DeletedSegment, rules: TrashRules) -> int:
    """Returns how long a deleted segment stays in the trash.

    Three kinds of segment skip the trash:

    - A failed copy.
    - A segment of a deleted topic whose grace period has ended.
    - An input of a merge or a compaction (the reason `REPLACED`). The output was seen in the store,
      and has the records from the kept start on.

    A segment below the log start stays for what is left of its records' grace period (`owed_ms`).
    Any other segment stays for at least a whole grace period.

    In a compacted topic the stay may be shorter, so that the trash does not keep a record for
    longer than compaction would after its tombstone. The limit is `max.compaction.lag.ms`, or a
    week if that is less, minus the time for which the oldest uncompacted segment has waited.
    """
    configs = segment.configs or {}
    if segment.is_failed_copy or segment.is_released or segment.first_word == REPLACED:
        return 0
    grace_ms = 0 if segment.is_below_start else rules.grace_ms_of(segment.topic, configs)
    grace_ms = max(grace_ms, segment.owed_ms)
    if "compact" not in configs.get("cleanup.policy", ""):
        return grace_ms
    max_compaction_lag_ms = _LONGEST_COMPACTION_LAG_MS
    with suppress(KeyError, InvalidConfigurationError):
        max_compaction_lag_ms = min(
            max_compaction_lag_ms, TOPIC_DEFINITIONS[_LAG].parse(configs[_LAG])
        )
    return max(0, min(grace_ms, max_compaction_lag_ms - segment.uncompacted_for_ms))


def reason_of(segment: DeletedSegment) -> TrashReason:
    """Returns why a segment was deleted, as the trash lists it."""
    word = segment.first_word
    reason = TrashReason.UNKNOWN if word is None else _REASONS.get(word, TrashReason.UNKNOWN)
    if reason is TrashReason.NOT_IN_LINEAGE and segment.is_below_start:
        return TrashReason.BELOW_LOG_START  # A log forgets the leader epochs below its start.
    if segment.configs is None:
        return reason
    # A topic with configs still exists, and belongs to broker nodes. So a deleted partition means
    # that tiering was disabled, and an empty reason does not point to Apache Kafka.
    if reason is TrashReason.PARTITION_DELETED:
        return TrashReason.TIERING_DISABLED
    return TrashReason.UNKNOWN if reason is TrashReason.APACHE_KAFKA else reason
