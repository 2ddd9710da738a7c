"""Segment metadata writes, serialized per partition by a row lock."""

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
        self._fast_copies = fast_writes.FastPath(database)
        self._fast_steps = fast_writes.FastPath(database, bulk_deletion.STEP)
        self._fast_moves = fast_writes.FastPath(database, bulk_deletion.MOVE_PARTITION)
        self._turns: KeyedLocks[PartitionKey] = KeyedLocks()

    async def add(self, metadata: RemoteLogSegmentMetadata, leader_epoch: int | None) -> None:
        tip = metadata.topic_id_partition
        lifecycle.check_new_segment(metadata)
        if not metadata.rewrite and await self._try_fast_path(
            self._fast_copies, fast_writes.add_values(metadata), tip, leader_epoch
        ):
            return
        values = segment_values(metadata) | self._origin(leader_epoch) | {"reason": "copy started"}

        async def work(connection: AsyncConnection) -> bool:
            partition = await write_steps.take_partition(connection, tip, leader_epoch)
            lifecycle.check_partition_accepts_segments(tip, _delete_state(partition))
            added = await connection.scalar(statements.ADD, values | {"version": partition.version})
            if not added:
                await _check_known(connection, metadata)
            return bool(added)

        await self._write(tip, work)

    async def update(
        self, update: RemoteLogSegmentMetadataUpdate, leader_epoch: int | None
    ) -> None:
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
                last = await _last_state(connection, segment_id, tip)
                # Its row may not be purged yet.
                gone = forgotten and last is not None
                lifecycle.check_update_of_unknown(
                    update, _State.DELETE_SEGMENT_FINISHED if gone else last
                )
                return False
            lifecycle.check_update(update, before.state)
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
            if before.state is _State.COPY_SEGMENT_STARTED:
                await write_steps.retire_replaced(connection, after, origin, keep_ms=0)
            return True

        await self._write(tip, work)

    async def record_deletions(
        self, tip: TopicIdPartition, ids: Sequence[KafkaUuid], step: DeletionStep
    ) -> bool:
        """Takes a step for many segments in one transaction; see `RemoteLogMetadataManager.record_deletions`."""
        values = bulk_deletion.step_values(tip, ids, step)
        if values and await self._try_fast_path(self._fast_steps, values, tip, step.leader_epoch):
            return True
        origin = self._origin(step.leader_epoch)
        return await self._write(
            tip, lambda connection: bulk_deletion.record_step(connection, tip, ids, step, origin)
        )

    async def try_move_deletion(self, metadata: RemotePartitionDeleteMetadata) -> bool:
        """Records a step of a partition's deletion if that is simple and leaves nothing to purge.

        After False, nothing has changed.
        """
        values = bulk_deletion.move_values(metadata)
        return values is not None and await self._try_fast_path(
            self._fast_moves, values, metadata.topic_id_partition, None
        )

    async def move_deletion(self, metadata: RemotePartitionDeleteMetadata) -> None:
        """Records a step of a partition's deletion."""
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
            if before is None:
                await _check_may_be_marked(connection, metadata, values)
            await connection.execute(
                statements.MOVE_DELETION, values | {"version": partition.version}
            )
            return True

        await self._write(tip, work)

    async def raise_log_start(
        self, tip: TopicIdPartition, offset: int, leader_epoch: int, *, replaces: int | None = None
    ) -> None:
        """Raises the recorded log start offset. It may also fall, but only from the value in `replaces`."""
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
        """Tries the single-statement path; False if it did not apply and changed nothing."""
        values |= fast_writes.origin_values(leader_epoch, self._trace_id(), self._clock.now_ms())
        # A statement takes one write per partition, and concurrent ones would make each other's fast path fail.
        async with self._turns.hold(partition_key(tip)):
            done = await path.has_effect(values)
        if done:
            self._signal.changed(partition_signal(tip))
        return done

    async def _write(self, tip: TopicIdPartition, work: Work[bool]) -> bool:
        """Runs a transaction, and signals watchers if it reports a change.

        Without one it still takes a version and fences older leaders.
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
    """Returns the state of a partition's deletion.

    Late calls still see one that finished before tiering was re-enabled.
    """
    state = _delete_state(partition)
    if state is None and await connection.scalar(statements.DELETED_BEFORE, values):
        return _FORGOTTEN
    return state


async def _check_may_be_marked(
    connection: AsyncConnection, metadata: RemotePartitionDeleteMetadata, values: Mapping[str, Any]
) -> None:
    """Refuses to mark a partition whose topic exists.

    Deleting a topic or disabling its tiering marks it directly, so this is a broker's late report
    of a deletion that was undone.
    """
    if await connection.scalar(statements.TOPIC_EXISTS, values):
        raise InvalidStateTransitionError(
            f"{metadata.topic_id_partition} exists; delete the topic or disable its tiering instead",
            reason=ErrorReason.INVALID_PARTITION_TRANSITION,
            metadata={"from": "", "to": metadata.state.name},
        )


async def _check_known(connection: AsyncConnection, added: RemoteLogSegmentMetadata) -> None:
    """Accepts a retry; rejects any other reuse of an id."""
    values = {"segment_id": segment_uuid(added.segment_id)}
    row = await statements.FIND.one_or_none(connection, values)
    if row is not None:
        tip = added.topic_id_partition
        lifecycle.check_same_segment(
            segment_from_row(write_steps.tip_of(row, tip) or _foreign(row), row.segment), added
        )
        return
    [last] = await statements.LAST_EVENT.rows(connection, values)
    lifecycle.check_transition(added.segment_id, RemoteLogSegmentState(last.to_state), added.state)


async def _last_state(
    connection: AsyncConnection, segment_id: RemoteLogSegmentId, tip: TopicIdPartition
) -> RemoteLogSegmentState | None:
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
