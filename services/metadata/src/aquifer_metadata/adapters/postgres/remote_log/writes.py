"""Writes segment metadata, serialized per partition by a row lock.

Most writes first try a *fast path*: one statement that concurrent callers share, and that handles
only the simple case. Otherwise a transaction decides. A partition is *forgotten* once its deletion
has finished. `tip` is a `TopicIdPartition`, and a `leader_epoch` is the writer's, which fences
older leaders.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.capabilities.log_start import moves_log_start
from aquifer_core.concurrency.keyed_locks import KeyedLocks
from aquifer_core.errors import ErrorReason, InvalidStateTransitionError
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log import segment_lifecycle as lifecycle
from aquifer_core.segment import (
    RemoteLogSegmentMetadata,
    RemoteLogSegmentMetadataUpdate,
    RemotePartitionDeleteMetadata,
)
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal, partition_signal
from aquifer_metadata.adapters.postgres.engine.database import Database, Work
from aquifer_metadata.adapters.postgres.remote_log import bulk_deletion, fast_writes, write_steps
from aquifer_metadata.adapters.postgres.remote_log import write_statements as statements
from aquifer_metadata.adapters.postgres.remote_log.rows import (
    PartitionKey,
    PlacedSegmentRow,
    partition_key,
    segment_from_row,
    segment_uuid,
    segment_values,
)

_State = RemoteLogSegmentState
_FORGOTTEN = RemotePartitionDeleteState.DELETE_PARTITION_FINISHED

OnLogStart = Callable[[AsyncConnection, TopicIdPartition, int | None], Awaitable[None]]
"""Is called in the transaction that moves a recorded log start, with its previous value."""


class RemoteLogWrites:
    """Writes remote segment metadata."""

    def __init__(
        self,
        database: Database,
        signal: ChangeSignal,
        clock: Clock,
        trace_id: Callable[[], str],
        on_log_start: OnLogStart | None = None,
    ) -> None:
        self._database = database
        self._signal = signal
        self._clock = clock
        self._trace_id = trace_id
        self._on_log_start = on_log_start
        # The fast paths record copies, deletions of segments, and deletions of partitions.
        self._fast_copies = fast_writes.FastPath(database)
        self._fast_steps = fast_writes.FastPath(database, bulk_deletion.STEP)
        self._fast_moves = fast_writes.FastPath(database, bulk_deletion.MOVE_PARTITION)
        # Each partition's lock admits one write at a time to the fast paths.
        self._turns: KeyedLocks[PartitionKey] = KeyedLocks()

    async def add(self, metadata: RemoteLogSegmentMetadata, leader_epoch: int | None) -> None:
        """Records the start of a segment's copy. A retry changes nothing, and any other reuse of its id fails."""
        tip = metadata.topic_id_partition
        lifecycle.check_new_segment(metadata)
        # The fast path does not store a segment's `rewrite`, so a rewrite needs the transaction.
        if not metadata.rewrite and await self._try_fast_path(
            self._fast_copies, fast_writes.add_values(metadata), tip, leader_epoch
        ):
            return
        values = segment_values(metadata) | self._origin(leader_epoch) | {"reason": "copy started"}

        async def work(connection: AsyncConnection) -> bool:
            partition = await write_steps.take_partition(connection, tip, leader_epoch)
            lifecycle.check_partition_accepts_segments(tip, _delete_state(partition))
            added = await connection.scalar(statements.ADD, values | {"version": partition.version})
            if not added:  # The id is known. This raises unless the request is a retry.
                await _check_known(connection, metadata)
            return bool(added)

        await self._write(tip, work)

    async def update(
        self, update: RemoteLogSegmentMetadataUpdate, leader_epoch: int | None
    ) -> None:
        """Moves a segment to the update's state, if that transition is valid.

        Finishing a rewritten segment also starts the deletion of the segments that it replaces.
        """
        segment_id = update.segment_id
        tip = segment_id.topic_id_partition
        lifecycle.check_update_target(update)
        if fast_writes.is_plain_finish(update) and await self._try_fast_path(
            self._fast_copies, fast_writes.finish_values(update), tip, leader_epoch
        ):
            return
        origin = self._origin(leader_epoch) | {"reason": update.reason}

        async def work(connection: AsyncConnection) -> bool:
            partition = await write_steps.take_partition(connection, tip, leader_epoch)
            forgotten = _delete_state(partition) is _FORGOTTEN
            before = None if forgotten else await write_steps.find_segment(connection, segment_id)
            if before is None:
                # The segment is unknown or deleted. The check below raises, unless the update only
                # repeats the finish of the segment's deletion.
                last_state = await _last_state(connection, segment_id, tip)
                # A forgotten partition's segments count as deleted, even before they are purged.
                is_deleted_with_partition = forgotten and last_state is not None
                lifecycle.check_update_of_unknown(
                    update,
                    _State.DELETE_SEGMENT_FINISHED if is_deleted_with_partition else last_state,
                )
                return False
            lifecycle.check_update(update, before.state)
            # If the partition is not being deleted, an update with the reason that it is must be a
            # delayed request from an earlier deletion.
            if _delete_state(partition) is None:
                lifecycle.refuse_late_deletion(update, before.state)
            after = before.with_update(update)
            if after == before:
                return False
            values = (
                segment_values(after)
                | origin
                | {"from_state": int(before.state), "version": partition.version}
            )
            await write_steps.apply_update(connection, before.state, after.state, values)
            # This does nothing unless the update has finished the copy of a rewrite.
            if before.state is _State.COPY_SEGMENT_STARTED:
                await write_steps.retire_replaced(connection, after, origin, keep_ms=0)
            return True

        await self._write(tip, work)

    async def record_deletions(
        self, tip: TopicIdPartition, ids: Sequence[KafkaUuid], step: DeletionStep
    ) -> bool:
        """Records the start or the finish of the deletion of many segments, all or none.

        Returns False, and changes no segment, if the update of any one would be refused.
        """
        values = bulk_deletion.step_values(tip, ids, step)
        if values and await self._try_fast_path(self._fast_steps, values, tip, step.leader_epoch):
            return True
        origin = self._origin(step.leader_epoch)
        return await self._write(
            tip, lambda connection: bulk_deletion.record_step(connection, tip, ids, step, origin)
        )

    async def try_move_deletion(self, metadata: RemotePartitionDeleteMetadata) -> bool:
        """Tries to record the next state of a partition's deletion on the fast path, and returns whether it did.

        The fast path neither marks a partition, nor finishes the deletion of a partition that still
        has segments or a task pause. After False, nothing has changed, and the caller must use
        `move_deletion`.
        """
        values = bulk_deletion.move_values(metadata)
        return values is not None and await self._try_fast_path(
            self._fast_moves, values, metadata.topic_id_partition, None
        )

    async def move_deletion(self, metadata: RemotePartitionDeleteMetadata) -> None:
        """Records the next state of a partition's deletion in a transaction. A repetition changes nothing."""
        tip = metadata.topic_id_partition
        values = partition_key(tip).values | {
            "delete_state": int(metadata.state),
            "broker_id": metadata.broker_id,
            "event_timestamp_ms": metadata.event_timestamp_ms,
            **self._origin(None),
        }

        async def work(connection: AsyncConnection) -> bool:
            partition = await write_steps.take_partition(connection, tip, None)
            before = await _deletion_before(connection, partition, values)
            lifecycle.check_partition_delete_transition(tip, before, metadata.state)
            if before is metadata.state:
                return False
            if before is None:  # This is the first step of a deletion, which marks the partition.
                await _check_may_be_marked(connection, metadata, values)
            await connection.execute(
                statements.MOVE_DELETION, values | {"version": partition.version}
            )
            return True

        await self._write(tip, work)

    async def raise_log_start(
        self, tip: TopicIdPartition, offset: int, leader_epoch: int, *, replaces: int | None = None
    ) -> None:
        """Raises the recorded log start offset to `offset`.

        The log start may also fall to `offset`, but only if its recorded value is `replaces`.
        """
        values = partition_key(tip).values | {
            "offset": offset,
            "leader_epoch": leader_epoch,
            **self._origin(leader_epoch),
        }

        async def work(connection: AsyncConnection) -> bool:
            partition = await write_steps.take_partition(connection, tip, leader_epoch)
            current = partition.earliest_log_offset
            forgotten = _delete_state(partition) is _FORGOTTEN
            if forgotten or not moves_log_start(current, offset, replaces):
                return False
            await connection.execute(
                statements.MOVE_EARLIEST, values | {"version": partition.version}
            )
            if self._on_log_start is not None:
                await self._on_log_start(connection, tip, current)
            return True

        await self._write(tip, work)

    async def fence_older_leaders(self, leaders: Mapping[TopicIdPartition, int]) -> None:
        """Fences older leaders, locking rows in a fixed order to avoid deadlocks."""
        rows = [
            {**partition_key(tip).values, "topic": tip.topic, "leader_epoch": leaders[tip]}
            for tip in sorted(leaders)
        ]
        if rows:
            await self._database.write(
                lambda connection: connection.execute(statements.SEE_LEADERS, rows)
            )

    async def _try_fast_path(
        self,
        path: fast_writes.FastPath,
        values: dict[str, Any],
        tip: TopicIdPartition,
        leader_epoch: int | None,
    ) -> bool:
        """Tries a write on a fast path, and returns whether it was applied. After False, nothing has changed."""
        values |= fast_writes.origin_values(leader_epoch, self._trace_id(), self._clock.now_ms())
        # A statement takes only one write per partition, and concurrent writes to a partition would
        # make each other's fast path fail. So they take turns.
        async with self._turns.hold(partition_key(tip)):
            done = await path.has_effect(values)
        if done:
            self._signal.changed(partition_signal(tip))
        return done

    async def _write(self, tip: TopicIdPartition, work: Work[bool]) -> bool:
        """Runs `work` in a transaction, wakes the partition's watchers if it returns True, and returns its result.

        Even `work` that returns False has raised the partition's version and fenced older leaders.
        """
        if is_changed := await self._database.write(work):
            self._signal.changed(partition_signal(tip))
        return is_changed

    def _origin(self, leader_epoch: int | None) -> dict[str, Any]:
        return {
            "writer_leader_epoch": leader_epoch,
            "trace_id": self._trace_id(),
            "now_ms": self._clock.now_ms(),
        }


