"""Appends to a log on disk: validates batches, assigns offsets, writes, and updates the state.

A segment's data batches are of one *kind*: either inline records, or the placeholders of a
leader-based diskless topic. A placeholder's `Coordinates` say where its batch is in a WAL file. A
segment of placeholders has a *summary* in memory, a `DisklessSegment`, which describes the real
batches.
"""

from collections.abc import Iterable, Sequence

from aquifer_core.formats.batches.batch_layout import TIMESTAMP_TYPE_MASK
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.batches.control_records import EndTxnMarker, marker_of
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.placeholder import Coordinates, coordinates_of, is_placeholder

from aquifer_broker.log.append.plan import AppendPlan, plan_leader_append, plan_replica_append
from aquifer_broker.log.append.roll import roll_log
from aquifer_broker.log.append.validation import AnalyzedRecords, analyze_records
from aquifer_broker.log.diskless.admission import check_above_floor, find_commit
from aquifer_broker.log.diskless.segment import DisklessSegment
from aquifer_broker.log.resources import LogResources
from aquifer_broker.log.segments.segment import LogSegment
from aquifer_broker.log.state import LogState
from aquifer_broker.log.values import AppendedBatch, AppendInfo, AppendOrigin


def append_records(
    state: LogState,
    resources: LogResources,
    records: Buffer | RecordBatch,
    leader_epoch: int,
    origin: AppendOrigin,
) -> AppendInfo:
    """Appends batches in one write to the page cache, and returns their offsets.

    A retry of an earlier append writes nothing, and returns that append's offsets.
    `PartitionLog.append` lists the errors.
    """
    now_ms = resources.clock.now_ms()
    analyzed = analyze_records(records, origin, state.config, now_ms)
    if not analyzed.batches:
        return AppendInfo(
            first_offset=-1,
            last_offset=-1,
            log_append_time_ms=-1,
            log_start_offset=state.log_start_offset,
            size_bytes=0,
        )
    batches = analyzed.batches
    # Whether the data batches are placeholders; None if there are only control batches. The first
    # data batch decides, because the batches of one append come from one segment.
    is_diskless: bool | None = None
    # For each batch: its transaction marker, and its coordinates if it is a placeholder.
    markers: list[EndTxnMarker | None] = []
    coordinates: list[Coordinates | None] = []
    extra_bytes = 0  # By how much the real batches are larger than their placeholders.
    for batch in batches:
        marker = batch_coordinates = None
        if batch.is_control:
            marker = marker_of(batch)
        else:
            if is_diskless is None:
                is_diskless = is_placeholder(batch)
            if is_diskless:
                batch_coordinates = coordinates_of(batch)
                extra_bytes += batch_coordinates.size_bytes - batch.size_bytes
        markers.append(marker)
        coordinates.append(batch_coordinates)

    # Only a leader checks producers and detects retries. A follower copies what it gets.
    is_leader = origin is not AppendOrigin.REPLICATION
    earlier_append = _admit(state, batches, markers, coordinates[0], origin) if is_leader else None
    if earlier_append:
        return earlier_append
    plan = _plan(state, analyzed, leader_epoch, origin, now_ms)
    first_offset, last_offset = plan.batches[0].base_offset, plan.batches[-1].last_offset
    if not is_leader and not is_diskless and _has_holes(state, batches):
        state.note_compacted()  # The leader has compacted these batches.

    segment = _segment_for(state, resources, plan, plan.size_bytes + extra_bytes, now_ms)
    # A segment must not mix placeholders with inline records.
    if is_diskless is not None and is_diskless != (segment in state.segments.diskless):
        segment = _change_kind(state, resources, first_offset, now_ms)
    segment.append(plan.pieces, plan.batches, plan.size_bytes)
    _update_state(
        state, segment, plan, zip(batches, plan.batches, markers, coordinates, strict=True)
    )
    state.log_end_offset = last_offset + 1
    if is_leader:
        # A leader keeps its latest appends in memory, for followers and consumers that keep up.
        offsets = range(first_offset, last_offset + 1)
        resources.recent.add(state.recent, offsets, plan.pieces, plan.size_bytes)
    resources.on_grown(plan.size_bytes)
    return AppendInfo(
        first_offset, last_offset, plan.log_append_time_ms, state.log_start_offset, plan.size_bytes
    )


def _has_holes(state: LogState, batches: Sequence[RecordBatch]) -> bool:
    """Whether a leader's batches lack records at some offsets that they add to the log."""
    offsets = batches[-1].last_offset + 1 - state.log_end_offset
    return sum(batch.record_count for batch in batches) < offsets


