"""Creates, deletes and extends topics."""

from collections.abc import Callable, Sequence
from dataclasses import replace

from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import NewPartitions, NewTopic, TopicInfo, TopicResult
from aquifer_core.config.topic import implied_configs
from aquifer_core.errors import (
    AlreadyExistsError,
    AquiferError,
    ErrorReason,
    InvalidRequestError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import KafkaUuid
from aquifer_core.ports import Clock
from sqlalchemy import ColumnElement, delete, exists, select, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log as cluster_log
from aquifer_metadata.adapters.postgres.cluster import known_topics
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.new_partitions import (
    PartitionFactory,
    TopicDefaults,
)
from aquifer_metadata.adapters.postgres.cluster.rows import (
    insert_partitions,
    load_broker_defaults,
    load_topics,
    to_uuid,
)
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database, Work
from aquifer_metadata.adapters.postgres.remote_log.deletions import mark_topic
from aquifer_metadata.adapters.postgres.remote_log.ownership import STATE_IN_USE
from aquifer_metadata.adapters.postgres.tables import (
    group_offset,
    remote_log_partition,
    remote_log_segment,
    share_state,
    topic,
    topic_partition,
)
from aquifer_metadata.domain.broker_defaults import BrokerDefaults
from aquifer_metadata.domain.cluster import TopicResults
from aquifer_metadata.domain.metadata_topic import check_protected_configs, in_use_error
from aquifer_metadata.domain.topic_config import REMOTE_STORAGE_ENABLE
from aquifer_metadata.domain.topic_names import check_topic_name, collision_name


class SqlTopicStore:
    """Implements `TopicStore`."""

    def __init__(
        self,
        database: Database,
        signal: ChangeSignal,
        defaults: TopicDefaults,
        *,
        clock: Clock,
        trace_id: Callable[[], str],
    ) -> None:
        self._database = database
        self._signal = signal
        self._maker = PartitionFactory(defaults)
        self._clock = clock
        self._trace_id = trace_id

    async def create(self, topics: Sequence[NewTopic], *, validate_only: bool) -> TopicResults:

        async def work(connection: AsyncConnection) -> TopicResults:
            changes = await cluster_log.begin(connection)
            defaults = await load_broker_defaults(connection)
            results = [await self._created(changes, new, defaults, validate_only) for new in topics]
            return TopicResults(results=tuple(results), version=await changes.finish())

        return await self._write(work)

    async def delete(self, names: Sequence[str], topic_ids: Sequence[KafkaUuid]) -> TopicResults:

        async def work(connection: AsyncConnection) -> TopicResults:
            changes = await cluster_log.begin(connection)
            results = [await self._deleted(changes, name=name) for name in names]
            results += [await self._deleted(changes, topic_id=topic_id) for topic_id in topic_ids]
            return TopicResults(results=tuple(results), version=await changes.finish())

        return await self._write(work)

    async def add_partitions(
        self, topics: Sequence[NewPartitions], *, validate_only: bool
    ) -> TopicResults:

        async def work(connection: AsyncConnection) -> TopicResults:
            changes = await cluster_log.begin(connection)
            results = [await self._grown(changes, new, validate_only) for new in topics]
            return TopicResults(results=tuple(results), version=await changes.finish())

        return await self._write(work)

    async def _write(self, work: Work[TopicResults]) -> TopicResults:
        results = await self._database.write_contended(work)
        self._signal.changed(CLUSTER)
        return results

    async def _created(
        self,
        changes: ClusterTransaction,
        new: NewTopic,
        defaults: BrokerDefaults,
        validate_only: bool,
    ) -> TopicResult:
        new = replace(new, configs={**new.configs, **implied_configs(new.configs)})
        try:
            check_topic_name(new.name)
            defaults.check(new.configs)
            check_protected_configs({}, new.configs)
            if (recovered := await _find_recovered(changes.connection, new)) is not None:
                return await self._configure_recovered(
                    changes, recovered, new, defaults, validate_only
                )
            await self._refuse_existing(changes.connection, new.name)
            partitions = await self._maker.of_new(changes.connection, new)
            if new.topic_id is not None:
                partitions = await known_topics.attached(changes.connection, new, partitions)
        except AquiferError as error:
            return TopicResult.failed(new.name, error, _existing_id(error))
        made = TopicInfo(
            topic_id=KafkaUuid.ZERO if validate_only else new.topic_id or KafkaUuid.random(),
            name=new.name,
            partitions=partitions,
            configs=await _initial_configs(changes.connection, new),
        )
        if not validate_only:
            await insert_topic(changes, made)
            await self._take_deletion_back(changes, new)
        return TopicResult(name=new.name, topic_id=made.topic_id, topic=made)

    async def _configure_recovered(
        self,
        changes: ClusterTransaction,
        found: TopicInfo,
        new: NewTopic,
        defaults: BrokerDefaults,
        validate_only: bool,
    ) -> TopicResult:
        """Creating a topic under its id succeeds if a rebuild has just restored it, and adds the given settings and partitions."""
        configs = {**found.configs, **new.configs}
        configs |= implied_configs(configs, found.configs)
        defaults.check(configs, found.configs)
        check_protected_configs(found.configs, configs)
        if new.num_partitions > len(found.partitions):
            more = NewPartitions(name=new.name, total_count=new.num_partitions)
            grown = await self._grown(changes, more, validate_only)
            if grown.topic is None:
                return grown
            found = grown.topic
        if not validate_only:
            statement = update(topic).where(topic.c.name == new.name).values(configs=configs)
            await changes.connection.execute(statement)
            changes.topic_ids.add(to_uuid(found.topic_id))
        return TopicResult(
            name=new.name, topic_id=found.topic_id, topic=replace(found, configs=configs)
        )

    async def _take_deletion_back(self, changes: ClusterTransaction, new: NewTopic) -> None:
        if new.topic_id is not None:
            await known_topics.take_deletion_back(
                changes.connection,
                new.topic_id,
                now_ms=self._clock.now_ms(),
                trace_id=self._trace_id(),
            )

    async def _refuse_existing(self, connection: AsyncConnection, name: str) -> None:
        query = select(topic.c.topic_id, topic.c.name).where(
            topic.c.collision_name == collision_name(name)
        )
        found = (await connection.execute(query)).one_or_none()
        if found is None:
            return
        if found.name == name:
            raise AlreadyExistsError(
                f"topic {name!r} exists",
                metadata={"topic": name, "topicId": str(KafkaUuid(found.topic_id.bytes))},
            )
        raise InvalidRequestError(
            f"topic {name!r} differs from {found.name!r} only in '.' and '_', which collide in metrics",
            reason=ErrorReason.INVALID_TOPIC,
            metadata={"topic": name},
        )

    async def _deleted(
        self,
        changes: ClusterTransaction,
        *,
        name: str = "",
        topic_id: KafkaUuid = KafkaUuid.ZERO,
    ) -> TopicResult:
        query = select(topic.c.topic_id, topic.c.name, topic.c.configs)
        query = query.where(topic.c.name == name if name else topic.c.topic_id == to_uuid(topic_id))
        found = (await changes.connection.execute(query)).one_or_none()
        if found is None:
            return TopicResult.failed(
                name, _no_topic(name or str(topic_id)), None if name else topic_id
            )
        if error := in_use_error(found.name, found.configs):
            return TopicResult.failed(found.name, error, None if name else topic_id)
        connection = changes.connection
        await mark_topic(
            connection,
            found.topic_id,
            found.name,
            tiered=REMOTE_STORAGE_ENABLE in found.configs,
            now_ms=self._clock.now_ms(),
            trace_id=self._trace_id(),
        )
        of_topic = topic_partition.c.topic_id == found.topic_id
        await connection.execute(delete(topic_partition).where(of_topic))
        await connection.execute(delete(topic).where(topic.c.topic_id == found.topic_id))
        await connection.execute(delete(group_offset).where(group_offset.c.topic == found.name))
        await connection.execute(
            delete(share_state).where(share_state.c.topic_id == found.topic_id)
        )
        changes.deleted_topic_ids.add(found.topic_id)
        return TopicResult(name=found.name, topic_id=KafkaUuid(found.topic_id.bytes))

    async def _grown(
        self, changes: ClusterTransaction, new: NewPartitions, validate_only: bool
    ) -> TopicResult:
        try:
            found = await _topic(changes.connection, topic.c.name == new.name, new.name)
            if refusal := in_use_error(found.name, found.configs):
                raise refusal
            added = await self._maker.of_grown(changes.connection, found, new)
        except AquiferError as error:
            return TopicResult.failed(new.name, error)
        if not validate_only:
            topic_id = to_uuid(found.topic_id)
            await insert_partitions(changes.connection, topic_id, added)
            changes.topic_ids.add(topic_id)
        grown = TopicInfo(
            topic_id=found.topic_id,
            name=found.name,
            partitions=found.partitions + added,
            configs=found.configs,
        )
        return TopicResult(name=new.name, topic_id=found.topic_id, topic=grown)


async def _find_recovered(connection: AsyncConnection, new: NewTopic) -> TopicInfo | None:
    """The topic with this name and id, if its expiration is still paused and its replicas fit the request."""
    if new.topic_id is None or new.assignments:
        return None
    found = await load_topics(
        connection,
        topic.c.topic_id == to_uuid(new.topic_id),
        topic.c.name == new.name,
        topic.c.configs.contains({EXPIRATION_PAUSED: "true"}),
    )
    fits = found and new.replication_factor in (-1, len(found[0].partitions[0].replicas))
    return found[0] if fits else None


async def _initial_configs(connection: AsyncConnection, new: NewTopic) -> dict[str, str]:
    """Pauses expiration if existing remote segments would fall under the default retention."""
    if new.topic_id is not None and "retention.ms" not in new.configs:
        uses_topic = await connection.scalar(STATE_IN_USE)
        evidence = remote_log_partition if uses_topic else remote_log_segment
        has_segments = exists().where(evidence.c.topic_id == to_uuid(new.topic_id))
        if await connection.scalar(select(has_segments)):
            return {EXPIRATION_PAUSED: "true", **new.configs}
    return dict(new.configs)


async def insert_topic(changes: ClusterTransaction, made: TopicInfo) -> None:
    """Stores a validated topic."""
    topic_id = to_uuid(made.topic_id)
    await changes.connection.execute(
        insert(topic).values(
            topic_id=topic_id,
            name=made.name,
            collision_name=collision_name(made.name),
            configs=dict(made.configs),
        )
    )
    await insert_partitions(changes.connection, topic_id, made.partitions)
    changes.topic_ids.add(topic_id)


async def _topic(
    connection: AsyncConnection, condition: ColumnElement[bool], name: str
) -> TopicInfo:
    found = await load_topics(connection, condition)
    if not found:
        raise _no_topic(name)
    return found[0]


def _no_topic(name: str) -> RemoteResourceNotFoundError:
    return RemoteResourceNotFoundError(
        f"topic {name!r} does not exist",
        reason=ErrorReason.TOPIC_NOT_FOUND,
        metadata={"topic": name},
    )


def _existing_id(error: AquiferError) -> KafkaUuid | None:
    text = error.metadata.get("topicId")
    return KafkaUuid.parse(text) if text else None
