"""Works out the offsets to which a group is reset."""

from collections.abc import Collection
from dataclasses import dataclass

from aquifer_admin.kafka.cluster import EARLIEST, LATEST, KafkaCluster, PartitionKey
from aquifer_admin.kafka.failures import whole
from aquifer_admin.kafka.groups import Group


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """Where to go. Exactly one field is set.

    Attributes:
        timestamp_ms: a time, `EARLIEST` or `LATEST`.
        shift: added to the group's offset.
    """

    timestamp_ms: int | None = None
    offset: int | None = None
    shift: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Reset:
    """The change in one partition.

    Attributes:
        new_offset: None if there is no offset to shift.
        is_clamped: the offset that was asked for is outside the log, so the nearer end is used.
    """

    topic: str
    partition: int
    offset: int | None
    new_offset: int | None
    log_start_offset: int
    log_end_offset: int
    is_clamped: bool


async def plan_reset(
    cluster: KafkaCluster, group: Group, partitions: Collection[PartitionKey], target: Target
) -> list[Reset]:
    """Changes nothing.

    Raises:
        AquiferError: the offsets of a partition are unavailable.
    """
    starts = whole(await cluster.offsets(partitions, EARLIEST))
    ends = whole(await cluster.offsets(partitions, LATEST))
    wanted: dict[PartitionKey, int]
    if target.offset is not None:
        wanted = dict.fromkeys(partitions, target.offset)
    elif target.shift is not None:
        wanted = {key: offset + target.shift for key, offset in group.offsets.items()}
    elif target.timestamp_ms is None or target.timestamp_ms < 0:
        wanted = starts if target.timestamp_ms == EARLIEST else ends
    else:
        found = whole(await cluster.offsets(partitions, target.timestamp_ms))
        # The ends were read first, so a record that arrives during the search is not skipped.
        wanted = {key: ends[key] if at < 0 else min(at, ends[key]) for key, at in found.items()}

    def reset(key: PartitionKey) -> Reset:
        new = min(max(wanted[key], starts[key]), ends[key]) if key in wanted else None
        return Reset(
            topic=key[0],
            partition=key[1],
            offset=group.offsets.get(key),
            new_offset=new,
            log_start_offset=starts[key],
            log_end_offset=ends[key],
            is_clamped=new != wanted.get(key),
        )

    return [reset(key) for key in sorted(partitions)]
