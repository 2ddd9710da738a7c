"""Replaces remote segments with their rewrite, in PostgreSQL.

A replacement has *inputs*, the existing segments, and one *output*. It begins by adding the output
as a started copy with the partition's next *generation*, and is committed after the upload. Only
the replacement with the partition's latest generation can be committed.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final

from aquifer_core.capabilities.segment_replacement import Replacement
from aquifer_core.config.topic import DISKLESS_ENABLE, is_compacted_remotely, is_true
from aquifer_core.errors import ConcurrentUpdateError, ErrorReason, PreconditionError
from aquifer_core.health.audit import accept_command
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log import segment_lifecycle as lifecycle
from aquifer_core.remote_log.replacement import check_inputs
from aquifer_core.state import RemoteLogSegmentState
from aquifer_core.text.escaping import shell_arguments
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal, partition_signal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.remote_log import write_statements as statements
from aquifer_metadata.adapters.postgres.remote_log import write_steps
from aquifer_metadata.adapters.postgres.remote_log.ownership import STATE_IN_USE
from aquifer_metadata.adapters.postgres.remote_log.rows import partition_key, segment_values
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED, TOPIC_PAUSED

_STARTED: Final = RemoteLogSegmentState.COPY_SEGMENT_STARTED
_FINISHED: Final = RemoteLogSegmentState.COPY_SEGMENT_FINISHED

# The topic is locked before the partition, in the same order as by a change of the topic.
_LOCK_TOPIC: Final = text("SELECT FROM topic WHERE topic_id = :topic_id FOR SHARE")
_CONDITIONS: Final = text(f"""
SELECT t.configs, {TOPIC_PAUSED} OR {DELETION_SUSPENDED} AS is_recovering,
  EXISTS ({STATE_IN_USE.text}) AS uses_metadata_topic,
  EXISTS (SELECT FROM task_pause p WHERE p.topic = t.name
    AND (p.partition = -1 OR (p.topic_id, p.partition) = (t.topic_id, :partition))) AS is_paused,
  EXISTS (SELECT FROM remote_log_partition p
    WHERE (p.topic_id, p.partition) = (t.topic_id, :partition) AND p.delete_state IS NOT NULL) AS is_deleted
FROM topic t WHERE t.topic_id = :topic_id
""")
_OWN: Final = "(topic_id, partition) = (:topic_id, :partition)"
# The first offset before the last segment's end that is in no segment or is reported as lost, unless that is accepted.
_FIRST_OPEN_GAP: Final = text(f"""
SELECT lower((int8multirange(int8range(least(log_start, lower(held)), upper(held))) - (held - reported)) - accepted
  - int8multirange(int8range(0, coalesce(log_start, 0))))
FROM (SELECT range_agg(int8range(start_offset, end_offset + 1)) AS held
    FROM remote_log_segment WHERE {_OWN} AND state = {_FINISHED:d}) segments,
  (SELECT coalesce(range_agg(int8range(start_offset, end_offset)) FILTER (WHERE accepted), '{{}}') AS accepted,
    coalesce(range_agg(int8range(start_offset, end_offset)) FILTER (WHERE NOT accepted), '{{}}') AS reported
    FROM offset_gap WHERE {_OWN}) gaps,
  (SELECT greatest((SELECT earliest_log_offset FROM remote_log_partition WHERE {_OWN}),
    (SELECT log_start_offset FROM coordinated_log WHERE {_OWN})) AS log_start) bounds
