"""Creates linked topics, and keeps their partitions and configs equal to the source's."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.topology import NewPartitions, NewTopic, PartitionInfo, TopicInfo
from aquifer_core.config.declared import configs_to_store, with_factor, with_implied_mode
from aquifer_core.config.linked import LINKED, Linked, link_of
from aquifer_core.config.protection import protection_of, with_protection
from aquifer_core.errors import AlreadyExistsError, AquiferError
from aquifer_core.ids import KafkaUuid
from aquifer_core.text.escaping import shell_arguments
from sqlalchemy import insert, select, update

from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.compaction import check_may_compact
from aquifer_metadata.adapters.postgres.cluster.config_space import ConfigSpace
from aquifer_metadata.adapters.postgres.cluster.new_partitions import PartitionFactory
from aquifer_metadata.adapters.postgres.cluster.rows import (
    has_text_of,
    insert_partitions,
    load_broker_defaults,
    load_topics,
    to_uuid,
    update_partitions,
)
from aquifer_metadata.adapters.postgres.cluster.topics import SqlTopicStore, insert_topics
from aquifer_metadata.adapters.postgres.links.protection import check_brokers_protect
from aquifer_metadata.adapters.postgres.links.rows import own_topic
from aquifer_metadata.adapters.postgres.tables import group_offset, topic
from aquifer_metadata.domain.broker_defaults import BrokerDefaults
from aquifer_metadata.domain.topic_config import own_configs
from aquifer_metadata.domain.topic_names import check_new_name, check_topic_name, collision_name

_EPOCH_LEAD: Final = 1 << 20
"""Keeps a partition's epoch above those of the source, because clients ignore a leader whose epoch
is below one that they have seen.
"""


class TopicFollowing:
    """Makes one link's topics match the source's, within one transaction of the RPC `FollowTopics`.

    `is_protected` says, by topic name, whether the source restricts access to the topic with ACLs.
    """

    def __init__(
        self,
        changes: ClusterTransaction,
        stored: pb.StoredLink,
        topics: SqlTopicStore,
        factory: PartitionFactory,
        is_protected: Mapping[str, bool],
    ) -> None:
        self._is_protected = is_protected
        self._changes = changes
        self._connection = changes.connection
        self._name = stored.link.name
        self._promoted = {promoted.name for promoted in stored.promoted}
        self._topics = topics
        self._factory = factory
        self._config_space = ConfigSpace(changes.connection)

    async def follow(self, wanted: Sequence[pb.FollowedTopic]) -> dict[str, str]:
        """Creates or updates a linked topic for each of the source's topics in `wanted`.

        Returns the reason for each topic that was refused, by name.
        """
        defaults = await load_broker_defaults(self._connection)
        # As in Kafka, names collide if they differ only in "." and "_". A name with NUL is not
        # looked up, because PostgreSQL rejects such text.
        names = (collision_name(source.name) for source in wanted if "\0" not in source.name)
        found = await load_topics(self._connection, has_text_of(topic.c.collision_name, names))
        by_collision_name = {collision_name(info.name): info for info in found}
        problems = {}
        for source in wanted:
            try:
                key = collision_name(source.name)
                if created := await self._follow(source, by_collision_name.get(key), defaults):
                    by_collision_name[key] = created
            except AquiferError as error:
                problems[source.name] = error.message
        return problems

    async def _follow(
        self, source: pb.FollowedTopic, present: TopicInfo | None, defaults: BrokerDefaults
    ) -> TopicInfo | None:
        """Creates or updates the copy of one source topic, and returns the copy if it was created.

        `present` is this cluster's topic of the same or a colliding name. Sealed and promoted
        topics are left alone. A refusal is raised before the first write, so the transaction can go
        on with other topics.
        """
        linked = Linked(self._name, source.source_topic_id)
        if present is not None:
            link_topic = own_topic(present, self._name) if present.name == source.name else None
            if link_topic is not None and link_topic.linked.is_sealed:
                return None
            if link_topic is None or link_topic.linked != linked:
                raise self._name_conflict(present, is_earlier_copy=link_topic is not None)
        elif source.name in self._promoted:
            return None
        old_configs = present.configs if present else {}
        configs = self._configs_of_copy(source, old_configs, linked)
        if present is None and protection_of(configs):
            await check_brokers_protect(self._connection)
        defaults.check(configs)
        await check_may_compact(self._connection, configs, old_configs)
        await self._config_space.take(configs, old_configs)
        # The manager sets `outdated_topic_id` to have a copy replaced by an empty one.
        if present is None or str(present.topic_id) == source.outdated_topic_id:
            return await self._create(source, configs, present)
        await self._update(source, configs, present)
        return None

    def _name_conflict(self, present: TopicInfo, *, is_earlier_copy: bool) -> AlreadyExistsError:
        """Returns the error for a source topic whose name is taken by this cluster's `present`.

        `is_earlier_copy` means that `present` is this link's copy of an earlier source topic, which
        had the same name but another id.
        """
        alter_arguments = shell_arguments(self._name, options="--exclude PATTERN")
        other = link_of(present.configs)
        if other and other.link != self._name:
            cause = f"link {other.link!r} already copies {present.name!r};"
        elif is_earlier_copy:
            cause = f"this cluster has a copy of an earlier topic {present.name!r}; delete that, or"
        else:
            cause = (
                f"this cluster has its own topic {present.name!r}, whose records may exist "
                "nowhere else, as after an earlier move;"
            )
        return AlreadyExistsError(
            f"{cause} leave it out with `aquifer link alter {alter_arguments}`"
        )

    def _configs_of_copy(
        self, source: pb.FollowedTopic, old_configs: Mapping[str, str], linked: Linked
    ) -> dict[str, str]:
        """Returns the configs to store for the copy of a source topic.

        The copy is a coordinated topic with the source's configs and replication factor. It keeps
        the `aquifer.*` configs in `old_configs`, which do not come from the source. Two further
        configs name the link, and say whether the source protects the topic.
        """
        coordinated = configs_to_store(with_implied_mode(source.configs))
        configs = with_factor(coordinated, max(1, source.replication_factor))
        configs |= own_configs(old_configs) | {LINKED: str(linked)}
        return with_protection(configs, self._is_protected.get(source.name))

    async def _create(
        self, source: pb.FollowedTopic, configs: Mapping[str, str], outdated: TopicInfo | None
    ) -> TopicInfo:
        """Creates the copy of a source topic, and returns it.

        If it replaces an `outdated` copy, that copy is deleted. The groups' offsets are kept,
        because the new copy gets the same record offsets.
        """
        new = NewTopic(name=source.name, num_partitions=source.partitions, configs=configs)
        check_topic_name(new.name)
        check_new_name(new)
        # Clients ignore a leader whose epoch is below one that they have seen. The new epoch must
        # therefore exceed the source's epochs, and those of the outdated copy.
        epochs_above_outdated = (
            (partition.leader_epoch + 1 for partition in outdated.partitions) if outdated else ()
        )
        epoch = max([source.leader_epoch + _EPOCH_LEAD, *epochs_above_outdated])
        partitions = _in_epoch(await self._factory.of_new(self._connection, new), epoch)
        created = TopicInfo(
            topic_id=KafkaUuid.random(), name=new.name, partitions=partitions, configs=configs
        )
        offsets = []
        if outdated is not None:
            rows = await self._connection.execute(select(group_offset).filter_by(topic=new.name))
            offsets = [row._asdict() | {"topic_id": to_uuid(created.topic_id)} for row in rows]
            await self._topics.delete_within(self._changes, (), [outdated.topic_id])
        await insert_topics(self._changes, [created])
        if offsets:
            await self._connection.execute(insert(group_offset), offsets)
        return created

    async def _update(
        self, source: pb.FollowedTopic, configs: Mapping[str, str], present: TopicInfo
    ) -> None:
        """Gives an existing copy the source's number of partitions and the new `configs`.

        A partition's leader epoch must stay above the source's, or clients that move here would
        ignore its leader. If the source's epoch has caught up, the partition's epoch is raised to
        `_EPOCH_LEAD` above the source's.
        """
        key, epoch = to_uuid(present.topic_id), source.leader_epoch + _EPOCH_LEAD
        added: Sequence[PartitionInfo] = ()
        if source.partitions > len(present.partitions):
            more = NewPartitions(name=present.name, total_count=source.partitions)
            added = _in_epoch(await self._factory.of_grown(self._connection, present, more), epoch)
            await insert_partitions(self._connection, [(key, partition) for partition in added])
        raised = [
            replace(partition, leader_epoch=epoch, partition_epoch=partition.partition_epoch + 1)
            for partition in present.partitions
            if partition.leader_epoch <= source.leader_epoch
        ]
        await update_partitions(
            self._connection, [((key, partition.partition), partition) for partition in raised]
        )
        if added or raised or configs != present.configs:
            statement = update(topic).where(topic.c.topic_id == key).values(configs=dict(configs))
            await self._connection.execute(statement)
            self._changes.topic_ids.add(key)


def _in_epoch(partitions: Sequence[PartitionInfo], epoch: int) -> tuple[PartitionInfo, ...]:
    return tuple(replace(partition, leader_epoch=epoch) for partition in partitions)
