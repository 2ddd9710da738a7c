"""Which offsets and bytes of each partition are in the bucket, in WAL files and on disks."""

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
    """What merging, compaction and the deletion of their inputs have yet to do; see the message `RemoteUsage`."""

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
        """The answer of `ClusterView.why_segments_unknown`."""
        return (
            self.cluster.why_segments_unknown(self.layout) if self.cluster and self.layout else None
        )

    @property
    def advice(self) -> str | None:
        """The result of `Retention.advice`, if the topic's settings are known."""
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
        """The work that merging and compaction have left; None unless the topic is diskless."""
        if self.kind not in (Kind.LEADER_BASED, Kind.COORDINATED):
            return None
        total = Pending(*map(sum, zip(*(part.pending for part in self.partitions), strict=True)))
        if self.retention.is_compacted:
            return total._replace(unmerged_segments=0)
        return total._replace(uncompacted_bytes=0)


@dataclass(frozen=True, slots=True, kw_only=True)
class Extents:
    """The answer of `read_extents`.

    Attributes:
        topics: by name and id.
        wal_limits: of the brokers that answered.
        notices: what is missing from the figures, and why; one sentence each.
        is_complete: every broker that has a share in the figures has answered.
        traffic: of the same brokers, by id, if all topics were read.
        storage_zones: of each working storage replica, empty for one without a zone; None if they were not asked.
        awaits_mirror: the database is known not to be protected, so each commit of a WAL file is mirrored at once.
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
    """Finds where the records are, for all topics or those with a name, of the broker nodes and of Apache Kafka.

    Makes a few calls to the metadata service and one to each broker node, whatever the number of partitions.
    A broker that does not answer becomes a notice.

    Args:
        clusters: a recent answer of `read_clusters`, to save reading it again.
        ask_brokers: False leaves disks and WAL files unknown.
        ask_storage: True also asks each storage replica for its zone.

    Raises:
        RemoteResourceNotFoundError: no topic has the name.
        AquiferError: the metadata service failed.
    """
    snapshot = clusters.nodes.snapshot if clusters else await session.metadata.snapshot()
    topics = [info for info in snapshot.topics if topic in (None, info.name)]
    holders = {replica for info in topics for part in info.partitions for replica in part.replicas}
    # Any live broker may cache a coordinated partition.
    asked = [broker for broker in snapshot.brokers if broker.alive or broker.broker_id in holders]
    asked = asked if topics and ask_brokers else []
    reports = asyncio.gather(*(read_broker_usage(session, broker, topic or "") for broker in asked))
    try:
        remote = await read_remote_usage(session, topic or "")
        defaults = await read_topic_defaults(session.metadata, snapshot)
        clusters = clusters or await read_clusters(session, topic, snapshot)
        brokers = await reports
    finally:
        reports.cancel()
        await asyncio.gather(reports, return_exceptions=True)
    extents = combine(clusters, topics, remote, brokers, defaults)
    if topic is not None and not extents.topics:
        topic_in(snapshot, topic)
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
    """Joins the answers for some topics of the broker nodes, and for all of Apache Kafka.

    Any other topic with segments counts as Kafka's.
    """
    segments: defaultdict[str, dict[int, RemoteUsage]] = defaultdict(dict)
    for row in remote:
        where = row.partition
        segments[where.topic_id][where.partition] = row
    logs: defaultdict[tuple[str, int], dict[int, LogUsage]] = defaultdict(dict)
    for broker in brokers:
        for key, log in broker.logs.items():
            logs[key][broker.broker_id] = log
    nodes, found = clusters.nodes, []
    knows_segments = not uses_metadata_topic(nodes.snapshot)
    for topic in topics:
        topic_id, retention = str(topic.topic_id), retention_of(topic.configs, defaults)
        tiered = segments.pop(topic_id, {}) if knows_segments else None
        usage = [logs.get((topic_id, info.partition), {}) for info in topic.partitions]
        found.append(_topic(nodes, topic, retention, tiered, usage))
    for view in clusters.of_kafka:
        for own in view.topics.values():
            if any(info.replicas for info in own.info.partitions):
                retention = own.settings or Retention({REMOTE_STORAGE_ENABLE: own.is_tiered})
                usage = list(map(view.log_usage, partitions_of(own.info)))
                tiered = None if view.why_segments_unknown(own.info) else segments[own.topic_id]
                found.append(_topic(view, own.info, retention, tiered, usage))
    described = {str(topic.topic_id) for topic in nodes.snapshot.topics}
    described |= {topic.topic_id for topic in found}
    found += [
        _only_segments(rows)
        for topic_id, rows in segments.items()
        if topic_id not in described and any(row.segments for row in rows.values())
    ]
    notices = [
        f"Broker {broker.broker_id} is not counted: {broker.problem}."
        for broker in brokers
        if broker.problem
    ] + clusters.notices
    return Extents(
        topics=sorted(found, key=lambda topic: (topic.name, topic.topic_id)),
        clusters=clusters,
        wal_limits=[broker.wal_limits for broker in brokers if broker.wal_limits is not None],
        traffic={broker.broker_id: broker.traffic for broker in brokers if broker.traffic},
        notices=notices if knows_segments or not topics else [*notices, METADATA_TOPIC_NOTICE],
        is_complete=not (clusters.apache.problem or any(broker.problem for broker in brokers)),
    )


def _topic(
    cluster: ClusterView,
    topic: TopicInfo,
    retention: Retention,
    remote: Mapping[int, RemoteUsage] | None,
    logs: Sequence[Mapping[int, LogUsage]],
) -> TopicExtents:
    """Joins a topic's sizes. `logs` has the usage of each partition by broker, and `remote` is None
    if the segments are unknown.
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
    log = logs.get(leader) or max(logs.values(), key=lambda log: log.log_end_offset, default=None)
    bucket = remote and Extent(remote.start_offset, remote.end_offset, remote.size_bytes)
    start, end, retained_bytes = bucket or _EMPTY
    disk, wal, untiered_bytes = None, None if has_wal else _EMPTY, 0
    if log is not None:
        untiered_bytes = _untiered_bytes(log, end)
        start, end = log.log_start_offset, log.log_end_offset
        disk_bytes = sum([log.disk_bytes for log in logs.values()])
        disk = Extent(log.local_log_start_offset, end, disk_bytes)
        used = log.wal
        wal = Extent(used.start_offset, used.end_offset, used.size_bytes) if has_wal else _EMPTY
        if remote is None:
            tiered_end = log.highest_remote_offset + 1
            bucket = Extent(start, tiered_end, None) if tiered_end > start else None
            records = max(1, end - log.growth.start_offset)
            retained_bytes = max(0, tiered_end - start) * log.growth.size_bytes // records
    return PartitionExtents(
        number,
        None if leader < 0 else leader,
        start,
        end,
        bucket,
        wal,
        disk,
        None if remote is None else remote.segments,
        (retained_bytes or 0) + untiered_bytes,
        untiered_bytes,
        _growth(remote, log, end, untiered_bytes),
        log,
        Pending._make(getattr(remote or _NO_SEGMENTS, name) for name in Pending._fields),
    )


def _untiered_bytes(log: LogUsage, tiered_end: int) -> int:
    """Estimates the bytes that are in no segment.

    A broker learns of copies late, above all after a restart, so those are taken off in proportion.
    """
    first = max(log.highest_remote_offset + 1, log.local_log_start_offset)
    if tiered_end <= first:
        return log.local_only_bytes
    end = log.log_end_offset
    return log.local_only_bytes * max(0, end - tiered_end) // max(1, end - first)


def _growth(
    remote: RemoteUsage | None, log: LogUsage | None, end_offset: int, untiered_bytes: int
) -> Growth | None:
    """Measures the growth since the first segment or the start of the local log, whichever reaches further back."""
    local = log.growth if log is not None and log.HasField("growth") else None
    if remote and remote.segments and (not local or remote.first_end_offset < local.start_offset):
        size_bytes = remote.size_bytes - remote.first_size_bytes + untiered_bytes
        records = max(0, end_offset - remote.first_end_offset)
        return Growth(remote.first_timestamp_ms, records, size_bytes)
    return local and Growth(local.since_ms, end_offset - local.start_offset, local.size_bytes)


def _total(values: Iterable[int | None]) -> int | None:
    known = [value for value in values if value is not None]
    return sum(known) if known else None
