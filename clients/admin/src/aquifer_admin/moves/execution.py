"""Starts, follows and cancels moves, which are partition reassignments.

The cluster holds all their state, so any step can be repeated.
"""

import asyncio
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import replace

from aquifer_client.services.metadata import ConfigResource, Reassignment
from aquifer_core.cluster_metadata.moves import DRAINED_CONFIG, THROTTLE_CONFIG
from aquifer_core.cluster_metadata.topology import ConfigChange, ConfigOperation, TopicPartition
from aquifer_core.errors import DeadlineExceededError, UnavailableError

from aquifer_admin.cluster.lookup import hosted_topics
from aquifer_admin.moves.progress import MoveInProgress, read_moves, throttle_of
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import IN_TRASH, Metadata

_PARTITIONS_PER_CALL = 1_000
_POLL_S = 1.0
_PATIENCE_S = 60.0
"""How long moves may be blocked, or the metadata service away: enough for a restart."""
_STALLED = "it has come no closer for a minute; check `aquifer status` and the throttle"


async def set_throttle(metadata: Metadata, bytes_per_s: int) -> None:
    """Limits all moves."""
    await _set_broker_config(metadata, "", THROTTLE_CONFIG, str(bytes_per_s))


async def lift_unused_throttle(metadata: Metadata) -> None:
    """Removes the limit, unless a partition is moving."""
    snapshot = await metadata.snapshot()
    is_moving = any(
        info.target_replicas
        for topic in hosted_topics(snapshot).values()
        for info in topic.partitions
    )
    if throttle_of(snapshot) is not None and not is_moving:
        await _set_broker_config(metadata, "", THROTTLE_CONFIG, None)


async def mark_drained(metadata: Metadata, broker_id: int, *, drained: bool) -> None:
    """Keeps new replicas off a broker, or admits them again."""
    await _set_broker_config(metadata, str(broker_id), DRAINED_CONFIG, "true" if drained else None)


async def _set_broker_config(metadata: Metadata, name: str, key: str, value: str | None) -> None:
    """Sets a dynamic config of a broker, or of all if `name` is empty. None deletes it."""
    operation = ConfigOperation.DELETE if value is None else ConfigOperation.SET
    change = ConfigChange(key=key, value=value, operation=operation)
    await metadata.alter_configs(ConfigResource.BROKER, name, [change])


async def reassign(
    metadata: Metadata, targets: Mapping[TopicPartition, Sequence[int]]
) -> list[str]:
    """Starts moving partitions to their target replicas; an empty target cancels the move.

    Returns one message for each distinct reason for which partitions were refused.
    """
    refused: dict[str, list[TopicPartition]] = {}
    for batch in _batches(list(targets)):
        results = await metadata.reassign(_reassignment(name, targets[name]) for name in batch)
        for name, result in zip(batch, results, strict=True):
            if result.error:
                why = f"{result.error.message} ({result.error.reason.value})"
                refused.setdefault(why, []).append(name)
    return [f"{named(names)}: {why}" for why, names in refused.items()]


def _reassignment(name: TopicPartition, replicas: Sequence[int]) -> Reassignment:
    topic, _, hidden_topic_id = name.topic.partition(IN_TRASH)
    return Reassignment(topic, name.partition, replicas, hidden_topic_id)


async def await_moves(
    session: Session,
    awaited: Container[TopicPartition],
    on_progress: Callable[[Sequence[MoveInProgress]], None],
) -> list[MoveInProgress]:
    """Waits until the moves of the `awaited` partitions have ended or have stalled.

    Returns the unfinished moves, each with what blocks it, once none has advanced for
    `_PATIENCE_S`. `on_progress` receives the unfinished moves after each poll.

    Raises:
        UnavailableError, DeadlineExceededError: The metadata service fails, and no progress has
            been seen for `_PATIENCE_S`.
    """
    now_s = asyncio.get_running_loop().time
    advanced_at_s = now_s()
    previous: list[MoveInProgress] = []
    while True:
        try:
            snapshot = await session.metadata.snapshot()
        except UnavailableError, DeadlineExceededError:
            if now_s() - advanced_at_s > _PATIENCE_S:
                raise
        else:
            unfinished = [
                move for move in await read_moves(session, snapshot) if move.name in awaited
            ]
            on_progress(unfinished)
            if not unfinished:
                return []
            if _has_advanced(previous, unfinished):
                advanced_at_s = now_s()
            elif now_s() - advanced_at_s > _PATIENCE_S:
                return [
                    replace(move, blocked_by=move.blocked_by or _STALLED) for move in unfinished
                ]
            previous = unfinished
        await asyncio.sleep(_POLL_S)


def _has_advanced(previous: Sequence[MoveInProgress], unfinished: Sequence[MoveInProgress]) -> bool:
    """Whether, since the previous poll, a move has ended or has fewer bytes left to copy.

    A move whose size is unknown counts as advancing, unless it is blocked.
    """
    if len(unfinished) < len(previous):
        return True
    earlier = {move.name: move.remaining_bytes for move in previous}
    for move in unfinished:
        if move.blocked_by:
            continue
        bytes_now, bytes_before = move.remaining_bytes, earlier.get(move.name)
        if bytes_now is None or bytes_before is None or bytes_now < bytes_before:
            return True
    return False


async def elect_preferred(metadata: Metadata, partitions: Sequence[TopicPartition]) -> int:
    """Elects the preferred leaders that are in sync, and returns how many leaders changed.

    Partitions of topics in the trash are skipped.
    """
    served = [partition for partition in partitions if IN_TRASH not in partition.topic]
    elected = 0
    for batch in _batches(served):
        results = await metadata.elect_leaders((name.topic, name.partition) for name in batch)
        elected += sum(result.changed for result in results)
    return elected


def named(partitions: Sequence[TopicPartition | MoveInProgress]) -> str:
    """Names partitions as `orders-0`, or `orders-0 and 11 more`."""
    first = f"{partitions[0].topic}-{partitions[0].partition}"
    return first if len(partitions) == 1 else f"{first} and {len(partitions) - 1:,} more"


def _batches(partitions: Sequence[TopicPartition]) -> Iterable[Sequence[TopicPartition]]:
    starts = range(0, len(partitions), _PARTITIONS_PER_CALL)
    return (partitions[start : start + _PARTITIONS_PER_CALL] for start in starts)
