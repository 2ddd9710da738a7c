"""The deleted records that are not in the store's trash: those in segments that their topics still have, and those that await tiering."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from aquifer.metadata.v1 import trash_service_pb2 as pb
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_true
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.local_log import LogDescription, LogQuery
from aquifer_core.runtime.backoff import Backoff
from aquifer_rpc.convert import tip_from_pb, tip_to_pb

from aquifer_admin.cluster.logs import describe_logs
from aquifer_admin.cluster.lookup import in_parallel, partitions_of
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata, Snapshot
from aquifer_admin.services.peer import if_supported

_LOGS_PER_REQUEST: Final = 500
_STARTS_PER_REQUEST: Final = 500
_LISTING_S: Final = 600.0
_POLLS: Final = Backoff.between(0.25, 2.0)
_PATIENCE_S: Final = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Starts:
    """The two starts of a partition.

    Attributes:
        recorded: What the metadata service knows.
        log: The leader's log, if it was asked and has answered.
    """

    where: TopicIdPartition
    recorded: pb.KeptRecords
    log: LogDescription | None = None

    @property
    def log_start_offset(self) -> int:
        """The start that clients see."""
        return max(self.recorded.log_start_offset, self.log.log_start_offset if self.log else 0)

    @property
    def is_leaving(self) -> bool:
        """Whether a segment is being deleted whose grace period has ended. If that happened meanwhile, it still reaches the store's trash."""
        recorded = self.recorded
        return (
            recorded.HasField("deleting_offset")
            and recorded.deleting_offset < recorded.kept_start_offset
        )

    @property
    def untiered(self) -> range:
        """The deleted offsets that the leader holds until they are tiered."""
        first = self.log.kept_start_offset if self.log else self.log_start_offset
        return range(max(first, self.recorded.kept_start_offset), self.log_start_offset)

    @property
    def offsets(self) -> range:
        """The deleted offsets that can be restored, and are not in the store's trash."""
        recorded, end = self.recorded, self.log_start_offset
        if not recorded.kept_until_ms:
            return range(0)
        first = self.untiered.start
        if recorded.HasField("stored_offset"):
            first = min(first, max(recorded.stored_offset, recorded.kept_start_offset))
            end = end if self.untiered else min(end, recorded.tiered_offset)
        return range(first, end)


async def read_starts(session: Session, snapshot: Snapshot, name: str = "") -> list[Starts]:
    """Returns the tiered partitions of the topics with a name or, without one, all that have deleted records in place."""
    recorded = await read_recorded(session.metadata, name)
    asked = [
        where for where, row in recorded.items() if name or row.tiered_offset < row.log_start_offset
    ]
    logs = await describe_leaders(session, snapshot, asked)
    if any(recorded[where].tiered_offset < log.kept_start_offset for where, log in logs.items()):
        # Records that were tiered between the two questions are in neither answer.
        recorded = await read_recorded(session.metadata, name)
    return [
        Starts(where=where, recorded=row, log=logs.get(where)) for where, row in recorded.items()
    ]


async def read_recorded(metadata: Metadata, name: str) -> dict[TopicIdPartition, pb.KeptRecords]:
    """Returns what the metadata service knows of the partitions that `read_starts` returns."""
    pages = await if_supported(metadata.list_kept_records.within(_LISTING_S)(topic=name))
    return {tip_from_pb(row.partition): row for page in pages or () for row in page.partitions}


async def describe_leaders(
    session: Session, snapshot: Snapshot, partitions: Iterable[TopicIdPartition]
) -> dict[TopicIdPartition, LogDescription]:
    """Describes the partitions whose leaders answer, hidden ones too."""
    topics = {topic.topic_id: topic for topic in (*snapshot.topics, *snapshot.hidden_topics)}
    queries = (
        (info.leader, LogQuery(topic_id_partition=where))
        for where in partitions
        if (topic := topics.get(where.topic_id)) and (info := topic.partition(where.partition))
    )
    logs = await describe_logs(
        session, snapshot, queries, logs_per_request=_LOGS_PER_REQUEST, retry=False
    )
    return {log.topic_id_partition: log for _, log in logs if log.leader}


async def await_tiering(session: Session, name: str, topic_id: str) -> list[Starts]:
    """Has the leaders of a topic tier their deleted records, and returns its partitions once they have, or have long made no progress."""
    now_s, turn = asyncio.get_running_loop().time, 0
    left, progress_s, rolled = None, now_s(), set[tuple[TopicIdPartition, int]]()
    while True:
        snapshot = await session.metadata.snapshot()
        starts = [
            each
            for each in await read_starts(session, snapshot, name)
            if str(each.where.topic_id) == topic_id
        ]
        tiered = {
            where for topic in _tiered_topics(snapshot, topic_id) for where in partitions_of(topic)
        }
        # Only its leader knows what a partition has yet to tier.
        silent = tiered - {each.where for each in starts if each.log}
        waiting = [each for each in starts if each.untiered and each.where in tiered]
        if (count := len(silent) + sum(len(each.untiered) for each in waiting)) != left:
            left, progress_s = count, now_s()
        if not left or now_s() - progress_s > _PATIENCE_S:
            return starts
        await in_parallel(_roll(session, snapshot, each, rolled) for each in waiting)
        await asyncio.sleep(_POLLS.delay_s(turn := turn + 1))


async def end_grace(
    metadata: Metadata, offsets: Mapping[TopicIdPartition, int], starts: Sequence[Starts]
) -> None:
    """Raises kept starts. They cannot pass the recorded log starts, so those that lag behind their leaders' are raised first."""
    await in_parallel(
        metadata.update_earliest_log_offset(
            topic_id_partition=tip_to_pb(each.where),
            offset=each.log_start_offset,
            leader_epoch=each.log.leader_epoch,
        )
        for each in starts
        if each.log
        and offsets.get(each.where, 0) > each.recorded.log_start_offset < each.log_start_offset
    )
    raised = [
        pb.KeptStart(partition=tip_to_pb(where), offset=offset) for where, offset in offsets.items()
    ]
    for first in range(0, len(raised), _STARTS_PER_REQUEST):
        await if_supported(
            metadata.raise_kept_starts(starts=raised[first : first + _STARTS_PER_REQUEST])
        )


async def _roll(
    session: Session, snapshot: Snapshot, starts: Starts, rolled: set[tuple[TopicIdPartition, int]]
) -> None:
    assert starts.log is not None
    if (key := (starts.where, starts.log.leader_epoch)) in rolled:
        return
    (topic,) = _tiered_topics(snapshot, str(starts.where.topic_id))
    leader = topic.partitions[starts.where.partition].leader
    address = next(
        broker.broker_log_address for broker in snapshot.brokers if broker.broker_id == leader
    )
    with suppress(AquiferError):  # The next round asks the leader of that time.
        await session.broker(address).roll_segment(
            topic_id_partition=tip_to_pb(starts.where), leader_epoch=key[1]
        )
        rolled.add(key)


def _tiered_topics(snapshot: Snapshot, topic_id: str) -> list[TopicInfo]:
    topics = (*snapshot.topics, *snapshot.hidden_topics)
    return [
        topic
        for topic in topics
        if str(topic.topic_id) == topic_id and is_true(topic.configs, REMOTE_STORAGE_ENABLE)
    ]
