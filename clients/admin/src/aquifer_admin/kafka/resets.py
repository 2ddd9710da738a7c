"""Resets the offsets of a group."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import StrEnum

from aquifer_client.kafka.reads import EARLIEST, LATEST
from aquifer_core.errors import AquiferError, InvalidRequestError, RemoteResourceNotFoundError

from aquifer_admin.kafka.cluster import KafkaCluster, PartitionKey, by_topic, group_subject
from aquifer_admin.kafka.failures import whole
from aquifer_admin.kafka.groups import Group, new_group, read_groups, write_offsets


class NewGroup(StrEnum):
    """The groups that a reset can create. Classic and consumer groups share their offsets."""

    CONSUMER = "consumer"
    SHARE = "share"


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """The place to which a reset moves the offsets. Exactly one field is set.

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


async def group_to_reset(cluster: KafkaCluster, group_id: str, create: NewGroup | None) -> Group:
    """Returns the group whose offsets are to be reset.

    If the group does not exist and `create` names a kind of group, returns an empty group of that
    kind, which `apply_reset` will create.

    Raises:
        RemoteResourceNotFoundError: The group does not exist, and `create` is None.
        InvalidRequestError: The group exists, but as another kind than `create` names.
    """
    group = (await read_groups(cluster, [group_id]))[group_id]
    if isinstance(group, RemoteResourceNotFoundError):
        if create is None:
            raise RemoteResourceNotFoundError(
                f"{group.message}, or add --create consumer or --create share", reason=group.reason
            )
        return new_group(group_id, is_share=create is NewGroup.SHARE)
    if isinstance(group, AquiferError):
        raise group
    if create is not None and (create is NewGroup.SHARE) != (group.kind == NewGroup.SHARE):
        raise InvalidRequestError(
            f"{group_subject(group_id)} exists as a {group.kind} group; omit --create, or use another id"
        )
    return group


async def partitions_to_reset(
    cluster: KafkaCluster, group: Group, topics: list[str] | None, numbers: list[int] | None
) -> list[PartitionKey]:
    """Returns the chosen partitions; by default, all of the topics in which the group has offsets."""
    names = set(topics or by_topic(group.offsets))
    if not names:
        raise InvalidRequestError(f"{group_subject(group.group_id)} has no offsets; add --topic")
    found = whole(await cluster.retrying(names, cluster.topics))
    return [key for topic in found.values() for key in topic.partitions(numbers)]


async def plan_reset(
    cluster: KafkaCluster, group: Group, partitions: Collection[PartitionKey], target: Target
) -> list[Reset]:
    """Returns the reset of each partition, and changes nothing.

    A new offset that would be outside the log is clamped to the nearer end of the log.

    Raises:
        AquiferError: The offsets of a partition are unavailable.
        InvalidRequestError: The target is a shift, and the group has no offset in the partitions.
    """
    starts = whole(await cluster.offsets(partitions, EARLIEST))
    ends = whole(await cluster.offsets(partitions, LATEST))
    wanted: dict[PartitionKey, int]
    if target.offset is not None:
        wanted = dict.fromkeys(partitions, target.offset)
    elif target.shift is not None:
        wanted = {key: offset + target.shift for key, offset in group.offsets.items()}
    elif target.timestamp_ms is None or target.timestamp_ms < 0:
        # `EARLIEST` and `LATEST` are negative timestamps.
        wanted = starts if target.timestamp_ms == EARLIEST else ends
    else:
        at_timestamp = whole(await cluster.offsets(partitions, target.timestamp_ms))
        # The ends were read first, so a record that arrives during the search is not skipped.
        # A negative offset means that no record is at or after the timestamp.
        wanted = {
            key: ends[key] if found_offset < 0 else min(found_offset, ends[key])
            for key, found_offset in at_timestamp.items()
        }
    if wanted.keys().isdisjoint(partitions):
        raise InvalidRequestError(
            f"{group_subject(group.group_id)} has no offset to shift there; use a --to option"
        )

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


async def apply_reset(cluster: KafkaCluster, group: Group, plan: Sequence[Reset]) -> None:
    """Writes the new offsets.

    Raises:
        InvalidRequestError: the group has members.
    """
    if group.is_active:
        raise InvalidRequestError(
            f"{group_subject(group.group_id)} has members, so nothing was changed; stop them first"
        )
    offsets = {
        (reset.topic, reset.partition): reset.new_offset
        for reset in plan
        if reset.new_offset is not None
    }
    await write_offsets(cluster, group, offsets)
