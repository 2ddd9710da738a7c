"""Stores the dynamic configs of topics and brokers.

A broker resource is named by a broker id, by an empty name for all brokers, or by
`GROUP_CONFIG_PREFIX` and a group id.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import TypedDict

from aquifer_core.cluster_metadata.groups import GROUP_CONFIG_PREFIX
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import ConfigChange
from aquifer_core.config.declared import configs_to_store
from aquifer_core.config.sizes import check_config_sizes
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, UNCLEAN_ELECTION, is_true
from aquifer_core.errors import ErrorReason, InvalidRequestError, RemoteResourceNotFoundError
from aquifer_core.ports import Clock
from aquifer_core.text.escaping import shortened
from sqlalchemy import ColumnElement, Text, cast, select, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log as cluster_log
from aquifer_metadata.adapters.postgres.cluster import tiering_switch
from aquifer_metadata.adapters.postgres.cluster.bounds import give_up_remote_part
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.compaction import check_may_compact
from aquifer_metadata.adapters.postgres.cluster.config_space import ConfigSpace
from aquifer_metadata.adapters.postgres.cluster.defaults import compare_defaults
from aquifer_metadata.adapters.postgres.cluster.partitions import apply_transition
from aquifer_metadata.adapters.postgres.cluster.rows import load_broker_defaults
from aquifer_metadata.adapters.postgres.conversion.start import admit_conversion
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.read_replica.guards import check_topics_writable
from aquifer_metadata.adapters.postgres.remote_log.deletions import mark_topic
from aquifer_metadata.adapters.postgres.remote_log.fates import Fates
from aquifer_metadata.adapters.postgres.tables import broker, broker_config, topic, topic_partition
from aquifer_metadata.domain.broker_defaults import BrokerDefaults
from aquifer_metadata.domain.cluster import ConfigResource, ConfigResourceType
from aquifer_metadata.domain.metadata_topic import check_protected_configs
from aquifer_metadata.domain.partitions import leadership
from aquifer_metadata.domain.topic_config import apply_changes, check_link_followed


class _Origin(TypedDict):
    now_ms: int
    trace_id: str


class SqlConfigStore:
    """Implements `ConfigStore`."""

    def __init__(
        self,
        database: Database,
        signal: ChangeSignal,
        *,
        clock: Clock,
        trace_id: Callable[[], str],
        fates: Fates,
    ) -> None:
        self._database = database
        self._signal = signal
        self._clock = clock
        self._trace_id = trace_id
        self._fates = fates

    async def alter(
        self, resource: ConfigResource, changes: Sequence[ConfigChange], *, validate_only: bool
    ) -> tuple[Mapping[str, str], int]:
        """Checks and applies changes to the configs of one resource, under the cluster's lock.

        Returns the resulting configs and the cluster's version. A change can also switch a topic's
        tiering, allow an unclean election, or change the cluster's defaults.
        """

        async def work(connection: AsyncConnection) -> tuple[Mapping[str, str], int]:
            transaction = await cluster_log.begin(connection)
            if resource.type is ConfigResourceType.TOPIC:
                await check_topics_writable(connection)
            before = await _read(connection, resource)
            space = ConfigSpace(connection)
            defaults = await load_broker_defaults(connection)
            if resource.type is ConfigResourceType.BROKER:
                configs = apply_changes(before, changes)
                check_config_sizes(configs, before)
                if configs and not before:  # The number of configured resources is limited.
                    await space.admit(resource.name, validate_only=validate_only)
            else:
                configs = await _checked_topic_configs(
                    connection, resource.name, before, changes, defaults
                )
                await self._switch_tiering(
                    transaction,
                    resource.name,
                    changes,
                    before=before,
                    after=configs,
                    validate_only=validate_only,
                )
            await space.take(configs, before)  # checks the limit on the size of all configs
            if not validate_only and configs != before:
                await _write(transaction, resource, configs)
                if resource.type is ConfigResourceType.BROKER:
                    # The cluster's topic defaults follow those of the brokers.
                    await compare_defaults(transaction, defaults)
                elif is_true(configs, UNCLEAN_ELECTION):
                    # Partitions without a leader may be able to elect one now.
                    await apply_transition(
                        transaction, _is_partition_of(resource.name), leadership.reconfigured
                    )
            return configs, await transaction.finish()

        altered = await self._database.write_contended(work)
        self._signal.changed(CLUSTER)
        return altered

    async def _switch_tiering(
        self,
        transaction: ClusterTransaction,
        name: str,
        changes: Sequence[ConfigChange],
        *,
        before: Mapping[str, str],
        after: Mapping[str, str],
        validate_only: bool,
    ) -> None:
        """Applies a change of `remote.storage.enable` to a topic's remote partitions.

        Disabling tiering marks the remote partitions for deletion. Enabling it reopens fully
        deleted remote partitions, so that they accept segments again. A request that sets the key
        to true reopens them even if the key was true already, because a tiered topic's remote data
        can have been deleted too.
        """
        is_requested = any(change.key == REMOTE_STORAGE_ENABLE for change in changes)
        is_changed = before.get(REMOTE_STORAGE_ENABLE) != after.get(REMOTE_STORAGE_ENABLE)
        if not is_requested and not is_changed:
            return
        was_tiered = is_true(before, REMOTE_STORAGE_ENABLE)
        connection = transaction.connection
        topic_id = await connection.scalar(select(topic.c.topic_id).where(topic.c.name == name))
        assert topic_id is not None
        origin: _Origin = {"now_ms": self._clock.now_ms(), "trace_id": self._trace_id()}
        if is_true(after, REMOTE_STORAGE_ENABLE):
            has_deleted_partitions = await tiering_switch.check_deletions_finished(
                connection, topic_id
            )
            if validate_only:
                return
            if not was_tiered:
                # Records the topic's earlier record deletions as final, so not in the trash.
                await self._fates.tiering_begins(connection, topic_id)
            if has_deleted_partitions:
                await tiering_switch.reopen(connection, topic_id, **origin)
                await apply_transition(transaction, _is_partition_of(name), leadership.tiered_again)
        elif was_tiered and not validate_only:
            # Records how long the topic's remote segments stay in the trash.
            await self._fates.tiering_ends(connection, topic_id, name, after)
            # If the user disabled tiering, the audit must not report the remote records as lost.
            # A cancelled conversion also ends tiering, but a loss would then be a real one.
            if is_requested:
                await give_up_remote_part(connection, topic_id)
            await mark_topic(
                connection, topic_id, name, tiered=True, reason="tiering disabled", **origin
            )

    async def describe(self, resource: ConfigResource) -> Mapping[str, str]:
        return await self._database.read(lambda connection: _read(connection, resource))

    async def topic_defaults(self, resource: ConfigResource) -> Mapping[str, str] | None:
        """Returns the topic defaults that a broker registered with; None for any other resource."""
        if resource.type is not ConfigResourceType.BROKER or not resource.name.isdecimal():
            return None
        query = select(broker.c.topic_defaults).where(
            cast(broker.c.broker_id, Text) == resource.name
        )
        defaults: Mapping[str, str] | None = await self._database.scalar(query)
        return defaults


async def _checked_topic_configs(
    connection: AsyncConnection,
    name: str,
    before: Mapping[str, str],
    changes: Sequence[ConfigChange],
    defaults: BrokerDefaults,
) -> dict[str, str]:
    """Returns the configs to store for a topic after `changes`, or raises if they are refused."""
    configs = apply_changes(before, defaults.made_explicit(changes, before))
    configs = configs_to_store(configs, before, {change.key for change in changes})
    await admit_conversion(connection, name, before=before, after=configs)
    check_protected_configs(before, configs)
    check_link_followed(name, before, configs)
    defaults.check(configs, before)
    await check_may_compact(connection, configs, before)
    return configs


async def _read(connection: AsyncConnection, resource: ConfigResource) -> Mapping[str, str]:
    """Returns a resource's stored configs. A broker without any has an empty set."""
    if resource.type is ConfigResourceType.BROKER:
        _check_broker_name(resource.name)
        query = select(broker_config.c.configs).where(broker_config.c.name == resource.name)
        return await connection.scalar(query) or {}
    configs: Mapping[str, str] | None = await connection.scalar(
        select(topic.c.configs).where(topic.c.name == resource.name)
    )
    if configs is None:
        raise RemoteResourceNotFoundError(
            f"topic {shortened(resource.name)!r} does not exist",
            reason=ErrorReason.TOPIC_NOT_FOUND,
            metadata={"topic": resource.name},
        )
    return configs