""")
_WAS_FINISHED: Final = text(f"""
SELECT EXISTS (SELECT FROM remote_log_segment_event WHERE segment_id = :segment_id AND to_state = {_FINISHED:d})
""")


class SqlReplacements:
    """Implements `SegmentReplacement`."""

    def __init__(
        self, database: Database, signal: ChangeSignal, clock: Clock, trace_id: Callable[[], str]
    ) -> None:
        self._database = database
        self._signal = signal
        self._clock = clock
        self._trace_id = trace_id

    async def replacement_obstacle(
        self, topic_id_partition: TopicIdPartition, *, compacts: bool
    ) -> str:
        return await self._database.read(
            lambda connection: _obstacle(connection, topic_id_partition, compacts)
        )

    async def begin_replacement(self, replacement: Replacement) -> int:
        """Adds the output as a started copy, and returns the generation with which it must be uploaded.

        A repeated call returns the same generation.
        """
        output, origin = replacement.output, self._origin(replacement, "rewrite started")
        lifecycle.check_new_segment(output)

        async def work(connection: AsyncConnection) -> int:
            partition = await _take(connection, replacement)
            if (known := await write_steps.find_segment(connection, output.segment_id)) is not None:
                # This is a repeated call. `replacement.at` gives the output a generation.
                lifecycle.check_same_segment(known, replacement.at(known.generation).output)
                return known.generation
            await _check(connection, replacement)
            added = replacement.at(partition.generation + 1).output
            values = {**segment_values(added), **origin, "version": partition.version}
            if not await connection.scalar(statements.ADD, values):
                raise _lost(replacement, "its id has been used before")
            return added.generation

        generation = await self._database.write(work)
        self._signal.changed(partition_signal(output.topic_id_partition))
        return generation

    async def commit_replacement(self, replacement: Replacement, *, keep_inputs_ms: int) -> None:
        """Finishes the output, and starts the deletion of the inputs. Idempotent.

        The inputs' objects stay in the store for another `keep_inputs_ms`, because a reader may
        already have looked the inputs up.
        """
        output = replacement.output
        origin = self._origin(replacement, "compacted" if replacement.compacts else "rewritten")

        async def work(connection: AsyncConnection) -> None:
            # An earlier call may have succeeded. The history shows that even if the output has been
            # deleted since.
            if await connection.scalar(_WAS_FINISHED, segment_values(output)):
                return
            partition = await _take(connection, replacement)
            begun = await write_steps.find_segment(connection, output.segment_id)
            if begun is not None and begun.state is _FINISHED:
                return  # A concurrent repeat of this call got the lock first, and has succeeded.
            if begun is None or begun.state is not _STARTED:
                raise _lost(replacement, "it has been rolled back")
            if begun.generation != partition.generation:
                raise _lost(replacement, "another replacement has begun since")
            await _check(connection, replace(replacement, output=begun))
            finished = replace(begun, state=_FINISHED, custom_metadata=output.custom_metadata)
            change = {"from_state": int(_STARTED), "version": partition.version}
            await write_steps.apply_update(
                connection, _STARTED, _FINISHED, {**segment_values(finished), **origin, **change}
            )
            await write_steps.retire_replaced(connection, finished, origin, keep_ms=keep_inputs_ms)

        await self._database.write(work)
        self._signal.changed(partition_signal(output.topic_id_partition))

    def _origin(self, replacement: Replacement, reason: str) -> Mapping[str, Any]:
        """Returns the parameters that the segment history records about a change: who, when and why."""
        return {
            "writer_leader_epoch": replacement.leader_epoch,
            "trace_id": self._trace_id(),
            "now_ms": self._clock.now_ms(),
            "reason": reason,
        }


async def _take(
    connection: AsyncConnection, replacement: Replacement
) -> statements.LockedPartition:
    """Locks the topic and then the partition, fences older leaders, and returns the partition's row."""
    tip = replacement.output.topic_id_partition
    await connection.execute(_LOCK_TOPIC, partition_key(tip).values)
    return await write_steps.take_partition(connection, tip, replacement.leader_epoch)


async def _check(connection: AsyncConnection, replacement: Replacement) -> None:
    """Raises unless the inputs are still the segments that the output overlaps, and there is no obstacle."""
    output, tip = replacement.output, replacement.output.topic_id_partition
    check_inputs(
        output, replacement.input_ids, await write_steps.find_overlapping(connection, output)
    )
    if obstacle := await _obstacle(connection, tip, replacement.compacts):
        raise PreconditionError(
            f"no segment of {tip} can be replaced: {obstacle}",
            reason=ErrorReason.INVALID_PARTITION_TRANSITION,
        )


async def _obstacle(connection: AsyncConnection, tip: TopicIdPartition, compacts: bool) -> str:
    """Returns why a partition's segments cannot be replaced at present, or an empty string if they can.

    `compacts` says that the replacement removes records. It then has two further conditions: the
    topic must be compacted, and every gap in the log must be accepted as a final loss.
    """
    row = (await connection.execute(_CONDITIONS, partition_key(tip).values)).one_or_none()
    # Apache Kafka's topics have no row.
    if row is None or row.is_deleted or not is_true(row.configs, DISKLESS_ENABLE):
        return "it is not a diskless topic of this cluster"
    for applies, obstacle in (
        (
            compacts and not is_compacted_remotely(row.configs),
            "its cleanup.policy does not have compact",
        ),
        (row.is_recovering, "its expiration is paused; see `aquifer metadata confirm`"),
        (
            row.is_paused,
            f"it is paused; run `aquifer partitions resume {shell_arguments(tip.topic)}`",
        ),
        (
            row.uses_metadata_topic,
            "segment metadata is in the metadata topic; see `aquifer metadata import`",
        ),
    ):
        if applies:
            return obstacle
    gap = await connection.scalar(_FIRST_OPEN_GAP, partition_key(tip).values) if compacts else None
    if gap is not None:
        return (
            f"offset {gap} is missing, and a value there would outlive its tombstone if it came back;"
            f" restore its objects, or give it up with {accept_command(tip.topic, tip.partition)}"
        )
    return ""


def _lost(replacement: Replacement, cause: str) -> ConcurrentUpdateError:
    return ConcurrentUpdateError(
        f"segment {replacement.output.segment_id.id} replaces nothing, because {cause}; begin again with a new id"
    )