def _admit(
    state: LogState,
    batches: Sequence[RecordBatch],
    markers: Sequence[EndTxnMarker | None],
    coordinates: Coordinates | None,
    origin: AppendOrigin,
) -> AppendInfo | None:
    """Decides whether a leader may write an append, and raises if it must not.

    Returns None if the append may be written. If it repeats an earlier append, it returns the
    result of that earlier append. A repeat is recognised by a placeholder's coordinates, or by the
    producer's sequence numbers. A new placeholder's WAL file must be above the floor.

    Args:
        coordinates: Where the first batch is in a WAL file, or None if it is not a placeholder. It is
            checked only in a client's append.
    """
    if origin is not AppendOrigin.CLIENT:
        coordinates = None
    if coordinates is not None and (earlier_append := find_commit(state, coordinates)) is not None:
        return earlier_append
    for batch, marker in zip(batches, markers, strict=True):
        if (duplicate := state.producers.check(batch, origin, marker)) is not None:
            return AppendInfo(
                first_offset=duplicate.first_offset,
                last_offset=duplicate.last_offset,
                log_append_time_ms=duplicate.timestamp_ms,
                log_start_offset=state.log_start_offset,
                size_bytes=0,
                duplicate=True,
            )
    if coordinates is not None:
        check_above_floor(state, coordinates)
    return None


def _plan(
    state: LogState, analyzed: AnalyzedRecords, leader_epoch: int, origin: AppendOrigin, now_ms: int
) -> AppendPlan:
    """Plans an append. A follower keeps the offsets of the batches, and a leader assigns them."""
    if origin is AppendOrigin.REPLICATION:
        return plan_replica_append(
            analyzed, next_offset=state.log_end_offset, leader_epochs=state.leader_epochs
        )
    return plan_leader_append(
        analyzed,
        next_offset=state.log_end_offset,
        leader_epoch=leader_epoch,
        leader_epochs=state.leader_epochs,
        timestamp_type=state.config.message_timestamp_type,
        now_ms=now_ms,
    )


def _segment_for(
    state: LogState, resources: LogResources, plan: AppendPlan, added_bytes: int, now_ms: int
) -> LogSegment:
    """Returns the segment to append to: the active one, or a new one if the log must roll.

    A segment of placeholders rolls by the size of the real batches, which are `extra_bytes` larger
    than its file. It also rolls if its summary is incomplete, which means that the file is damaged.
    """
    active = state.segments.active
    summary = state.segments.diskless.get(active)
    is_corrupt = summary is not None and not summary.is_complete
    if is_corrupt or active.must_roll(
        state.config,
        added_bytes=added_bytes if summary is None else added_bytes + summary.extra_bytes,
        max_timestamp_ms=plan.max_timestamp_ms,
        last_offset=plan.batches[-1].last_offset,
        now_ms=now_ms,
    ):
        return roll_log(state, resources, plan.batches[0].base_offset)
    return active


def _change_kind(state: LogState, resources: LogResources, offset: int, now_ms: int) -> LogSegment:
    """Returns a segment for an append whose data batches are not of the active segment's kind.

    A new segment, if one is needed, begins at `offset`.
    """
    segments = state.segments
    if segments.active in segments.diskless:
        # Inline records follow placeholders.
        return roll_log(state, resources, offset)
    # Placeholders are to be appended. The active segment can take them if it is empty or has only
    # control batches, which fit either kind.
    summary = DisklessSegment.scan(segments.active, now_ms)
    if not summary.is_complete:  # The scan has met inline records.
        summary = DisklessSegment(roll_log(state, resources, offset), now_ms)
    segments.diskless[summary.segment] = summary
    return summary.segment


def _update_state(
    state: LogState,
    segment: LogSegment,
    plan: AppendPlan,
    written: Iterable[tuple[RecordBatch, AppendedBatch, EndTxnMarker | None, Coordinates | None]],
) -> None:
    """Updates the log's size, leader epochs, summary, producers and aborts after a write.

    `written` has, for each batch: the batch as received, its final offsets, its transaction marker
    if it is one, and its coordinates if it is a placeholder.
    """
    state.segments.size_bytes += plan.size_bytes
    for entry in plan.epochs:
        if state.leader_epochs.assign(entry.epoch, entry.start_offset):
            state.epochs_saved = False
    summary = state.segments.diskless.get(segment)
    for batch, appended, marker, batch_coordinates in written:
        if summary is not None:
            _summarize(summary, plan, batch, appended, batch_coordinates)
        completed_transaction = state.producers.apply(batch, appended, marker)
        if completed_transaction is not None and completed_transaction.is_aborted:
            segment.transaction_index.append(
                state.producers.aborted_transaction(completed_transaction)
            )


def _summarize(
    summary: DisklessSegment,
    plan: AppendPlan,
    batch: RecordBatch,
    appended: AppendedBatch,
    coordinates: Coordinates | None,
) -> None:
    """Adds a written placeholder, or a marker if `coordinates` is None, to the segment's summary.

    `batch` is the batch as it was received, without the offsets, leader epoch and append time that
    a leader sets. For a placeholder, those come from `appended` and `plan`.
    """
    if coordinates is None:
        # The summary keeps a marker's final bytes, so they are read back from the file. The marker
        # begins at the end of what the summary covers so far.
        position = summary.logical_bytes - summary.extra_bytes
        written = summary.segment.log_file.read_now(position, appended.size_bytes)
        summary.add_marker(RecordBatch(written))
        return
    epoch = batch.partition_leader_epoch if plan.leader_epoch is None else plan.leader_epoch
    has_append_time = plan.log_append_time_ms >= 0 or bool(batch.attributes & TIMESTAMP_TYPE_MASK)
    summary.add_placeholder(appended, coordinates, epoch, is_stamped=has_append_time)
