"""Works out how many records a change of a topic deletes at once, so that the command can ask first.

It counts offsets. Those include transaction markers and records that compaction has removed, so it may count too many.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, NamedTuple

from aquifer.metadata.v1.trash_service_pb2 import DescribeTrashResponse
from aquifer_client.services.metadata import ConfigResource
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import ConfigChange, TopicInfo
from aquifer_core.config.declared import implied_of
from aquifer_core.config.topic import (
    DISKLESS_VALUES,
    REMOTE_STORAGE_ENABLE,
    is_coordinated,
    is_true,
)
from aquifer_core.errors import AquiferError, InvalidRequestError, PreconditionError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.local_log import LogDescription, LogQuery
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from aquifer_core.text.amounts import as_duration
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.cluster.logs import crowded_brokers, describe_logs
from aquifer_admin.cluster.lookup import in_parallel, partitions_of
from aquifer_admin.cluster.retention import Limit, read_topic_defaults, retention_of
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.trash.contents import restore_command
from aquifer_admin.trash.in_place import read_starts

_DELETING_KEYS: Final = re.compile(
    r"(remote\.log\.)?retention\..+|cleanup\.policy|max\.compaction\.lag\.ms|remote\.storage\.enable|remote\.log\.copy\.disable|aquifer\.(expiration\.paused|trash\.enable)"
)
_LOGS_PER_REQUEST: Final = 20
_MAX_LOCAL_SEGMENTS: Final = 1000


class Span(NamedTuple):
    """A segment: the offset after its last record, its size, and its largest timestamp."""

    end_offset: int
    size_bytes: int
    timestamp_ms: int


class LogOutline(NamedTuple):
    """A partition's segments, local and remote, oldest first and without overlaps."""

    start_offset: int
    local_start_offset: int
    tiered_until: int
    spans: Sequence[Span]

    @property
    def end_offset(self) -> int:
        """The offset after the last record."""
        return self.spans[-1].end_offset if self.spans else self.start_offset

    def start_under(self, limit: Limit, now_ms: int) -> int:
        """Returns the log start offset after retention has applied a limit of size and age.

        Segments are deleted from the oldest on. A segment is deleted if it is too old, or if the
        log without it still reaches the size limit. Deletion stops at the first segment that stays.
        """
        start = self.start_offset
        surplus = sum(span.size_bytes for span in self.spans) - limit.size_bytes
        for span in self.spans:
            surplus -= span.size_bytes
            if surplus < 0 and now_ms - span.timestamp_ms <= limit.age_ms:
                break
            start = max(start, span.end_offset)
        return start


@dataclass(frozen=True, slots=True, kw_only=True)
class Loss:
    """What a change deletes from a topic.

    Attributes:
        records: Deleted at once.
        final_records: Those of them that do not go to the trash.
        compactable_records: Records that become subject to compaction.
        unknown_partitions: Partitions whose records may not all be counted, because their leader
            did not list all their segments.
        crowded_brokers: Those with a replica on a disk that is nearly full.
    """

    topic: str
    total_records: int
    records: int = 0
    final_records: int = 0
    compactable_records: int = 0
    unknown_partitions: int = 0
    grace_ms: int = 0
    is_whole_topic: bool = False
    crowded_brokers: Sequence[int] = ()

    @property
    def text(self) -> str | None:
        """The loss in whole sentences for the operator; None if nothing is lost."""
        texts = []
        if self.records:
            share = "all" if self.records == self.total_records else f"{self.records:,} of the"
            total = counted(self.total_records, "record")
            texts.append(f"This deletes {share} {total} of {self.topic} now.")
            restore_topic_command = f"`aquifer trash restore {shell_arguments(self.topic)}`"
            command = restore_topic_command if self.is_whole_topic else restore_command(self.topic)
            restorable_template = f"{command} can bring {{}} back for {as_duration(self.grace_ms)}"
            if self.final_records == self.records:
                texts.append("That cannot be undone.")
            elif self.final_records:
                restorable = restorable_template.format(
                    f"{self.records - self.final_records:,} of them"
                )
                texts.append(f"{restorable}; the others are not tiered, and are lost for good.")
            else:
                texts.append(f"{restorable_template.format('them')}.")
            texts += (
                (
                    f"But broker {broker_id} has a disk that is nearly full, and may erase its copy "
                    "of untiered records at once."
                )
                for broker_id in self.crowded_brokers
            )
        if self.compactable_records:
            texts.append(
                f"Compaction then deletes each of the {counted(self.compactable_records, 'record')} of {self.topic}"
                " that has no key, or whose key has a later record. That cannot be undone."
            )
        if self.unknown_partitions:
            texts.append(
                f"It may delete records of {counted(self.unknown_partitions, 'partition')} of "
                f"{self.topic} that could not be counted."
            )
        return " ".join(texts) or None