async def _deletion_before(
    connection: AsyncConnection, partition: statements.LockedPartition, values: Mapping[str, Any]
) -> RemotePartitionDeleteState | None:
    """Returns the state of a partition's deletion, or None if it has never been deleted.

    A partition whose tiering was enabled again after a deletion still counts as finished here, so
    that late calls for that deletion see it as finished.
    """
    state = _delete_state(partition)
    if state is None and await connection.scalar(statements.DELETED_BEFORE, values):
        return _FORGOTTEN
    return state


async def _check_may_be_marked(
    connection: AsyncConnection, metadata: RemotePartitionDeleteMetadata, values: Mapping[str, Any]
) -> None:
    """Refuses to mark a partition for deletion while its topic exists.

    When a topic is deleted or its tiering is disabled, the metadata service marks the partitions
    itself. A request to mark a partition of an existing topic must therefore be a broker's late
    report of a deletion that has since been undone.
    """
    if await connection.scalar(statements.TOPIC_EXISTS, values):
        raise InvalidStateTransitionError(
            f"{metadata.topic_id_partition} exists; delete the topic or disable its tiering instead",
            reason=ErrorReason.INVALID_PARTITION_TRANSITION,
            metadata={"from": "", "to": metadata.state.name},
        )


async def _check_known(connection: AsyncConnection, added: RemoteLogSegmentMetadata) -> None:
    """Checks a segment that could not be added because its id is known.

    Returns if the request is a retry, and raises for any other reuse of the id.
    """
    values = {"segment_id": segment_uuid(added.segment_id)}
    row = await statements.FIND.one_or_none(connection, values)
    if row is not None:
        tip = added.topic_id_partition
        # The stored segment may belong to another partition, which makes the comparison fail.
        stored_tip = write_steps.tip_of(row, tip) or _foreign(row)
        lifecycle.check_same_segment(segment_from_row(stored_tip, row.segment), added)
        return
    # The segment has been deleted, and only the history knows its id. A deleted segment cannot be
    # started again, so the check raises.
    [last] = await statements.LAST_EVENT.rows(connection, values)
    lifecycle.check_transition(added.segment_id, RemoteLogSegmentState(last.to_state), added.state)


async def _last_state(
    connection: AsyncConnection, segment_id: RemoteLogSegmentId, tip: TopicIdPartition
) -> RemoteLogSegmentState | None:
    """Returns a segment's last state in the history, or None if the partition `tip` has no such segment there."""
    values = {"segment_id": segment_uuid(segment_id)}
    row = await statements.LAST_EVENT.one_or_none(connection, values)
    if row is None or write_steps.tip_of(row, tip) is None:
        return None
    return RemoteLogSegmentState(row.to_state)


def _foreign(row: PlacedSegmentRow) -> TopicIdPartition:
    return TopicIdPartition(KafkaUuid(row.topic_id.bytes), "", row.partition)


def _delete_state(row: statements.LockedPartition) -> RemotePartitionDeleteState | None:
    state = row.delete_state
    return None if state is None else RemotePartitionDeleteState(state)
