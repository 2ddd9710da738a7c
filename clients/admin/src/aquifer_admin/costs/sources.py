"""Asks the metadata service and the brokers for the usage of many partitions, in one call each."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from aquifer.broker.v1 import broker_log_service_pb2 as broker_pb2
from aquifer.metadata.v1 import remote_store_service_pb2 as store_pb2
from aquifer_core.cluster_metadata.metadata_topic import STATE_CONFIG, TopicState
from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc.convert import tip_to_pb

from aquifer_admin.cluster.lookup import in_parallel, partitions_of
from aquifer_admin.segments.lookup import FINISHED
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata, Snapshot
from aquifer_admin.services.peer import is_unsupported


@dataclass(slots=True, kw_only=True)
class BrokerUsage:
    """One broker's answer.

    Attributes:
        logs: by topic id and partition.
        problem: why there is no answer, with the remedy.
    """

    broker_id: int
    logs: dict[tuple[str, int], broker_pb2.LogUsage] = field(default_factory=dict)
    wal_limits: broker_pb2.WalLimits | None = None
    traffic: broker_pb2.RecentTraffic | None = None
    problem: str | None = None


async def read_broker_usage(session: Session, broker: BrokerInfo, topic: str) -> BrokerUsage:
    """The logs of one topic, or of all if it is empty. A failure is returned as `problem`."""
    found = BrokerUsage(broker_id=broker.broker_id)
    if not broker.alive:
        found.problem = "it is down; see `aquifer status`"
    elif not broker.broker_log_address:
        found.problem = "it reports sizes only with remote.log.storage.enable=true"
    else:
        client = session.broker(broker.broker_log_address)
        try:
            async with client.list_log_usage.open(topic=topic) as pages:
                async for page in pages:
                    found.logs |= {(log.topic_id, log.partition): log for log in page.logs}
                    found.wal_limits = page.wal_limits if page.HasField("wal_limits") else None
                    if page.HasField("traffic"):
                        found.traffic = page.traffic
        except AquiferError as error:
            problem = "upgrade it to this release" if is_unsupported(error) else error.message
            return BrokerUsage(broker_id=broker.broker_id, problem=problem)
    return found


def uses_metadata_topic(snapshot: Snapshot) -> bool:
    """Whether PostgreSQL lacks the segments of the broker nodes."""
    in_postgresql = (TopicState.RETIRED, TopicState.EXPORTING)
    states = (topic.configs.get(STATE_CONFIG, TopicState.RETIRED) for topic in snapshot.topics)
    return any(state not in in_postgresql for state in states)


async def read_remote_usage(
    session: Session, snapshot: Snapshot, topic: str
) -> list[store_pb2.RemoteUsage]:
    """The segment totals of all topics with a name (empty: any), in any cluster."""
    try:
        async with session.metadata.list_remote_usage.open(topic=topic) as pages:
            return [partition async for page in pages for partition in page.partitions]
    except AquiferError as error:
        if not is_unsupported(error):
            raise
    return await _add_up_listings(session.metadata, snapshot, topic)


async def _add_up_listings(
    metadata: Metadata, snapshot: Snapshot, topic: str
) -> list[store_pb2.RemoteUsage]:
    """Computes the totals from listings of segments, for a metadata service that lacks `ListRemoteUsage`."""
    ours = {topic.topic_id for topic in snapshot.topics}
    remote = await metadata.remote_partitions(topic)
    partitions = [where for where in remote if where.topic_id not in ours]
    if not uses_metadata_topic(snapshot):
        topics = (listed for listed in snapshot.topics if topic in ("", listed.name))
        partitions += [where for topic in topics for where in partitions_of(topic)]
    return list(map(_total, partitions, await in_parallel(map(metadata.segments, partitions))))


def _total(
    where: TopicIdPartition, listing: Sequence[RemoteLogSegmentMetadata]
) -> store_pb2.RemoteUsage:
    finished = [segment for segment in listing if segment.state == FINISHED]
    if not finished:
        return store_pb2.RemoteUsage(partition=tip_to_pb(where))
    first = finished[0]
    return store_pb2.RemoteUsage(
        partition=tip_to_pb(where),
        segments=len(finished),
        size_bytes=sum(segment.segment_size_bytes for segment in finished),
        start_offset=first.start_offset,
        end_offset=max(segment.end_offset for segment in finished) + 1,
        first_size_bytes=first.segment_size_bytes,
        first_end_offset=first.end_offset + 1,
        first_timestamp_ms=first.age_mark_ms,
    )
