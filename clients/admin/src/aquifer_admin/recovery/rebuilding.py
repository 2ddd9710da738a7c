"""Rebuilds the metadata of remote segments from what the store holds."""

import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from dataclasses import dataclass, field

from aquifer.common.v1 import segment_pb2
from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.errors import (
    CorruptDataError,
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
)
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.remote_log.replacement import REPLACED_BROKER_ID
from aquifer_rpc.convert import tip_to_pb

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.output.progress import Progress
from aquifer_admin.recovery.rebuild_plan import (
    DELETING,
    FINISHED,
    STARTED,
    Action,
    PartitionKey,
    PlannedSegment,
    PlannedSegments,
    by_partition,
    plan_partition,
)
from aquifer_admin.recovery.replica_logs import ReadLineages
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.services.storage import Storage

_REASON = "rebuilt from the object store"
# A listing reads the manifests sequentially.
_LISTING_S = 24 * 3600.0

AcceptedGaps = Mapping[tuple[str, int], Sequence[range]]
"""The offsets whose loss an operator has accepted, by topic id and partition."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Holdings:
    """Stored segments and unreadable manifests.

    Attributes:
        owners: By topic id, the owners that its segments name.
    """

    segments: Sequence[segment_pb2.StoredSegment]
    damage: str | None
    owners: Mapping[str, AbstractSet[SegmentOwner]] = field(default_factory=dict)


async def read_holdings(storage: Storage, topic: str | None, progress: Progress) -> Holdings:
    """Every segment of the store, or of one topic name; corrupt manifests do not hide the others."""
    advance = progress("reading manifests", None)
    segments: list[segment_pb2.StoredSegment] = []
    owners: defaultdict[str, set[SegmentOwner]] = defaultdict(set)
    damage = None
    listing = storage.list_stored_segments.within(_LISTING_S)
    try:
        async with listing.open(prefix=f"{topic}-" if topic else "") as listed:
            async for answer in listed:
                where = answer.segment.metadata.segment_id.topic_id_partition
                if topic in (None, where.topic):
                    segments.append(answer.segment)
                    if answer.cluster_id:
                        owners[where.topic_id].add(
                            SegmentOwner(cluster_id=answer.cluster_id, external=answer.external)
                        )
                    advance(1)
    except CorruptDataError as error:
        damage = error.message
    return Holdings(segments=segments, damage=damage, owners=dict(owners))


async def plan_segments(
    peer: Metadata,
    segments: Sequence[segment_pb2.StoredSegment],
    *,
    offline: bool = False,
    replaces_topic: bool = False,
    accepted: AcceptedGaps | None = None,
    lineages: ReadLineages | None = None,
) -> PlannedSegments:
    """Plans an action for each stored segment, by partition.

    With `replaces_topic`, partitions whose metadata is still in the metadata topic count as empty. Only with `lineages` can a segment be late.
    """

    async def read_known(key: PartitionKey) -> list[segment_pb2.RemoteLogSegmentMetadata]:
        try:
            where = tip_to_pb(_partition(key))
            pages = await peer.list_remote_log_segments(topic_id_partition=where)
        except PreconditionError as error:
            # This reason means that the segments' metadata is in the metadata topic.
            if replaces_topic and error.reason is ErrorReason.INVALID_CONFIGURATION:
                return []
            raise
        return [segment for page in pages for segment in page.segments]

    stored = by_partition(segments)
    keys = sorted(stored)
    known = await in_parallel(map(read_known, keys))
    epochs = None
    if lineages is not None:
        unknown = [
            _partition(key)
            for key, rows in zip(keys, known, strict=True)
            if {segment.metadata.segment_id.id for segment in stored[key]}
            - {row.segment_id.id for row in rows}
        ]
        epochs = {} if offline or not unknown else await lineages(unknown)
    now_ms = time.time_ns() // 1_000_000
    return {
        key: plan_partition(
            stored[key],
            rows,
            now_ms,
            offline=offline,
            accepted=(accepted or {}).get(key[1:], ()),
            lineage=None if epochs is None else epochs.get(key[1:], ()),
        )
        for key, rows in zip(keys, known, strict=True)
    }


async def write_segments(
    peer: Metadata, planned: PlannedSegments, progress: Progress
) -> dict[str, str]:
    """Writes the missing segments and returns the rejections by segment id. Safe to repeat."""
    missing = {key: list(_missing(segments)) for key, segments in planned.items()}
    advance = progress("writing metadata", sum(map(len, missing.values())))
    refused: dict[str, str] = {}

    async def write_partition(segments: Sequence[PlannedSegment]) -> None:
        none_refused = True
        for segment in segments:
            try:
                if segment.action is not Action.RETIRE:
                    await _write(peer, segment, FINISHED)
                elif none_refused:
                    # The write is refused if metadata has deleted the segment already; a scrub then removes it.
                    with suppress(PreconditionError):
                        await _write(peer, segment, DELETING)
            except (PreconditionError, InvalidRequestError) as error:
                refused[segment.metadata.segment_id.id] = error.message
                none_refused = False
            advance(1)

    await in_parallel(write_partition(segments) for segments in missing.values())
    return refused


def _missing(segments: Sequence[PlannedSegment]) -> Iterator[PlannedSegment]:
    """Yields the segments to write. Retirements come last, so that their replacements are recorded first."""
    yield from (segment for segment in segments if segment.action in (Action.ADD, Action.FINISH))
    yield from (segment for segment in segments if segment.action is Action.RETIRE)


async def _write(
    peer: Metadata, segment: PlannedSegment, state: segment_pb2.RemoteLogSegmentState.ValueType
) -> None:
    """Adds a segment if necessary and sets its state. No leader epoch is sent, since a rebuild has no leader."""
    metadata = segment.metadata
    if not segment.is_known:
        started = segment_pb2.RemoteLogSegmentMetadata()
        started.CopyFrom(metadata)
        started.state = STARTED
        started.ClearField("custom_metadata")
        await peer.add_remote_log_segment_metadata(metadata=started)
    stored = segment.stored
    update = segment_pb2.RemoteLogSegmentMetadataUpdate(
        segment_id=metadata.segment_id,
        event_timestamp_ms=metadata.event_timestamp_ms,
        custom_metadata=stored.custom_metadata if stored.HasField("custom_metadata") else None,
        state=state,
        # Expiration looks for the successors of a replaced segment before it deletes it.
        broker_id=REPLACED_BROKER_ID if state == DELETING else metadata.broker_id,
        reason=_REASON,
    )
    await peer.update_remote_log_segment_metadata(update=update)


def _partition(key: PartitionKey) -> TopicIdPartition:
    topic, topic_id, number = key
    return TopicIdPartition(KafkaUuid.parse(topic_id), topic, number)
