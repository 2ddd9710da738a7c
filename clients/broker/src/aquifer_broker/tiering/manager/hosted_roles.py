"""Leader and follower roles of this broker's tiered partitions."""

from collections.abc import Iterable, Iterator
from dataclasses import fields, replace

from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.partition_role import PartitionRole, RewriteConfig, TopicConfig

from aquifer_broker.cluster.topic_kind import kind_of_log
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.log.config import LogConfig


class HostedRoles:
    """The tiered subset of `HostedPartitions`."""

    def __init__(self, partitions: HostedPartitions) -> None:
        self._partitions = partitions

    def roles(self, among: Iterable[TopicIdPartition] | None = None) -> Iterator[PartitionRole]:
        """Yields the roles of this broker's tiered partitions, or only of those in `among`.

        A log whose leader epochs are unknown is left out, because all its remote segments would
        appear to be outside its lineage. A coordinated partition is left out unless this broker
        leads it, because the other brokers' logs follow the journal and not the manager.
        """
        partitions = (
            self._partitions.tended() if among is None else filter(None, map(self.find, among))
        )
        for hosted in partitions:
            log = hosted.log
            has_role = hosted.is_leader or kind_of_log(log).is_replicated
            if has_role and log.tiering_enabled and not log.lacks_leader_epochs:
                yield self.role_of(hosted)

    def role_of(self, hosted: Partition) -> PartitionRole:
        return PartitionRole(
            topic_id_partition=hosted.topic_id_partition,
            is_leader=hosted.is_leader,
            leader_epoch=hosted.leader_epoch,
            config=self._config(hosted.log.config),
        )

    def lost_tiering_with_deletion(self, role: PartitionRole) -> bool:
        """Whether a partition that this broker leads ceased to be tiered with
        `remote.log.delete.on.disable` (KIP-405).
        """
        hosted = self.find(role.topic_id_partition)
        if hosted is None or not hosted.is_leader:
            return False
        config = hosted.log.config
        return not config.tiered and config.remote_log_delete_on_disable

    def find(self, topic_id_partition: TopicIdPartition) -> Partition | None:
        """The partition with exactly this topic id."""
        return self._partitions.find(topic_id_partition)

    def _config(self, config: LogConfig) -> TopicConfig:
        """Returns the settings of a topic that the manager needs."""
        # Retention is off without the delete policy, and for a linked log, which starts where its
        # source does.
        if config.is_linked or not config.delete:
            # The remote limits are set too, because a topic's values override the manager's own.
            config = replace(
                config,
                retention_ms=-1,
                retention_bytes=-1,
                remote_log_retention_minutes=-1,
                remote_log_retention_bytes=-1,
            )
        return TopicConfig(
            remote_storage_enable=config.tiered,
            retention_ms=config.retention_ms,
            retention_bytes=config.retention_bytes,
            local_retention_ms=config.local_retention_ms,
            local_retention_bytes=config.local_retention_bytes,
            remote_log_copy_disable=config.remote_log_copy_disable,
            remote_log_retention_minutes=config.remote_log_retention_minutes,
            remote_log_retention_bytes=config.remote_log_retention_bytes,
            expiration_paused=config.aquifer_expiration_paused,
            rewrite=_rewrite_config(config) if config.diskless_enable else None,
            is_linked=config.is_linked,
        )


def _rewrite_config(config: LogConfig) -> RewriteConfig:
    return RewriteConfig(
        **{field.name: getattr(config, field.name) for field in fields(RewriteConfig)}
    )
