"""Decides what the trash keeps, and for how long."""

import re
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

from aquifer_core.cluster_metadata._trash import TRASH_ENABLE, Disposal, TrashReason, TrashRules
from aquifer_core.cluster_metadata.topology import TopicPartition
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.remote_log.replacement import REPLACED
from aquifer_core.remote_log.retention_values import RetentionReason
from aquifer_core.segment import RemoteLogSegmentMetadata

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
    "rebuilt": TrashReason.REBUILD,
    "scrub": TrashReason.SCRUB,
    "": TrashReason.APACHE_KAFKA,
}
"""Maps the first word of the reason in a segment's history. Apache Kafka gives no reason."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TrashPolicy:
    """The settings of the trash.

    Attributes:
        grace_ms: The configured grace period; None to use the cluster's default.
        final_topics: Matches the names of topics that opt out.
    """

    grace_ms: int | None = None
    final_topics: re.Pattern[str] | None = None

    def cluster_grace_ms(self, *, by_default: bool) -> int:
        """Returns the grace period. `by_default` says that the cluster is not older than the trash."""
        if self.grace_ms is not None:
            return self.grace_ms
        return DEFAULT_GRACE_MS if by_default else 0

    def rules(self, *, by_default: bool) -> TrashRules:
        """Returns which topics have a trash. `by_default` is as for `cluster_grace_ms`."""
        return TrashRules(
            grace_ms=self.cluster_grace_ms(by_default=by_default),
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
        is_released: It has had its time, with its deleted topic.
        is_below_start: It ends below the recorded start of its log, so the fate of all its records is recorded.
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
    """Returns how long a segment stays in the trash.

    The inputs of a merge or a compaction skip it, because their output, which begins at the kept start, was seen in the store. Any other
    segment of a compacted topic leaves by the time at which compaction would have reached a tombstone that it has not seen.
    """
    configs = segment.configs or {}
    if segment.is_failed_copy or segment.is_released or segment.first_word == REPLACED:
        return 0
    grace_ms = 0 if segment.is_below_start else rules.grace_ms_of(segment.topic, configs)
    grace_ms = max(grace_ms, segment.owed_ms)
    if "compact" not in configs.get("cleanup.policy", ""):
        return grace_ms
    lag_ms = _LONGEST_COMPACTION_LAG_MS
    with suppress(KeyError, InvalidConfigurationError):
        lag_ms = min(lag_ms, TOPIC_DEFINITIONS[_LAG].parse(configs[_LAG]))
    return max(0, min(grace_ms, lag_ms - segment.uncompacted_for_ms))


def reason_of(segment: DeletedSegment) -> TrashReason:
    """Returns why a segment was deleted, as the trash lists it."""
    word = segment.first_word
    reason = TrashReason.UNKNOWN if word is None else _REASONS.get(word, TrashReason.UNKNOWN)
    if reason is TrashReason.NOT_IN_LINEAGE and segment.is_below_start:
        return TrashReason.BELOW_LOG_START  # A log forgets the leader epochs below its start.
    if segment.configs is None:
        return reason
    of_nodes = {
        TrashReason.PARTITION_DELETED: TrashReason.TIERING_DISABLED,
        TrashReason.APACHE_KAFKA: TrashReason.UNKNOWN,
    }
    return of_nodes.get(reason, reason)


class TrashState(NamedTuple):
    """The cluster's grace period and where it comes from; see `DescribeTrashResponse`."""

    grace_ms: int
    is_chosen: bool
    cluster_id: str
    is_on_by_default: bool
    final_topics: str
    topic_keep_ms: int = 0
    records_keep_ms: int = 0


class DeletedTopic(NamedTuple):
    """A topic in the trash; see the message `DeletedTopic`."""

    topic_id: str
    restored_from: str
    name: str
    partitions: int
    groups: int
    deleted_ms: int
    kept_until_ms: int
    segments: int
    size_bytes: int
    offsets: int


class KeptRecords(NamedTuple):
    """The two starts of a partition; see the message `KeptRecords`."""

    partition: TopicIdPartition
    kept_start_offset: int
    log_start_offset: int
    owed_offset: int | None
    stored_offset: int | None
    tiered_offset: int
    size_bytes: int
    first_deleted_ms: int
    last_deleted_ms: int
    kept_until_ms: int
    deleting_offset: int | None


class Reservation(NamedTuple):
    """The topic id that is reserved for restored segments; see `ReserveRestoredTopicResponse`."""

    topic_id: str
    source_topic_id: str
    kafka_cluster_id: str = ""


class TrashStore(Protocol):
    """Keeps deleted topics, and decides what happens to deleted segments. Errors are those of `TrashService`."""

    async def describe(
        self,
        name: str = "",
        topic_id: KafkaUuid | None = None,
        configs: Mapping[str, str] | None = None,
    ) -> TrashState:
        """Returns the cluster's grace period, and what it would keep of a topic with these configs."""

    async def disposals(self, segment_ids: Sequence[RemoteLogSegmentId]) -> list[Disposal]:
        """Returns what to do with each of the segments that are being deleted."""

    def deleted_topics(
        self, name: str, *, with_sizes: bool
    ) -> AsyncIterator[Sequence[DeletedTopic]]:
        """Yields pages of the deleted topics with a name, or of all."""

    async def fates(self, topic_ids: Collection[KafkaUuid]) -> Mapping[KafkaUuid, bool]:
        """Returns, for each of the topics that does not exist, whether it is in the trash."""

    async def release(self, deleted_ms: Mapping[KafkaUuid, int | None]) -> None:
        """Ends the grace period of the topics that were last deleted at these times. None stands for any time."""

    async def reserve(self, name: str, source: KafkaUuid | None, partitions: int) -> Reservation:
        """Reserves the id of a topic for restored segments."""

    async def record_restored(self, segments: Sequence[RemoteLogSegmentMetadata]) -> bool:
        """Appends finished segments to a partition of such a topic, if they simply continue it."""


class KeptStartStore(Protocol):
    """Keeps the second start of tiered logs. Errors are those of `TrashService`."""

    async def kept_start(self, partition: TopicIdPartition, log_start_offset: int) -> int:
        """Returns the offset from which a partition with this log start must keep its records."""

    def kept_records(self, name: str) -> AsyncIterator[Sequence[KeptRecords]]:
        """Yields pages of the partitions that `ListKeptRecords` lists."""

    async def raise_to(self, offsets: Mapping[TopicIdPartition, int]) -> None:
        """Raises kept starts."""
