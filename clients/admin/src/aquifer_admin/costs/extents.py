"""Measures which offsets and bytes of each partition are in the bucket, in WAL files and on disks.

An *extent* is the part of a partition that is in one of those places. The metadata service gives
the totals of remote segments (`RemoteUsage`), and each broker those of its logs (`LogUsage`).
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from aquifer.broker.v1.broker_log_service_pb2 import LogUsage, RecentTraffic, WalLimits
from aquifer.metadata.v1.remote_store_service_pb2 import RemoteUsage
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.linked import link_of
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, may_have_placeholders

from aquifer_admin.cluster.lookup import partitions_of, topic_in
from aquifer_admin.cluster.retention import Retention, read_topic_defaults, retention_of
from aquifer_admin.costs.sources import (
    BrokerUsage,
    read_broker_usage,
    read_remote_usage,
    uses_metadata_topic,
)
from aquifer_admin.output.kinds import Kind, kind_of
from aquifer_admin.services.connection import Session
from aquifer_admin.services.database import Basis, database_state
from aquifer_admin.views.cluster_view import ClusterView
from aquifer_admin.views.lookup import Clusters, read_clusters

METADATA_TOPIC_NOTICE: Final = "Remote sizes need segment metadata in PostgreSQL."


class Extent(NamedTuple):
    """The offsets from `start_offset` to the one before `next_offset`, and their size if it is known."""

    start_offset: int
    next_offset: int
    size_bytes: int | None


class Growth(NamedTuple):
    """What a partition has gained since the timestamp of one of its oldest records."""

    since_ms: int
    records: int
    size_bytes: int


_EMPTY: Final = Extent(0, 0, 0)
_NO_SEGMENTS: Final = RemoteUsage()


class Pending(NamedTuple):
    """The work that merging and compaction have yet to do, and the replaced segments to delete.

    The fields are those of the message `RemoteUsage`.
    """

    unmerged_segments: int = 0
    uncompacted_bytes: int = 0
    replaced_bytes: int = 0


class PartitionExtents(NamedTuple):
    """Where one partition's records are. None means unknown; an extent that holds nothing has equal offsets.

    Extents overlap where records are in several places.

    Attributes:
        leader: None without one, or if it is unknown.
        start_offset, end_offset: the log start offset and log end offset; those of the bucket's part if no
            broker has reported the log.
        bucket: the finished segments. They may start before the log does.
        wal: the records that wait in WAL files to be tiered.
        disk: the leader's local offsets, with the bytes of all replicas and diskless caches.
        retained_bytes: one copy of every record. Segments of unknown size count at the local bytes per record.
        untiered_bytes: the part of it that is in no segment yet.
        log: the report of the leader, or else of the longest replica.
    """

    partition: int
    leader: int | None
    start_offset: int
    end_offset: int
    bucket: Extent | None
    wal: Extent | None
    disk: Extent | None
    segments: int | None
    retained_bytes: int
    untiered_bytes: int
    growth: Growth | None
    log: LogUsage | None
    pending: Pending = Pending()


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicExtents:
    """Where one topic's records are.

    A total counts the partitions where it is known, and is None if there are none.

    Attributes:
        cluster, layout: its cluster, and its leaders and replicas. None for a topic of Apache Kafka
            of which only the segments are visible.
        partitions: by number.
        retention: Kafka's defaults for a topic of Apache Kafka whose settings are unknown.
    """

    name: str
    topic_id: str
    kind: Kind
    partitions: Sequence[PartitionExtents]
    retention: Retention
    cluster: ClusterView | None = field(default=None, compare=False)
    layout: TopicInfo | None = None

    @property
    def kafka_cluster_id(self) -> str | None:
        """The id of the Apache Kafka cluster that is known to have the topic."""
        return self.cluster.kafka_cluster_id if self.cluster else None

    @property
    def link(self) -> str | None:
        """The name of the link whose read-only copy the topic is."""
        linked = link_of(self.layout.configs) if self.layout else None
        return linked.link if linked else None

    @property
    def has_settings(self) -> bool:
        """Whether `retention` comes from the topic's own settings."""
        return bool(self.cluster and self.layout and self.cluster.knows_settings(self.layout))

    @property
    def why_segments_unknown(self) -> str | None:
        """A clause on why the metadata service does not keep the topic's segments; None if it does."""
        return (
            self.cluster.why_segments_unknown(self.layout) if self.cluster and self.layout else None
        )

    @property
    def advice(self) -> str | None:
        """A line on how to free the topic's disks; None if there is none, or its settings are unknown."""
        if not self.has_settings:
            return None
        return self.retention.advice(self.name, is_apache_kafka=self.is_apache_kafka)

    @property
    def is_apache_kafka(self) -> bool:
        """Whether the topic belongs to Apache Kafka and not to the broker nodes."""
        return self.cluster is None or self.kafka_cluster_id is not None

    @property
    def disk_bytes(self) -> int | None:
        """The bytes on the disks of all brokers."""
        return _total(partition.disk.size_bytes for partition in self.partitions if partition.disk)

    @property
    def wal_bytes(self) -> int | None:
        """The bytes that wait in WAL files to be tiered."""
        return _total(partition.wal.size_bytes for partition in self.partitions if partition.wal)

    @property
    def remote_bytes(self) -> int | None:
        """The bytes in finished segments."""
        return _total(part.bucket.size_bytes for part in self.partitions if part.bucket)

    @property
    def remote_segments(self) -> int | None:
        """The number of finished segments."""
        return _total(partition.segments for partition in self.partitions)

    @property
    def pending(self) -> Pending | None:
        """The work that merging and compaction have left; None unless the topic is diskless.

        Unmerged segments count only if the topic is not compacted, and uncompacted bytes only if it
        is.
        """
        if self.kind not in (Kind.LEADER_BASED, Kind.COORDINATED):
            return None
        values_by_field = zip(*(part.pending for part in self.partitions), strict=True)
        total = Pending(*map(sum, values_by_field))
        if self.retention.is_compacted:
            return total._replace(unmerged_segments=0)
        return total._replace(uncompacted_bytes=0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Extents:
    """Where the records of the topics are, and the facts about the cluster that their costs depend on.

    Attributes:
        topics: sorted by name and id.
        wal_limits: the WAL settings of each broker that answered.
        notices: what is missing from the figures, and why; one sentence each.
        is_complete: every broker that has a share in the figures has answered.
        traffic: the recent traffic of the brokers that answered, by id, if all topics were read.
        storage_zones: the zone of each working storage replica, empty for one without a zone; None
            if they were not asked.
        awaits_mirror: the database is known not to be protected, so each commit of a WAL file is
            mirrored at once.
    """

    topics: Sequence[TopicExtents]
    clusters: Clusters
    wal_limits: Sequence[WalLimits] = ()
    notices: Sequence[str] = ()
    is_complete: bool = True
    traffic: Mapping[int, RecentTraffic] = field(default_factory=dict)
    storage_zones: Sequence[str] | None = None
    awaits_mirror: bool = False


async def read_extents(
    session: Session,
    topic: str | None = None,
    *,
    clusters: Clusters | None = None,
    ask_brokers: bool = True,
    ask_storage: bool = False,
) -> Extents:
    """Measures where the records are, for all topics or those called `topic`, in all clusters.

    Makes a few calls to the metadata service and one to each broker node, whatever the number of
    partitions. A broker that does not answer becomes a notice.

    Args:
        clusters: a recent result of `read_clusters`, to save reading it again.
        ask_brokers: False leaves disks and WAL files unknown.
        ask_storage: True also reads the zone of each storage replica, and whether the database is
            protected.

    Raises:
        RemoteResourceNotFoundError: no topic has the name.
        AquiferError: the metadata service failed.
    """
    snapshot = clusters.nodes.snapshot if clusters else await session.metadata.snapshot()
    topics = [info for info in snapshot.topics if topic in (None, info.name)]
    replica_brokers = {
        replica for info in topics for part in info.partitions for replica in part.replicas
    }
    # Every live broker is asked, because any may cache a coordinated partition. A broker that is
    # down is included only if it has replicas, so that a notice says that it is not counted.
    brokers_to_ask = [
        broker for broker in snapshot.brokers if broker.alive or broker.broker_id in replica_brokers
    ]
    brokers_to_ask = brokers_to_ask if topics and ask_brokers else []
    # The brokers are asked in the background, while the metadata service is read.
    usage_calls = asyncio.gather(
        *(read_broker_usage(session, broker, topic or "") for broker in brokers_to_ask)
    )
    try:
        remote = await read_remote_usage(session, topic or "")
        defaults = await read_topic_defaults(session.metadata, snapshot)
        clusters = clusters or await read_clusters(session, topic, snapshot)
        brokers = await usage_calls
    finally:
        usage_calls.cancel()
        await asyncio.gather(usage_calls, return_exceptions=True)
    extents = combine(clusters, topics, remote, brokers, defaults)
    if topic is not None and not extents.topics:
        topic_in(snapshot, topic)  # raises the error for an unknown topic
    if ask_storage:
        zones = await session.storage.channel.zones() if session.options.storage else []
        durability = database_state(await session.metadata.describe_database()).durability
        awaits_mirror = durability is not None and durability.basis is Basis.NEITHER
        return replace(extents, storage_zones=zones, awaits_mirror=awaits_mirror)
    return extents


def combine(
    clusters: Clusters,
    topics: Sequence[TopicInfo],
    remote: Iterable[RemoteUsage],
    brokers: Sequence[BrokerUsage],
    defaults: Mapping[str, Any],
) -> Extents:
    """Joins remote segment totals and the brokers' usage into the extents of each topic.

    The result has three sorts of topic: the given `topics` of the broker nodes, the topics of
    Apache Kafka that have replicas, and the topics of which only remote segments are known. The
    last sort counts as Apache Kafka's. `defaults` are the broker nodes' parsed defaults of topic
    configs.
    """
    # Topic id -> partition number -> the totals of its remote segments.
    segments: defaultdict[str, dict[int, RemoteUsage]] = defaultdict(dict)
    for row in remote:
        where = row.partition
        segments[where.topic_id][where.partition] = row
    # (Topic id, partition number) -> broker id -> the usage of that broker's log.
    logs: defaultdict[tuple[str, int], dict[int, LogUsage]] = defaultdict(dict)
    for broker in brokers:
        for key, log in broker.logs.items():
            logs[key][broker.broker_id] = log
    nodes, extents = clusters.nodes, []
    # The segment totals come from PostgreSQL, so they are unknown if the metadata is in a topic.
    knows_segments = not uses_metadata_topic(nodes.snapshot)
    for topic in topics:
        topic_id, retention = str(topic.topic_id), retention_of(topic.configs, defaults)
        remote_usage = segments.pop(topic_id, {}) if knows_segments else None
        usage = [logs.get((topic_id, info.partition), {}) for info in topic.partitions]
        extents.append(_topic(nodes, topic, retention, remote_usage, usage))
    for view in clusters.of_kafka:
        for kafka_topic in view.topics.values():
            if not any(info.replicas for info in kafka_topic.info.partitions):
                continue  # Only its segments are known, so it is added below.
            default_retention = Retention({REMOTE_STORAGE_ENABLE: kafka_topic.is_tiered})
            retention = kafka_topic.settings or default_retention
            usage = list(map(view.log_usage, partitions_of(kafka_topic.info)))
            are_segments_unknown = view.why_segments_unknown(kafka_topic.info)
            remote_usage = None if are_segments_unknown else segments[kafka_topic.topic_id]
            extents.append(_topic(view, kafka_topic.info, retention, remote_usage, usage))
    known_ids = {str(topic.topic_id) for topic in nodes.snapshot.topics}
    known_ids |= {topic.topic_id for topic in extents}
    extents += [
        _only_segments(rows)
        for topic_id, rows in segments.items()
        if topic_id not in known_ids and any(row.segments for row in rows.values())
    ]
    notices = [
        f"Broker {broker.broker_id} is not counted: {broker.problem}."
        for broker in brokers
        if broker.problem
    ] + clusters.notices
    if topics and not knows_segments:
        notices.append(METADATA_TOPIC_NOTICE)
    return Extents(
        topics=sorted(extents, key=lambda topic: (topic.name, topic.topic_id)),
        clusters=clusters,
        wal_limits=[broker.wal_limits for broker in brokers if broker.wal_limits is not None],
        traffic={broker.broker_id: broker.traffic for broker in brokers if broker.traffic},
        notices=notices,
        is_complete=not (clusters.apache.problem or any(broker.problem for broker in brokers)),
    )


def _topic(
    cluster: ClusterView,
    topic: TopicInfo,
    retention: Retention,
    remote: Mapping[int, RemoteUsage] | None,
    logs: Sequence[Mapping[int, LogUsage]],
) -> TopicExtents:
    """Builds a topic's extents from the sizes of its partitions.

    `remote` has the segment totals by partition number, or is None if the segments are unknown.
    `logs` has, for each partition in order, its usage by broker id.
    """
    has_wal, partitions = may_have_placeholders(topic.configs), []
    for info, usage in zip(topic.partitions, logs, strict=True):
        tiered = None if remote is None else remote.get(info.partition, _NO_SEGMENTS)
        partitions.append(_partition(info.partition, info.leader, tiered, usage, has_wal=has_wal))
    return TopicExtents(
        name=topic.name,
        topic_id=str(topic.topic_id),
        kind=kind_of(topic.configs),
        partitions=partitions,
        retention=retention,
        cluster=cluster,
        layout=topic,
    )


def _only_segments(remote: Mapping[int, RemoteUsage]) -> TopicExtents:
    """Builds the extents of a topic of which only segment totals, by partition number, are known."""
    where = next(iter(remote.values())).partition
    partitions = [
        _partition(number, -1, remote[number], {}, has_wal=False) for number in sorted(remote)
    ]
    return TopicExtents(
        name=where.topic,
        topic_id=where.topic_id,
        kind=Kind.TIERED,
        retention=Retention({REMOTE_STORAGE_ENABLE: True}),
        partitions=partitions,
    )


def _partition(
    number: int,
    leader: int,
    remote: RemoteUsage | None,
    logs: Mapping[int, LogUsage],
    *,
    has_wal: bool,
) -> PartitionExtents:
    """Builds a partition's extents from its segment totals and its `logs`' usage by broker id.

    The offsets come from the leader's log, or else from the longest log, or else from the segments.
    `leader` is -1 if there is none. `remote` is None if the segments are unknown.
    """
    log = logs.get(leader) or max(logs.values(), key=lambda log: log.log_end_offset, default=None)
    bucket = remote and Extent(remote.start_offset, remote.end_offset, remote.size_bytes)
    # These values hold if no broker has reported a log. None means unknown.
    start, end, tiered_bytes = bucket or _EMPTY
    disk = None
    wal = None if has_wal else _EMPTY
    untiered_bytes = 0
    if log is not None:
        untiered_bytes = _untiered_bytes(log, tiered_end=end)
        start, end = log.log_start_offset, log.log_end_offset
        disk_bytes = sum([replica.disk_bytes for replica in logs.values()])
        disk = Extent(log.local_log_start_offset, end, disk_bytes)
        if has_wal:
            wal_usage = log.wal
            wal = Extent(wal_usage.start_offset, wal_usage.end_offset, wal_usage.size_bytes)
        if remote is None:
            # The size of the tiered records is estimated from the local bytes per record.
            tiered_end = log.highest_remote_offset + 1
            bucket = Extent(start, tiered_end, None) if tiered_end > start else None
            local_records = max(1, end - log.growth.start_offset)
            tiered_records = max(0, tiered_end - start)
            tiered_bytes = tiered_records * log.growth.size_bytes // local_records
    return PartitionExtents(
        partition=number,
        leader=None if leader < 0 else leader,
        start_offset=start,
        end_offset=end,
        bucket=bucket,
        wal=wal,
        disk=disk,
        segments=None if remote is None else remote.segments,
        retained_bytes=(tiered_bytes or 0) + untiered_bytes,
        untiered_bytes=untiered_bytes,
        growth=_growth(remote, log, end, untiered_bytes),
        log=log,
        pending=Pending._make(getattr(remote or _NO_SEGMENTS, name) for name in Pending._fields),
    )


def _untiered_bytes(log: LogUsage, tiered_end: int) -> int:
    """Estimates a log's bytes that are in no remote segment. The segments end before `tiered_end`.

    A broker learns of copies late, above all after a restart. So if the segments reach further than
    the broker knows, its `local_only_bytes` are reduced in proportion to the offsets.
    """
    first_local_only = max(log.highest_remote_offset + 1, log.local_log_start_offset)
    if tiered_end <= first_local_only:
        return log.local_only_bytes
    end = log.log_end_offset
    return log.local_only_bytes * max(0, end - tiered_end) // max(1, end - first_local_only)


def _growth(
    remote: RemoteUsage | None, log: LogUsage | None, end_offset: int, untiered_bytes: int
) -> Growth | None:
    """Returns what a partition has gained since its oldest known timestamp; None if none is known.

    Two points have a known time: the start of the local log, and the end of the first remote
    segment, since a segment's timestamp is that of its newest record. The growth is measured from
    the point with the lower offset.
    """
    local = log.growth if log is not None and log.HasField("growth") else None
    if remote and remote.segments and (not local or remote.first_end_offset < local.start_offset):
        # Everything after the first segment: the other segments, and what is not tiered yet.
        size_bytes = remote.size_bytes - remote.first_size_bytes + untiered_bytes
        records = max(0, end_offset - remote.first_end_offset)
        return Growth(remote.first_timestamp_ms, records, size_bytes)
    return local and Growth(local.since_ms, end_offset - local.start_offset, local.size_bytes)


def _total(values: Iterable[int | None]) -> int | None:
    known = [value for value in values if value is not None]
    return sum(known) if known else None