async def change_text(session: Session, name: str, changes: Sequence[ConfigChange]) -> str | None:
    """Returns a warning about the records that a change of configs deletes at once, or None.

    The metadata service validates the change first, and answers with the resulting configs. If it
    refuses the change, nothing will be deleted, so there is no warning.
    """
    snapshot = await session.metadata.snapshot()
    topic = next((topic for topic in snapshot.topics if topic.name == name), None)
    if topic is None or not any(_DELETING_KEYS.fullmatch(change.key) for change in changes):
        return None
    try:
        altered = await session.metadata.alter_configs(
            ConfigResource.TOPIC, name, changes, validate_only=True
        )
        configs = altered.values
    except InvalidRequestError, PreconditionError:
        return None
    if is_coordinated(topic.configs):
        # A coordinated topic may declare other values for these configs, but they have no effect.
        configs |= {key: str(value).lower() for key, value in DISKLESS_VALUES.items()}
    # `implied_of` supplies the configs that the cluster itself has given to a diskless topic.
    loss = await _loss_by_change(session, snapshot, topic, {**implied_of(topic.configs), **configs})
    texts = [loss.text if loss else None]
    texts.append(await _earlier_deletions_text(session, snapshot, topic, configs))
    return " ".join(filter(None, texts)) or None


async def deletion_texts(session: Session, names: Collection[str]) -> list[str]:
    """Returns what is lost with each of these topics that exists and has records."""
    try:
        snapshot = await session.metadata.snapshot()
        topics = (topic for topic in snapshot.topics if topic.name in names)
        losses = [await loss_by_deletion(session, snapshot, topic) for topic in topics]
    except AquiferError as error:
        return [f"The records could not be counted: {error.message}."]
    return [text for loss in losses if (text := loss.text)]


async def _loss_by_change(
    session: Session, snapshot: Snapshot, topic: TopicInfo, configs: Mapping[str, str]
) -> Loss | None:
    """Returns what a topic loses if it gets these configs.

    Records are lost through tighter retention, the end of tiering, or the start of compaction. If
    none of those applies, returns None without asking a broker.
    """
    defaults = await read_topic_defaults(session.metadata, snapshot)
    before, after = retention_of(topic.configs, defaults), retention_of(configs, defaults)
    # While expiration is paused, retention deletes nothing. `Limit()` is unlimited.
    old_limit, new_limit = (
        Limit() if retention[EXPIRATION_PAUSED] else retention.total
        for retention in (before, after)
    )
    leaves_tiering = before[REMOTE_STORAGE_ENABLE] and not after[REMOTE_STORAGE_ENABLE]
    starts_compaction = after.is_compacted and not before.is_compacted
    is_tighter = new_limit.age_ms < old_limit.age_ms or new_limit.size_bytes < old_limit.size_bytes
    if not (leaves_tiering or starts_compaction or is_tighter):
        return None
    logs, incomplete_count = await _read_logs(session, snapshot, topic)
    grace_ms = (await _keeping(session, topic, configs)).records_keep_ms
    now_ms, total, records, restorable = SystemClock().now_ms(), 0, 0, 0
    for log in logs:
        # If tiering ends, the records that are only in remote segments are deleted too.
        new_start = max(
            log.start_under(new_limit, now_ms), log.local_start_offset if leaves_tiering else 0
        )
        total += log.end_offset - log.start_offset
        records += new_start - log.start_offset
        # Only tiered records go to the trash. If the topic goes on copying segments, all deleted
        # records are tiered first. Otherwise only the records that are tiered already can return.
        tiered_until = new_start if after.is_copied else min(new_start, log.tiered_until)
        restorable += max(0, tiered_until - log.start_offset)
    return Loss(
        topic=topic.name,
        total_records=total,
        records=records,
        final_records=records - restorable if grace_ms else records,
        compactable_records=total - records if starts_compaction else 0,
        unknown_partitions=incomplete_count,
        grace_ms=grace_ms,
    )


async def loss_by_deletion(session: Session, snapshot: Snapshot, topic: TopicInfo) -> Loss:
    """Returns what is lost if a topic is deleted, and for how long the trash would keep it."""
    logs, incomplete_count = await _read_logs(session, snapshot, topic)
    partitions_on_disk = () if is_coordinated(topic.configs) else topic.partitions
    replicas = {broker_id for info in partitions_on_disk for broker_id in info.replicas}
    brokers = (broker for broker in snapshot.brokers if broker.broker_id in replicas)
    total = sum(log.end_offset - log.start_offset for log in logs)
    grace_ms = (await _keeping(session, topic, topic.configs)).topic_keep_ms
    return Loss(
        topic=topic.name,
        total_records=total,
        records=total,
        final_records=0 if grace_ms else total,
        is_whole_topic=True,
        crowded_brokers=await crowded_brokers(session, brokers, topic.name) if grace_ms else (),
        unknown_partitions=incomplete_count,
        grace_ms=grace_ms,
    )


async def records_keep_ms(session: Session, topic: TopicInfo) -> int:
    """Returns for how long the trash would keep what retention deletes from a topic now."""
    is_copied = retention_of(topic.configs, {}).is_copied
    return (await _keeping(session, topic, topic.configs)).records_keep_ms if is_copied else 0


