"""Copies segment metadata between PostgreSQL and the metadata topic of an Apache Kafka cluster.

The metadata topic is `__remote_log_metadata`. An import copies from it to PostgreSQL, and an export
the other way. Both may be repeated. A `Move` is the writes that one segment needs.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from aquifer_core.errors import RemoteResourceNotFoundError

from aquifer_admin.metadata_topic import safety, service
from aquifer_admin.metadata_topic.highest import peaks_of_gone
from aquifer_admin.metadata_topic.moving import (
    Move,
    PartitionKey,
    ReplayedMetadata,
    fold,
    merged,
    partition_key,
    plan,
)
from aquifer_admin.metadata_topic.topic import MetadataTopic
from aquifer_admin.output.progress import Progress
from aquifer_admin.services.blocking import in_thread
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.peer import Storage


@dataclass(frozen=True, slots=True, kw_only=True)
class Imported:
    """The result of an import. `refused` has the reasons by segment id."""

    moves: Mapping[PartitionKey, Sequence[Move]]
    refused: Mapping[str, str]


@dataclass(frozen=True, slots=True, kw_only=True)
class Exported:
    """The result of an export.

    Attributes:
        unsafe: Topics that could lose records in a switch to Kafka's manager, each with the reason.
        compared_local_logs: False if the connection settings did not allow that check.
    """

    moves: Mapping[PartitionKey, Sequence[Move]]
    unsafe: Sequence[tuple[str, str]]
    compared_local_logs: bool


async def broker_node_addresses(metadata: Metadata, kafka: MetadataTopic) -> list[str]:
    """Returns the brokers' addresses if `kafka` leads to this metadata service's broker nodes.

    Returns an empty list for Apache Kafka.
    """
    cluster_id, addresses = await in_thread(kafka.describe_cluster)
    snapshot = await metadata.snapshot()
    # Broker nodes that have recovered an Apache Kafka cluster have its id, so an address must match
    # too.
    endpoints = (endpoint for node in snapshot.brokers for endpoint in node.endpoints)
    known = {f"{endpoint.host}:{endpoint.port}" for endpoint in endpoints}
    is_broker_nodes = cluster_id == snapshot.cluster_id and not known.isdisjoint(addresses)
    return addresses if is_broker_nodes else []


async def import_segments(
    metadata: Metadata,
    kafka: MetadataTopic,
    topic: str | None,
    progress: Progress,
    *,
    write: bool,
    storage: Storage | None = None,
) -> Imported:
    """Copies the segment metadata of one topic, or of all, from the metadata topic to PostgreSQL.

    A segment that Kafka would delete as soon as it knew of it is refused. Without `write`, the
    moves are only planned. `storage` is used to tell which segments another plugin wrote.
    """
    partitions = await in_thread(kafka.user_partitions)
    # The log starts are read before the metadata topic, so that a segment that expires meanwhile
    # is not refused.
    log_starts = await in_thread(
        kafka.log_starts,
        [partition for partition in partitions if topic in (None, partition.topic)],
    )
    replayed = await _read(kafka, topic, progress)
    in_kafka = replayed.segments
    in_database = await service.known_segments(metadata, set(map(partition_key, in_kafka.values())))
    # The listing omits segments that PostgreSQL has deleted. They are looked up and added, so that
    # the import does not bring them back.
    unknown = [segment for key, segment in in_kafka.items() if key not in in_database]
    in_database |= await service.deleted_segments(metadata, unknown)
    new_segments = {key: segment for key, segment in in_kafka.items() if key not in in_database}
    unsafe = safety.unsafe_to_import(new_segments, log_starts)
    existing = {(partition.topic_id, partition.partition) for partition in partitions}
    # A peak is the highest copied offset of a leader epoch. It must be imported even if its
    # segment is deleted. A segment's key is its topic id, partition and segment id.
    deleted_peaks = [
        peak for peak in peaks_of_gone(in_kafka, replayed.finished) if peak.key[:2] in existing
    ]
    peaks_to_record = await service.higher_peaks(metadata, deleted_peaks)
    safe_segments = {key: segment for key, segment in in_kafka.items() if key not in unsafe}
    planned = plan(safe_segments, in_database, peaks_to_record)
    refused = await service.write_moves(metadata, planned, progress, storage) if write else {}
    unsafe_by_id = {segment_id: reason for (_, _, segment_id), reason in unsafe.items()}
    return Imported(moves=planned, refused=refused | unsafe_by_id)


async def export_segments(
    metadata: Metadata,
    kafka: MetadataTopic,
    topic: str | None,
    progress: Progress,
    *,
    replication_factor: int,
    write: bool,
) -> Exported:
    """Copies the segment metadata of one topic, or of all, from PostgreSQL to the metadata topic.

    It creates the metadata topic if needed. Without `write`, the moves are only planned. The result
    also names the topics that could lose records if Kafka switched to its own metadata manager.
    """
    if write:
        await in_thread(kafka.create, replication_factor)
    existing = await in_thread(kafka.user_partitions, topic)
    # `is_copying` says for each tiered topic whether Kafka still copies segments to the bucket. It
    # is read before the segments, so that a topic whose copying is off has no later segments.
    is_copying = await in_thread(kafka.tiered_topics, {partition.topic for partition in existing})
    in_database = await service.known_segments(metadata, existing)
    try:
        in_kafka = (await _read(kafka, topic, progress)).segments
    except RemoteResourceNotFoundError:  # The metadata topic does not exist yet.
        in_kafka = {}
    only_in_kafka = [segment for key, segment in in_kafka.items() if key not in in_database]
    in_database |= await service.deleted_segments(metadata, only_in_kafka)
    planned = plan(in_database, in_kafka)
    if write:
        records = [
            record for moves in planned.values() for move in moves for record in move.records()
        ]
        await in_thread(kafka.write, records, progress("writing records", len(records)))
    # A topic that is still copying is always unsafe. Any other tiered topic is unsafe if the
    # segments leave a gap between its log start and the start of its local log.
    not_copying = [partition for partition in existing if is_copying.get(partition.topic) is False]
    local_starts = await safety.read_local_starts(kafka.properties, not_copying, kafka.timeout_s)
    log_starts = await in_thread(kafka.log_starts, not_copying)
    gaps = safety.unsafe_to_switch(merged(in_database, in_kafka), log_starts, local_starts or {})
    unsafe = [(name, safety.COPYING_IS_ON) for name, is_on in is_copying.items() if is_on]
    unsafe += [(where.topic, text) for where, text in gaps.items()]
    return Exported(moves=planned, unsafe=unsafe, compared_local_logs=local_starts is not None)


async def _read(kafka: MetadataTopic, topic: str | None, progress: Progress) -> ReplayedMetadata:
    """Replays the metadata topic, and returns the segments of `topic`, or of all topics for None."""
    read = fold(await in_thread(kafka.read, progress("reading the topic", None)))
    segments = {
        key: segment
        for key, segment in read.segments.items()
        if topic in (None, segment.segment_id.topic_id_partition.topic)
    }
    return ReplayedMetadata(segments=segments, finished=read.finished & segments.keys())
