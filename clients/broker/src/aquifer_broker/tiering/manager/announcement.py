"""Computes the partition changes not yet announced to the manager."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.remote_log.partition_role import PartitionRole, TopicConfig


@dataclass(frozen=True, slots=True, kw_only=True)
class Announcement:
    """Changes to send to the manager.

    Attributes:
        roles: New partitions, and those with another role or leader epoch.
        configs: Topics whose settings changed.
        configured: Partitions whose only change is their topic's config.
        stopped: Partitions that are no longer hosted, or no longer tiered.
    """

    roles: tuple[PartitionRole, ...]
    configs: Mapping[KafkaUuid, TopicConfig]
    configured: tuple[PartitionRole, ...]
    stopped: tuple[PartitionRole, ...]


def difference(
    hosted: Iterable[PartitionRole], announced: Mapping[TopicIdPartition, PartitionRole]
) -> Announcement:
    """Compares the hosted partitions with the announced ones."""
    roles: list[PartitionRole] = []
    configured: list[PartitionRole] = []
    seen: set[TopicIdPartition] = set()
    for role in hosted:
        seen.add(role.topic_id_partition)
        before = announced.get(role.topic_id_partition)
        if (
            before is None
            or before.is_leader != role.is_leader
            or before.leader_epoch != role.leader_epoch
        ):
            roles.append(role)
        elif before.config != role.config:
            configured.append(role)
    return Announcement(
        roles=tuple(roles),
        configs={role.topic_id_partition.topic_id: role.config for role in configured},
        configured=tuple(configured),
        stopped=tuple(role for tip, role in announced.items() if tip not in seen),
    )
