"""Waits for the logs and segments that are on their way to the trash."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from typing import Final, TypeVar

from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import AquiferError
from aquifer_core.ids import RemoteLogSegmentId, TopicIdPartition
from aquifer_core.runtime.backoff import Backoff
from aquifer_core.state import RemoteLogSegmentState
from aquifer_rpc.convert import tip_from_pb

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata, Snapshot
from aquifer_admin.trash.in_place import describe_leaders, read_recorded

_T = TypeVar("_T")
_MOMENT_S: Final = 0.5
_PATIENCE_S: Final = 30.0
_POLLS: Final = Backoff.between(0.25, 2.0)


async def await_hidden_logs(session: Session, names: Collection[str]) -> None:
    """Gives the leaders of deleted topics a moment to move their logs to the trash. Until then, `trash list` may count too few records."""
    with suppress(AquiferError, TimeoutError):
        async with asyncio.timeout(_MOMENT_S):
            snapshot = await session.metadata.snapshot()
            answering = {each.broker_id for each in snapshot.brokers if each.broker_log_address}
            epochs = {
                topic.id_of(info.partition): info.leader_epoch
                for topic in snapshot.hidden_topics
                if topic.name in names and not is_coordinated(topic.configs)
                for info in topic.partitions
                if info.leader in answering
            }
            while epochs:
                await asyncio.sleep(_MOMENT_S / 20)
                for where, log in (await describe_leaders(session, snapshot, epochs)).items():
                    # A leader that has not heard of the deletion is in the epoch before it.
                    if log.leader_epoch >= epochs[where]:
                        del epochs[where]


async def await_deletions(
    metadata: Metadata, snapshot: Snapshot, name: str, topic_id: str | None
) -> Mapping[str, int]:
    """Waits for the deletions that have begun in the topics of a name, which a restore would overtake. It gives up if they make no progress.

    Returns:
        The number of segments whose deletion has not finished, by topic id.
    """
    hosted = {topic.topic_id for topic in (*snapshot.topics, *snapshot.hidden_topics)}
    pages = await metadata.list_partition_deletions()
    marked = (tip_from_pb(row.topic_id_partition) for page in pages for row in page.partitions)
    disabled = {where for where in marked if where.topic == name and where.topic_id in hosted}

    async def leaving(partitions: set[TopicIdPartition]) -> set[RemoteLogSegmentId]:
        return {
            segment.segment_id
            for segments in await in_parallel(map(metadata.segments, partitions))
            for segment in segments
            if segment.state is RemoteLogSegmentState.DELETE_SEGMENT_STARTED
            or (
                segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED
                and segment.topic_id_partition in disabled
            )
        }

    async def still_leaving(left: set[RemoteLogSegmentId]) -> set[RemoteLogSegmentId]:
        return left & await leaving({segment.topic_id_partition for segment in left})

    # The restore itself copies what retention or DeleteRecords is deleting on broker nodes.
    of_kafka = {
        where
        for where, has_segments in (await metadata.remote_partitions(name)).items()
        if has_segments and where.topic_id not in hosted
    }
    chosen = {where for where in disabled | of_kafka if topic_id in (None, str(where.topic_id))}
    left = await _await_none(await leaving(chosen), still_leaving)
    return Counter(str(segment.topic_id_partition.topic_id) for segment in left)


async def await_moves(metadata: Metadata, name: str, ends: Mapping[TopicIdPartition, int]) -> bool:
    """Waits for the segments below these offsets whose deletion has begun. Returns False if they make no progress."""

    async def lowest(partitions: Collection[TopicIdPartition]) -> set[tuple[TopicIdPartition, int]]:
        return {
            (where, row.deleting_offset)
            for where, row in (await read_recorded(metadata, name)).items()
            if where in partitions
            and row.HasField("deleting_offset")
            and row.deleting_offset < ends[where]
        }

    return not await _await_none(await lowest(ends), lambda left: lowest(dict(left)))


async def _await_none(
    left: set[_T], look_again: Callable[[set[_T]], Awaitable[set[_T]]]
) -> set[_T]:
    """Waits until nothing is left, and returns what makes no progress."""
    now_s, turn = asyncio.get_running_loop().time, 0
    progress_s = now_s()
    while left and now_s() - progress_s < _PATIENCE_S:
        await asyncio.sleep(_POLLS.delay_s(turn := turn + 1))
        if (found := await look_again(left)) != left:
            left, progress_s = found, now_s()
    return left


def arriving_text(segments: int) -> str:
    """Returns the clause for segments whose deletion has not finished."""
    return f"{counted(segments, 'deleted segment')} that a manager or Apache Kafka has yet to move to the trash; see `aquifer status`"