async def _keeping(
    session: Session, topic: TopicInfo, configs: Mapping[str, str]
) -> DescribeTrashResponse:
    """Asks what the trash would keep of a topic with these configs."""
    name, topic_id = topic.name, str(topic.topic_id)
    return await session.metadata.describe_trash(topic=name, topic_id=topic_id, configs=configs)


async def _earlier_deletions_text(
    session: Session, snapshot: Snapshot, topic: TopicInfo, configs: Mapping[str, str]
) -> str | None:
    """Returns a warning if new configs can cut short the grace period of earlier deletions.

    The records at risk were deleted earlier, but have not reached the store's trash yet: they are
    still in the topic's remote segments, or untiered on the leader. There are two cases:

    - The grace period gets shorter and the topic will be compacted. All these records can be lost
      within the new period.
    - Otherwise, if the grace period gets shorter or the topic stops copying segments, the untiered
      records can be lost at once.
    """
    starts = await read_starts(session, snapshot, topic.name)
    # Other topics may share the name. `offsets` are a partition's deleted records in place.
    if not (
        with_deleted := [e for e in starts if e.where.topic_id == topic.topic_id and e.offsets]
    ):
        return None
    old_keep_ms = (await _keeping(session, topic, topic.configs)).records_keep_ms
    new_keep_ms = (await _keeping(session, topic, configs)).records_keep_ms
    old_retention, new_retention = retention_of(topic.configs, {}), retention_of(configs, {})
    if new_keep_ms < old_keep_ms and new_retention.is_compacted:
        count = sum(len(each.offsets) for each in with_deleted)
    elif new_keep_ms < old_keep_ms or (old_retention.is_copied and not new_retention.is_copied):
        count, new_keep_ms = sum(len(each.untiered) for each in with_deleted), 0
    else:
        return None
    limit = f" within {as_duration(new_keep_ms)}" if new_keep_ms else ""
    text = (
        f"This can end the grace period of {counted(count, 'deleted record')} of "
        f"{topic.name}{limit}. That cannot be undone."
    )
    return text if count else None


async def _read_logs(
    session: Session, snapshot: Snapshot, topic: TopicInfo
) -> tuple[list[LogOutline], int]:
    """Returns an outline of each partition's segments, and the number of incomplete outlines.

    An outline is incomplete if its remote segments or its leader cannot be read, or if the leader's
    list of segments reaches `_MAX_LOCAL_SEGMENTS`.
    """
    partitions, incomplete = partitions_of(topic), set()
    is_tiered = is_true(topic.configs, REMOTE_STORAGE_ENABLE)

    async def read_remote(where: TopicIdPartition) -> list[RemoteLogSegmentMetadata]:
        try:
            segments = await session.metadata.segments(where) if is_tiered else []
        except AquiferError:  # For example, the segments are recorded in the metadata topic.
            incomplete.add(where)
            return []
        return [
            each for each in segments if each.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
        ]

    remote = dict(zip(partitions, await in_parallel(map(read_remote, partitions)), strict=True))
    queries = []
    for info, (where, segments) in zip(topic.partitions, remote.items(), strict=True):
        first_untiered = max((segment.end_offset + 1 for segment in segments), default=0)
        query = LogQuery(topic_id_partition=where, max_segments=_MAX_LOCAL_SEGMENTS)
        queries.append((info.leader, replace(query, segments_from_offset=first_untiered)))
    logs = await describe_logs(session, snapshot, queries, logs_per_request=_LOGS_PER_REQUEST)
    local = {log.topic_id_partition: log for _, log in logs}
    incomplete |= remote.keys() - local.keys()
    incomplete |= {key for key, log in local.items() if len(log.segments) >= _MAX_LOCAL_SEGMENTS}
    return [outline(remote[where], local.get(where)) for where in partitions], len(incomplete)


def outline(remote: Sequence[RemoteLogSegmentMetadata], log: LogDescription | None) -> LogOutline:
    """Joins a partition's finished remote segments with its leader's log into one outline.

    `remote` is ordered by start offset, and `log` is None if the leader did not answer. A last span
    stands for the local records beyond the listed segments. A span that adds no offsets is dropped.
    """
    candidates = [Span(e.end_offset + 1, e.segment_size_bytes, e.max_timestamp_ms) for e in remote]
    tiered_until = max((span.end_offset for span in candidates), default=0)
    start = remote[0].start_offset if remote else 0
    if log is not None:
        start = log.log_start_offset
        rolled = [Span(e.end_offset + 1, e.size_bytes, e.max_timestamp_ms) for e in log.segments]
        # The last span gets the untiered bytes that the listed segments do not account for.
        rest_bytes = max(0, log.local_only_bytes - sum(span.size_bytes for span in rolled))
        newest_ms = log.active_segment.max_timestamp_ms if log.active_segment else 0
        candidates += [*rolled, Span(log.log_end_offset, rest_bytes, newest_ms)]
    spans: list[Span] = []
    for span in candidates:
        if span.end_offset > (spans[-1].end_offset if spans else start):
            spans.append(span)
    local_start = log.local_log_start_offset if log else tiered_until
    return LogOutline(start, local_start, tiered_until, spans)