async def _write(
    transaction: ClusterTransaction, resource: ConfigResource, configs: Mapping[str, str]
) -> None:
    """Replaces a resource's stored configs, and notes the change in the transaction."""
    connection = transaction.connection
    if resource.type is ConfigResourceType.BROKER:
        statement = insert(broker_config).values(name=resource.name, configs=configs)
        await connection.execute(
            statement.on_conflict_do_update(
                index_elements=[broker_config.c.name], set_={"configs": configs}
            )
        )
        transaction.broker_configs.add(resource.name)
        return
    topic_id = await connection.scalar(
        update(topic)
        .where(topic.c.name == resource.name)
        .values(
            configs=configs,
            # This flag records that a restore paused expiration. It is cleared when the pause ends.
            paused_by_restore=topic.c.paused_by_restore & is_true(configs, EXPIRATION_PAUSED),
        )
        .returning(topic.c.topic_id)
    )
    if topic_id is not None:
        transaction.topic_ids.add(topic_id)


def _check_broker_name(name: str) -> None:
    if name and not (name.isdecimal() or name.startswith(GROUP_CONFIG_PREFIX)):
        raise InvalidRequestError(
            f"invalid broker id {shortened(name)!r}; use a number, or an empty name for all brokers"
        )


def _is_partition_of(name: str) -> ColumnElement[bool]:
    return topic_partition.c.topic_id.in_(select(topic.c.topic_id).where(topic.c.name == name))
