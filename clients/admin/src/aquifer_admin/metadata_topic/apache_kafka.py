"""Copies segment metadata between PostgreSQL and the metadata topic of an Apache Kafka cluster.

Both directions may be repeated.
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
    """The addresses of the brokers if they are this metadata service's broker nodes; none for Apache Kafka."""
    cluster_id, addresses = await in_thread(kafka.describe_cluster)
    snapshot = await metadata.snapshot()
    # The id alone is not enough: broker nodes can recover the cluster of an Apache Kafka.
    endpoints = (endpoint for node in snapshot.brokers for endpoint in node.endpoints)
    known = {f"{endpoint.host}:{endpoint.port}" for endpoint in endpoints}
    return [] if cluster_id != snapshot.cluster_id or known.isdisjoint(addresses) else addresses


async def import_segments(
    metadata: Metadata,
    kafka: MetadataTopic,
    topic: str | None,
    progress: Progress,
    *,
    write: bool,
    storage: Storage | None = None,
) -> Imported:
    """Brings PostgreSQL up to date for all topics or one, except for segments that Kafka would then delete."""
    partitions = await in_thread(kafka.user_partitions)
    # Before the topic is read, so that a segment that expires meanwhile is not refused.
    log_starts = await in_thread(
        kafka.log_starts,
        [partition for partition in partitions if topic in (None, partition.topic)],
    )
    read = await _read(kafka, topic, progress)
    wanted = read.segments
    present = await service.known_segments(metadata, set(map(partition_key, wanted.values())))
    unknown = [segment for key, segment in wanted.items() if key not in present]
    present |= await service.deleted_segments(metadata, unknown)
    unsafe = safety.unsafe_to_import(
        {key: segment for key, segment in wanted.items() if key not in present}, log_starts
    )
    existing = {(partition.topic_id, partition.partition) for partition in partitions}
    gone = [peak for peak in peaks_of_gone(wanted, read.finished) if peak.key[:2] in existing]
    peaks = await service.higher_peaks(metadata, gone)
    planned = plan({key: wanted[key] for key in wanted if key not in unsafe}, present, peaks)
    refused = await service.write_moves(metadata, planned, progress, storage) if write else {}
    return Imported(moves=planned, refused=refused | {key[2]: text for key, text in unsafe.items()})


async def export_segments(
    metadata: Metadata,
    kafka: MetadataTopic,
    topic: str | None,
    progress: Progress,
    *,
    replication_factor: int,
    write: bool,
) -> Exported:
    """Creates the metadata topic if needed, brings it up to date for all topics or one, and checks
    whether Kafka can rely on it.
    """
    if write:
        await in_thread(kafka.create, replication_factor)
    existing = await in_thread(kafka.user_partitions, topic)
    # Before the segments are read, so that these are final for a topic whose copying is off.
    is_copying = await in_thread(kafka.tiered_topics, {partition.topic for partition in existing})
    wanted = await service.known_segments(metadata, existing)
    try:
        present = (await _read(kafka, topic, progress)).segments
    except RemoteResourceNotFoundError:
        present = {}
    gone = [segment for key, segment in present.items() if key not in wanted]
    wanted |= await service.deleted_segments(metadata, gone)
    planned = plan(wanted, present)
    if write:
        records = [
            record for moves in planned.values() for move in moves for record in move.records()
        ]
        await in_thread(kafka.write, records, progress("writing records", len(records)))
    paused = [partition for partition in existing if is_copying.get(partition.topic) is False]
    local_starts = await safety.read_local_starts(kafka.properties, paused, kafka.timeout_s)
    log_starts = await in_thread(kafka.log_starts, paused)
    gaps = safety.unsafe_to_switch(merged(wanted, present), log_starts, local_starts or {})
    unsafe = [(name, safety.COPYING_IS_ON) for name, is_on in is_copying.items() if is_on]
    unsafe += [(where.topic, text) for where, text in gaps.items()]
    return Exported(moves=planned, unsafe=unsafe, compared_local_logs=local_starts is not None)


async def _read(kafka: MetadataTopic, topic: str | None, progress: Progress) -> ReplayedMetadata:
    read = fold(await in_thread(kafka.read, progress("reading the topic", None)))
    segments = {
        key: segment
        for key, segment in read.segments.items()
        if topic in (None, segment.segment_id.topic_id_partition.topic)
    }
    return ReplayedMetadata(segments=segments, finished=read.finished & segments.keys())
