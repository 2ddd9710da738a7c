"""Replica placement of new partitions."""

from collections.abc import Collection, Mapping, Sequence

from aquifer_core.bounds.stored import REPLICAS
from aquifer_core.cluster_metadata.ring import fixed_replicas, rack_alternated, shifted_replicas
from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.errors import ErrorReason, InvalidRequestError
from aquifer_core.text.escaping import shortened


def check_replica_count(count: int, max_replicas: int | None) -> None:
    """Enforces `max_replication_factor` and the fixed limit on replicas.

    Raises:
        InvalidRequestError: The count is higher (INVALID_REPLICATION_FACTOR).
    """
    if max_replicas is not None and count > max_replicas:
        raise InvalidRequestError(
            f"replication factor {count} is above max_replication_factor; use {max_replicas}, or -1 for the default",
            reason=ErrorReason.INVALID_REPLICATION_FACTOR,
            metadata={"max": str(max_replicas)},
        )
    REPLICAS.check(count)


def check_unused_factor(factor: int) -> None:
    """Validates the replication factor of a coordinated topic.

    Such a topic has no replicas, so its factor may exceed the number of brokers.

    Raises:
        InvalidRequestError: No topic could have this factor (INVALID_REPLICATION_FACTOR).
    """
    if factor < 1 and factor != -1:
        raise _invalid_factor(
            f"replication factor {factor} is not valid; use 1 or more, or -1 for the default"
        )
    REPLICAS.check(factor)


def check_can_replicate(replicas: Collection[int], brokers: Sequence[BrokerInfo]) -> None:
    """Keeps replicas off stateless brokers.

    Raises:
        InvalidRequestError: A replica is such a broker (INVALID_REPLICATION_FACTOR).
    """
    stateless = [
        broker.broker_id
        for broker in brokers
        if broker.broker_id in replicas and broker.is_stateless
    ]
    if stateless:
        raise _invalid_factor(
            f"brokers {stateless} are stateless and keep no replicas; choose brokers with a disk"
        )


def spread(
    brokers: Sequence[BrokerInfo],
    *,
    first_partition: int,
    count: int,
    replication_factor: int,
    start: int,
    fixed_followers: bool = False,
    drained: Collection[int] = (),
) -> dict[int, tuple[int, ...]]:
    """Returns the replicas of `count` new partitions, by partition number.

    The brokers form a ring in which racks alternate. Leaders are assigned round-robin along the
    ring, and the followers shift with each pass. Each follower goes to a rack that has the fewest
    of the partition's replicas.

    Args:
        brokers: the live ones; stateless ones get no replica.
        start: where in the ring of brokers to begin, so that topics do not all begin with the same
            broker.
        fixed_followers: gives all partitions of a leader the same followers. A broker then hosts
            the partitions of few leaders, so its WAL files need few commit requests.
        drained: brokers that are being retired. They get replicas only if the others are too few.
            The same holds for brokers that are *held back*: withdrawn because clients may be unable
            to use them.

    Raises:
        InvalidRequestError: fewer brokers than replicas (INVALID_REPLICATION_FACTOR).
    """
    with_disk = [broker for broker in brokers if not broker.is_stateless]
    not_drained = [broker for broker in with_disk if broker.broker_id not in drained]
    preferred = [broker for broker in not_drained if not broker.is_held_back]
    if 0 < replication_factor <= len(preferred):
        chosen = preferred
    elif 0 < replication_factor <= len(not_drained):
        chosen = not_drained
    else:
        chosen = with_disk
    ring = rack_alternated(chosen)
    if not 0 < replication_factor <= len(ring):
        problem = (
            f"replication factor {replication_factor} is not possible with {len(ring)} live brokers"
        )
        if stateless := len(brokers) - len(ring):
            problem += (
                f" that have a disk; the {stateless} stateless ones serve only topics with"
                " diskless.enable=true and diskless.mode=coordinator"
            )
        raise InvalidRequestError(problem, reason=ErrorReason.INVALID_REPLICATION_FACTOR)
    size = len(ring)
    choose = fixed_replicas if fixed_followers else shifted_replicas
    # `start + partition` is the leader's position, and `// size` counts the passes over the ring.
    return {
        partition: choose(ring, start + partition, (start + partition) // size, replication_factor)
        for partition in range(first_partition, first_partition + count)
    }


def check_assignments(
    assignments: Mapping[int, tuple[int, ...]],
    *,
    first_partition: int,
    known: frozenset[int],
    max_replicas: int | None,
) -> None:
    """Validates a manual replica assignment.

    Raises:
        InvalidRequestError: partitions are not consecutive (INVALID_PARTITIONS); replicas are
            empty, duplicated, unknown or of unequal number, or more than `max_replicas`
            (INVALID_REPLICATION_FACTOR).
    """
    expected = list(range(first_partition, first_partition + len(assignments)))
    if sorted(assignments) != expected:
        raise InvalidRequestError(
            f"assigned partitions {shortened(str(sorted(assignments)))} are not {expected[0]} to {expected[-1]}",
            reason=ErrorReason.INVALID_PARTITIONS,
        )
    for partition, replicas in assignments.items():
        check_replica_count(len(replicas), max_replicas)
        check_replicas(partition, replicas, known)
    if len({len(replicas) for replicas in assignments.values()}) > 1:
        raise _invalid_factor("assigned partitions have unequal numbers of replicas")


def check_replicas(partition: int, replicas: Sequence[int], known: frozenset[int]) -> None:
    """Refuses replicas that are empty, duplicated or unknown.

    Raises:
        InvalidRequestError: the replicas are invalid (INVALID_REPLICATION_FACTOR).
    """
    if not replicas or len(set(replicas)) != len(replicas) or not known.issuperset(replicas):
        raise _invalid_factor(
            f"replicas {list(replicas)} of partition {partition} must be distinct known brokers"
            f" (known: {shortened(str(sorted(known)))})"
        )


def _invalid_factor(message: str) -> InvalidRequestError:
    return InvalidRequestError(message, reason=ErrorReason.INVALID_REPLICATION_FACTOR)
