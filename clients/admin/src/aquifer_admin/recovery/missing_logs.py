"""Finds the replicas whose brokers have lost their logs, and gives those logs up.

A partition without a leader waits for such replicas, because they may have had committed records.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import groupby
from operator import attrgetter
from typing import Final

from aquifer_core.bounds.stored import CHANGED_PARTITIONS
from aquifer_core.cluster_metadata.topology import (
    NO_LEADER,
    UNKNOWN_DIRECTORY,
    PartitionInfo,
    TopicInfo,
)
from aquifer_core.errors import ErrorReason, RemoteResourceNotFoundError
from aquifer_core.text.escaping import shortened

from aquifer_admin.cluster.lookup import no_such_broker
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot

_LISTING_S: Final = 300.0
_TOPICS_PER_LISTING: Final = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class MissingLog:
    """A replica whose broker lacks its log, while its partition has no leader.

    Attributes:
        directory_id: That of the log dir that had the log, as in its `meta.properties`; None if it is unknown.
        kept_end_offset: Where the remote segments, or the longest log that a running replica has reported, end.
        known_end_offset: The partition has certainly reached this offset, and may have passed it.
        may_be_on: Other brokers that may have all committed records. The partition goes on waiting for them.
    """

    broker_id: int
    topic: str
    topic_id: str
    partition: int
    in_trash: bool
    directory_id: str | None
    kept_end_offset: int
    known_end_offset: int
    may_be_on: Sequence[int]


async def find_missing_logs(
    session: Session, broker_ids: Collection[int], topics: Collection[str]
) -> list[MissingLog]:
    """Returns the logs that the brokers lack in leaderless partitions, sorted by broker.

    It searches the named `topics`, or all topics if none is named.

    Raises:
        RemoteResourceNotFoundError: A broker or topic does not exist.
    """
    snapshot = await session.metadata.snapshot()
    _check_names(snapshot, broker_ids, topics)
    logs = [
        _missing_log(topic, info, broker_id, broker_ids)
        for broker_id in sorted({*broker_ids})
        for topic in snapshot.hosted_topics
        if not topics or topic.name in topics
        for info in topic.partitions
        if broker_id in info.missing_replicas and info.leader == NO_LEADER
    ]
    tiered = await _tiered_ends(session, sorted({log.topic_id for log in logs}))
    # Records that are tiered survive even if no replica has them.
    return [
        replace(
            log,
            kept_end_offset=max(log.kept_end_offset, tiered.get((log.topic_id, log.partition), 0)),
        )
        for log in logs
    ]


async def give_up_logs(session: Session, logs: Sequence[MissingLog]) -> list[MissingLog]:
    """Gives up logs that `find_missing_logs` has returned. Returns those that were still missing."""
    given_up = []
    for (broker_id, topic_id), group in groupby(logs, attrgetter("broker_id", "topic_id")):
        by_number = {log.partition: log for log in group}
        numbers, step = list(by_number), CHANGED_PARTITIONS.most
        for start in range(0, len(numbers), step):
            response = await session.metadata.give_up_replicas(
                broker_id=broker_id, topic_id=topic_id, partitions=numbers[start : start + step]
            )
            given_up += [by_number[number] for number in response.partitions]
    return given_up


def _missing_log(
    topic: TopicInfo, info: PartitionInfo, broker_id: int, named: Collection[int]
) -> MissingLog:
    """Describes one broker's missing replica, without regard to remote segments.

    `named` holds all brokers whose missing logs are being given up together.
    """
    directory_id = info.directories.get(broker_id)
    # The partition waits for the replicas that may have all committed records
    # (`possibly_complete`). It need not wait for one that has reported its log end, or that is
    # being given up too.
    not_awaited = {*info.log_ends, *(other for other in named if other in info.missing_replicas)}
    return MissingLog(
        broker_id=broker_id,
        topic=topic.name,
        topic_id=str(topic.topic_id),
        partition=info.partition,
        in_trash=topic.is_hidden,
        directory_id=None if directory_id == UNKNOWN_DIRECTORY else directory_id,
        kept_end_offset=max((end.offset for end in info.log_ends.values()), default=0),
        known_end_offset=info.missing_replicas[broker_id],
        may_be_on=[other for other in info.possibly_complete if other not in not_awaited],
    )


async def _tiered_ends(session: Session, topic_ids: Sequence[str]) -> Mapping[tuple[str, int], int]:
    """Returns, by topic id and partition, the offset below which all records are tiered or deleted."""
    ends, listing = {}, session.metadata.list_stored_offsets.within(_LISTING_S)
    for start in range(0, len(topic_ids), _TOPICS_PER_LISTING):
        for page in await listing(topic_ids=topic_ids[start : start + _TOPICS_PER_LISTING]):
            for stored in page.partitions:
                where = stored.topic_id_partition
                # `segment_runs` is a flat list of (leader epoch, start offset, end offset).
                end = max([stored.log_start_offset, *stored.segment_runs[2::3]])
                ends[where.topic_id, where.partition] = end
    return ends


def _check_names(snapshot: Snapshot, broker_ids: Collection[int], topics: Collection[str]) -> None:
    """Raises `RemoteResourceNotFoundError` for the first broker or topic that does not exist."""
    known = {broker.broker_id for broker in snapshot.brokers}
    for broker_id in sorted({*broker_ids} - known):
        raise no_such_broker(broker_id, known)
    for name in sorted({*topics} - {topic.name for topic in snapshot.hosted_topics}):
        raise RemoteResourceNotFoundError(
            f"topic {shortened(name)!r} does not exist; `aquifer topics list` shows the topics",
            reason=ErrorReason.TOPIC_NOT_FOUND,
        )
