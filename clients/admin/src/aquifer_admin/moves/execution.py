"""Starts, follows and cancels moves. The cluster holds all their state, so any step can be repeated."""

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
    """Starts moves; an empty target cancels one. Returns a line for each reason of a refusal."""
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
    """Waits until the moves have ended, or all that are left have been blocked or have come no
    closer for a while; returns those.

    Raises:
        UnavailableError, DeadlineExceededError: the metadata service has been away for as long.
    """
    now_s = asyncio.get_running_loop().time
    unblocked_at_s = now_s()
    before: list[MoveInProgress] = []
    while True:
        try:
            snapshot = await session.metadata.snapshot()
        except UnavailableError, DeadlineExceededError:
            if now_s() - unblocked_at_s > _PATIENCE_S:
                raise
        else:
            left = [move for move in await read_moves(session, snapshot) if move.name in awaited]
            on_progress(left)
            if left and _has_advanced(before, left):
                unblocked_at_s = now_s()
            elif not left or now_s() - unblocked_at_s > _PATIENCE_S:
                return [replace(move, blocked_by=move.blocked_by or _STALLED) for move in left]
            before = left
        await asyncio.sleep(_POLL_S)


def _has_advanced(before: Sequence[MoveInProgress], left: Sequence[MoveInProgress]) -> bool:
    """Whether a move has ended or has less to copy.

    One whose size is unknown counts as advancing, unless it is blocked.
    """
    earlier = {move.name: move.remaining_bytes for move in before}
    sizes = ((move.remaining_bytes, earlier.get(move.name)) for move in left if not move.blocked_by)
    return len(left) < len(before) or any(
        now is None or then is None or now < then for now, then in sizes
    )


async def elect_preferred(metadata: Metadata, partitions: Sequence[TopicPartition]) -> int:
    """Hands leadership to the first replicas, where they are in sync; returns how many took it."""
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
