"""Copies a group's offsets from a read replica to its source cluster.

The same offsets mean the same records in both. The `origin` of the offsets is the read replica, and
their `target` is the replica's source.
"""

from dataclasses import dataclass

from aquifer_client.kafka.reads import EARLIEST, LATEST
from aquifer_core.errors import AquiferError, InvalidRequestError, RemoteResourceNotFoundError

from aquifer_admin.kafka.cluster import KafkaCluster, PartitionKey, by_topic, group_subject
from aquifer_admin.kafka.failures import whole
from aquifer_admin.kafka.groups import SHARE, Group, new_group, read_groups, write_offsets


@dataclass(frozen=True, slots=True, kw_only=True)
class CopiedOffset:
    """The change in one partition of the target.

    Attributes:
        is_committed: False if the group has read nothing of the partition, and so gets its log start.
    """

    topic: str
    partition: int
    offset: int | None
    new_offset: int
    log_start_offset: int
    log_end_offset: int
    is_committed: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupCopy:
    """A plan that skips no record, and repeats none that the group has committed."""

    origin: Group
    target: Group
    offsets: list[CopiedOffset]

    async def apply(self, cluster: KafkaCluster) -> None:
        """Writes the offsets to the target, with their leader epochs and metadata."""
        offsets = {(offset.topic, offset.partition): offset.new_offset for offset in self.offsets}
        await write_offsets(cluster, self.target, offsets, self.origin.details)


async def plan_copy(
    origin: KafkaCluster,
    target: KafkaCluster,
    group_id: str,
    *,
    topics: list[str] | None,
    rewind: bool,
) -> GroupCopy:
    """Plans the copy of a group's offsets from `origin` to `target`, and changes nothing.

    By default, the plan covers the topics in which the group has offsets. `rewind` allows moving an
    offset back at the target.

    Raises:
        InvalidRequestError: the group has members or is a share group, it would skip or repeat
            records, or the clusters' topics are not the same ones.
    """
    if origin.cluster_id == target.cluster_id:
        raise InvalidRequestError(
            "--to leads to the cluster that the offsets are read from; give --bootstrap of the "
            "replica, and --to of its source"
        )
    origin_group = _require_idle(
        whole(await read_groups(origin, [group_id]))[group_id], "the replica"
    )
    target_group = (await read_groups(target, [group_id]))[group_id]
    if isinstance(target_group, RemoteResourceNotFoundError):
        target_group = new_group(group_id)
    if isinstance(target_group, AquiferError):
        raise target_group
    _require_idle(target_group, "the source")
    names = set(topics or by_topic(origin_group.offsets))
    if not names:
        raise InvalidRequestError(f"{group_subject(group_id)} has no offsets; add --topic")
    keys = await _same_partitions(origin, target, names)
    # The log ends are read after the group's offsets, so that they cover all that the group has
    # read.
    starts = whole(await target.offsets(keys, EARLIEST))
    ends = whole(await target.offsets(keys, LATEST))
    plan = [
        CopiedOffset(
            topic=key[0],
            partition=key[1],
            offset=target_group.offsets.get(key),
            new_offset=origin_group.offsets.get(key, starts[key]),
            log_start_offset=starts[key],
            log_end_offset=ends[key],
            is_committed=key in origin_group.offsets,
        )
        for key in keys
    ]
    # The end of each commit's leader epoch shows whether the target has truncated records that the
    # group has read.
    epochs = {
        key: commit.leader_epoch
        for key, commit in origin_group.details.items()
        if key in ends and commit.leader_epoch >= 0
    }
    epoch_ends = whole(await target.epoch_ends(epochs))
    for change in plan:
        _check(change, epoch_ends.get((change.topic, change.partition), -1), rewind=rewind)
    return GroupCopy(origin=origin_group, target=target_group, offsets=plan)


def _require_idle(group: Group, where: str) -> Group:
    subject = f"{group_subject(group.group_id)} at {where}"
    if group.kind == SHARE:
        raise InvalidRequestError(f"{subject} is a share group; only consumer groups can be copied")
    if group.is_active:
        raise InvalidRequestError(f"{subject} has members, so nothing was changed; stop them first")
    return group


async def _same_partitions(
    origin: KafkaCluster, target: KafkaCluster, names: set[str]
) -> list[PartitionKey]:
    """Returns the target's partitions of the topics `names`, which must have the same ids in both clusters."""
    origin_topics = whole(await origin.retrying(names, origin.topics))
    target_topics = whole(await target.retrying(names, target.topics))
    for name in sorted(names):
        if origin_topics[name].topic_id != target_topics[name].topic_id:
            raise InvalidRequestError(
                f"topic {name!r} has another id at --to, so its offsets mean other records;"
                " name the replica's source, or leave the topic out with --topic"
            )
    return sorted(key for topic in target_topics.values() for key in topic.partitions())


def _check(change: CopiedOffset, epoch_end: int, *, rewind: bool) -> None:
    """Raises `InvalidRequestError` if the new offset would make the group skip or repeat records.

    `epoch_end` is where the leader epoch of the group's commit ends in the source's log, or -1 if
    that is unknown. An offset beyond it means that the group has read records that the source has
    since truncated. `rewind` allows repeating records.
    """
    where, new = f"{change.topic}-{change.partition}", change.new_offset
    choose = "choose its offsets with `aquifer groups reset GROUP` at the source"
    if new < change.log_start_offset:
        raise InvalidRequestError(
            f"the source has deleted offsets {new} to {change.log_start_offset - 1} of {where}, "
            f"which the group has not read; {choose}"
        )
    end = change.log_end_offset if epoch_end < 0 else min(change.log_end_offset, epoch_end)
    if new > end:
        raise InvalidRequestError(
            f"the group has read {where} up to offset {new}, but the source has given up those from {end} on; {choose}"
        )
    if (change.offset or 0) > new and not rewind:
        raise InvalidRequestError(
            f"at the source, the group is at offset {change.offset} of {where}, and would repeat "
            f"those from {new} on; add --rewind if it should"
        )
