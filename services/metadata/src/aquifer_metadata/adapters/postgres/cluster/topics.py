"""Creates, deletes and extends topics.

Every other change of the cluster waits for these transactions, so a request costs few queries per
topic.

A request may give a topic's id. That restores a topic from the trash, configures one that a rebuild
has recovered, or creates one that continues the id's remote segments. A *collision name* treats '.'
and '_' alike, and no two topics may share one. As in Kafka, a partition count or replication factor
of -1 asks for the default.
"""

import asyncio
import uuid
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from aquifer_core.cluster_metadata.metadata_topic import STATE_CONFIG
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import (
    NewPartitions,
    NewTopic,
    PartitionInfo,
    TopicInfo,
    TopicResult,
)
from aquifer_core.cluster_metadata.trash import TRASH_ENABLE
from aquifer_core.config.declared import configs_to_store, with_factor
from aquifer_core.config.linked import is_being_copied, link_of
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_coordinated
from aquifer_core.errors import (
    AlreadyExistsError,
    AquiferError,
    ErrorReason,
    InvalidRequestError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import KafkaUuid
from aquifer_core.ports import Clock
from aquifer_core.text.escaping import shortened
from sqlalchemy import exists, select, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log as cluster_log
from aquifer_metadata.adapters.postgres.cluster import deleted_topics, known_topics
from aquifer_metadata.adapters.postgres.cluster.bounds import begin_bounds
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.compaction import check_may_compact
from aquifer_metadata.adapters.postgres.cluster.config_space import ConfigSpace
from aquifer_metadata.adapters.postgres.cluster.new_partitions import (
    PartitionFactory,
    TopicDefaults,
)
from aquifer_metadata.adapters.postgres.cluster.rows import (
    from_uuid,
    has_id_of,
    has_text_of,
    insert_partitions,
    load_broker_defaults,
    load_hosted_topics,
    load_some_configs,
    load_topics,
    to_uuid,
)
from aquifer_metadata.adapters.postgres.conversion.start import admit_conversion
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database, Work
from aquifer_metadata.adapters.postgres.hosted_topics import hosted_topic
from aquifer_metadata.adapters.postgres.journal.coordinators import require_coordinator
from aquifer_metadata.adapters.postgres.journal.new_logs import start_logs
from aquifer_metadata.adapters.postgres.read_replica.guards import check_topics_writable
from aquifer_metadata.adapters.postgres.remote_log.ownership import STATE_IN_USE
from aquifer_metadata.adapters.postgres.tables import (
    remote_log_partition,
    remote_log_segment,
    topic,
)
from aquifer_metadata.adapters.postgres.trash import restoring
from aquifer_metadata.domain.broker_defaults import BrokerDefaults
from aquifer_metadata.domain.cluster import TopicResults
from aquifer_metadata.domain.metadata_topic import check_protected_configs, in_use_error
from aquifer_metadata.domain.partitions import placement
from aquifer_metadata.domain.topic_names import check_new_name, check_topic_name, collision_name
from aquifer_metadata.domain.trash import TrashPolicy

_TOPICS_PER_INSERT = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class _Creation:
    """One CreateTopics transaction.

    Attributes:
        taken: Name and id, by collision name, of the topics that the request could collide with.
        unwritten: Accepted topics that are yet to be inserted.
        given_ids: The ids that the request has named, except those of topics from the trash.
    """

    changes: ClusterTransaction
    defaults: BrokerDefaults
    factory: PartitionFactory
    space: ConfigSpace
    validate_only: bool
    taken: dict[str, tuple[str, KafkaUuid]]
    unwritten: list[TopicInfo] = field(default_factory=list)
    given_ids: list[uuid.UUID] = field(default_factory=list)

    async def flush(self) -> None:
        await insert_topics(self.changes, self.unwritten)
        self.unwritten.clear()

    async def check(self, configs: Mapping[str, str]) -> None:
        self.defaults.check(configs)
        check_protected_configs({}, configs)
        await check_may_compact(self.changes.connection, configs, {})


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
        trash: TrashPolicy | None = None,
    ) -> None:
        self._trash = trash or TrashPolicy()
        self._database = database
        self._signal = signal
        self._defaults = defaults
        self._clock = clock
        self._trace_id = trace_id

    @property
    def max_partitions(self) -> int:
        return self._defaults.max_partitions

    async def creation_defaults(self) -> Mapping[str, str]:
        counts = await self._database.read(PartitionFactory(self._defaults).default_counts)
        return {key: str(agreed.value) for key, agreed in counts.items() if agreed.is_certain}

    async def create(self, topics: Sequence[NewTopic], *, validate_only: bool) -> TopicResults:
        return await self._write(
            partial(self.create_within, topics=topics, validate_only=validate_only)
        )

    async def create_within(
        self,
        connection: AsyncConnection,
        topics: Sequence[NewTopic],
        *,
        validate_only: bool = False,
    ) -> TopicResults:
        """Creates topics as part of a larger transaction, and returns a result for each.

        Accepted topics are collected and inserted in batches.
        """
        creation = _Creation(
            changes=await cluster_log.begin(connection),
            defaults=await load_broker_defaults(connection),
            factory=PartitionFactory(self._defaults),
            space=ConfigSpace(connection),
            validate_only=validate_only,
            taken=await _load_taken_names(connection, topics),
        )
        counts = [await creation.factory.count_of(connection, new) for new in topics]
        creation.factory.check_total((0, count) for count in counts)
        results = []
        for new in topics:
            # The checks of a given id read the tables, which must have the earlier topics by then.
            if new.topic_id is not None or len(creation.unwritten) >= _TOPICS_PER_INSERT:
                await creation.flush()
            results.append(await self._create_one(creation, new))
            await asyncio.sleep(0)
        await creation.flush()
        # Tell the audit that the logs start at offset 0. That holds only for topics with a
        # generated id, because a topic with a given id may continue an earlier log.
        generated_ids = [
            to_uuid(result.topic.topic_id)
            for result, new in zip(results, topics, strict=True)
            if not new.topic_id and result.topic
        ]
        await begin_bounds(connection, generated_ids)
        await known_topics.note_given_ids(connection, creation.given_ids)
        return TopicResults(results=tuple(results), version=await creation.changes.finish())

    async def delete(self, names: Sequence[str], topic_ids: Sequence[KafkaUuid]) -> TopicResults:
        async def work(connection: AsyncConnection) -> TopicResults:
            changes = await cluster_log.begin(connection)
            results = await self.delete_within(changes, names, topic_ids)
            return TopicResults(results=tuple(results), version=await changes.finish())

        return await self._write(work)

    async def delete_within(
        self, changes: ClusterTransaction, names: Sequence[str], topic_ids: Sequence[KafkaUuid]
    ) -> list[TopicResult]:
        """Deletes topics by name and by id, as part of a larger change.

        Returns a result for each name, followed by one for each id. If the request names a topic
        twice, the second result says that the topic does not exist.
        """
        connection = changes.connection
        named = has_text_of(topic.c.name, names)
        named |= has_id_of(topic.c.topic_id, map(to_uuid, topic_ids))
        rows = await connection.execute(select(topic.c.topic_id, topic.c.name).where(named))
        name_of = {row.topic_id: row.name for row in rows}
        id_of = {name: topic_id for topic_id, name in name_of.items()}
        keys = (STATE_CONFIG, REMOTE_STORAGE_ENABLE, TRASH_ENABLE)
        configs = await load_some_configs(
            connection, keys, has_id_of(hosted_topic.c.topic_id, name_of)
        )
        to_delete: dict[uuid.UUID, str] = {}

        def queue_deletion(
            topic_id: uuid.UUID | None, name: str, requested_id: KafkaUuid | None
        ) -> TopicResult:
            """Adds a topic to `to_delete` if it may be deleted, and returns its result.

            The request gave `name` or `requested_id`. `topic_id` is None for an unknown name.
            """
            if topic_id is None or topic_id not in name_of or topic_id in to_delete:
                return TopicResult.failed(name, _no_topic(str(requested_id or name)), requested_id)
            name = name_of[topic_id]
            if error := in_use_error(name, configs[topic_id]):
                return TopicResult.failed(name, error, requested_id)
            to_delete[topic_id] = name
            return TopicResult(name=name, topic_id=from_uuid(topic_id))

        results = [queue_deletion(id_of.get(name), name, None) for name in names]
        results += [queue_deletion(to_uuid(topic_id), "", topic_id) for topic_id in topic_ids]
        if to_delete:
            await self._remove(changes, to_delete, configs)
        return results

    async def add_partitions(
        self, topics: Sequence[NewPartitions], *, validate_only: bool
    ) -> TopicResults:
        """Adds partitions to topics in one transaction, and returns a result for each request."""

        async def work(connection: AsyncConnection) -> TopicResults:
            changes = await cluster_log.begin(connection)
            named = has_text_of(topic.c.name, (new.name for new in topics))
            by_name = {topic.name: topic for topic in await load_topics(connection, named)}
            factory = PartitionFactory(self._defaults)
            factory.check_total(
                (len(by_name[new.name].partitions), new.total_count)
                for new in topics
                if new.name in by_name
            )
            results, extended = [], set()
            for new in topics:
                if new.name not in by_name:
                    result = TopicResult.failed(new.name, _no_topic(new.name))
                elif new.name in extended:
                    twice = InvalidRequestError("a request can extend a topic only once")
                    result = TopicResult.failed(new.name, twice)
                else:
                    result = await _grown(changes, factory, by_name[new.name], new, validate_only)
                has_succeeded = result.reason is None
                if has_succeeded:
                    extended.add(new.name)
                results.append(result)
                await asyncio.sleep(0)
            return TopicResults(results=tuple(results), version=await changes.finish())

        return await self._write(work)

    async def _write(self, work: Work[TopicResults]) -> TopicResults:
        """Runs `work` in a transaction that is rolled back if topics may not be changed now."""

        async def checked(connection: AsyncConnection) -> TopicResults:
            results = await work(connection)
            # The check comes last, so that it runs under the cluster's lock, which `work` takes.
            await check_topics_writable(connection)
            return results

        results = await self._database.write_contended(checked)
        self._signal.changed(CLUSTER)
        return results

    async def _create_one(self, creation: _Creation, new: NewTopic) -> TopicResult:
        """Creates one topic, or restores it if its id is in the trash. An error becomes its result."""
        connection = creation.changes.connection
        try:
            check_topic_name(new.name)
            if new.topic_id:
                in_trash = await restoring.find_kept(connection, to_uuid(new.topic_id))
                if in_trash:
                    return await self._restore_from_trash(creation, in_trash, new)
            # A request to restore a topic must not create an empty one in place of an erased topic.
            # If the topic was restored already, `_create_new` handles it as an existing topic.
            ids = [to_uuid(new.topic_id)] if new.topic_id else []
            if new.from_trash and not await load_hosted_topics(connection, ids):
                cause = f"topic {new.name!r} has just been erased from the trash"
                return TopicResult(name=new.name, reason=ErrorReason.TOPIC_NOT_FOUND, message=cause)
            return await self._create_new(creation, new)
        except AquiferError as error:
            return TopicResult.failed(new.name, error, _existing_id(error))

    async def _create_new(self, creation: _Creation, given: NewTopic) -> TopicResult:
        """Validates a topic that is not in the trash, builds its partitions, and queues its insertion.

        `given` is the topic as requested, and `new` is the same with defaults applied. If a rebuild
        has already recovered the topic under this id, that topic is configured instead.
        """
        connection, new = creation.changes.connection, given
        is_brand_new = new.topic_id is None and collision_name(new.name) not in creation.taken
        if is_brand_new:  # It becomes coordinated by default if all brokers are stateless.
            new = await creation.factory.with_default_mode(connection, new)
        new = await known_topics.with_tiering(connection, new)
        new = replace(new, configs=configs_to_store(new.configs))
        await creation.check(new.configs)
        if (recovered := await _find_recovered(connection, new)) is not None:
            return await _configure_recovered(creation, recovered, given)
        _refuse_existing(creation.taken, new.name)
        check_new_name(new)
        partitions = await creation.factory.of_new(connection, new)
        new = await creation.factory.with_declared_factor(connection, new)
        if new.topic_id is not None:
            # The id may have earlier data, so the leader epochs must start above that data's.
            partitions = await known_topics.attached(connection, new, partitions)
            if not is_coordinated(new.configs):
                partitions = await known_topics.above_deleted(connection, partitions)
        elif is_coordinated(new.configs):
            await require_coordinator(connection)
        await creation.space.take(new.configs, {})  # checks the limit on the size of all configs
        topic_id = KafkaUuid.ZERO
        if not creation.validate_only:
            topic_id = new.topic_id or KafkaUuid.random()
        created = TopicInfo(
            topic_id=topic_id,
            name=new.name,
            partitions=partitions,
            configs=await _initial_configs(connection, new),
        )
        if not creation.validate_only:
            creation.taken[collision_name(created.name)] = created.name, created.topic_id
            creation.unwritten.append(created)
            if new.topic_id is not None:
                creation.given_ids.append(to_uuid(new.topic_id))
                # The id's remote partitions may be marked for deletion, and must be kept.
                await known_topics.take_deletion_back(
                    connection, new.topic_id, now_ms=self._clock.now_ms(), trace_id=self._trace_id()
                )
        return TopicResult(name=new.name, topic_id=created.topic_id, topic=created)

    async def _restore_from_trash(
        self, creation: _Creation, kept: restoring.KeptTopic, given: NewTopic
    ) -> TopicResult:
        """Restores a topic from the trash, with the settings and extra partitions of the request.

        `kept` is the topic in the trash, and `given` is the request. All checks precede the first
        write, because a refusal does not roll back the transaction.
        """
        changes, factory = creation.changes, creation.factory
        connection = changes.connection
        if kept.name != given.name:
            raise InvalidRequestError(
                (
                    f"topic id {given.topic_id} belongs to the deleted topic {kept.name!r}, which "
                    "returns only under that name"
                ),
                reason=ErrorReason.INVALID_TOPIC,
                metadata={"topic": given.name},
            )
        new = replace(given, configs=kept.configs_for(given))
        await creation.check(new.configs)
        _refuse_existing(creation.taken, new.name)
        check_new_name(new)
        partitions = await restoring.partitions_of(connection, kept, factory)
        kept.check_partitions(given, partitions)
        if is_coordinated(new.configs) and given.replication_factor != -1:
            placement.check_unused_factor(given.replication_factor)
        new = await factory.with_declared_factor(connection, new)
        restored = TopicInfo(
            topic_id=KafkaUuid.ZERO, name=new.name, partitions=partitions, configs=dict(new.configs)
        )
        added = await _extra_partitions(creation, restored, given)
        await creation.space.take(new.configs, {})
        if not creation.validate_only:
            # `reveal` needs a hidden topic, which brokers host. A saved topic is only a description
            # in the trash, so it is turned into a hidden one first.
            if kept.saved:
                now_ms, trace_id = self._clock.now_ms(), self._trace_id()
                await restoring.hide(changes, kept, partitions, now_ms=now_ms, trace_id=trace_id)
            restored = await restoring.reveal(changes, kept, new.configs)
            await _insert_added(changes, restored, added)
            creation.taken[collision_name(restored.name)] = restored.name, restored.topic_id
        restored = replace(restored, partitions=restored.partitions + added)
        return TopicResult(name=new.name, topic_id=restored.topic_id, topic=restored)

    async def _remove(
        self,
        changes: ClusterTransaction,
        names: Mapping[uuid.UUID, str],
        configs: Mapping[uuid.UUID, Mapping[str, str]],
    ) -> None:
        """Deletes topics, given as names by id.

        A topic with a grace period goes to the trash. Any other loses its partitions, and its
        remote data may be deleted at once.
        """
        connection, now_ms = changes.connection, self._clock.now_ms()
        rules = self._trash.rules()
        trashed = {
            topic_id
            for topic_id, name in names.items()
            if rules.grace_ms_of(name, configs[topic_id])
        }
        await deleted_topics.keep(connection, trashed, now_ms=now_ms, grace_ms=rules.grace_ms)
        erased = {topic_id: names[topic_id] for topic_id in names if topic_id not in trashed}
        tiered = {topic_id for topic_id in erased if REMOTE_STORAGE_ENABLE in configs[topic_id]}
        await deleted_topics.remove_partitions(
            changes, erased, tiered, now_ms=now_ms, trace_id=self._trace_id()
        )
        await deleted_topics.remove_names(changes, names)
        if rules.grace_ms:
            # Managers would otherwise wait for the grace period before they delete remote data.
            await deleted_topics.make_due(connection, erased.keys())


async def _extra_partitions(
    creation: _Creation, restored: TopicInfo, given: NewTopic
) -> tuple[PartitionInfo, ...]:
    """Builds the partitions that the request `given` asks for beyond those of a restored topic."""
    present_count = len(restored.partitions)
    wanted_count = len(given.assignments) or given.num_partitions
    if wanted_count <= present_count:
        return ()
    assignments = {
        number: replicas
        for number, replicas in given.assignments.items()
        if number >= present_count
    }
    growth = NewPartitions(name=restored.name, total_count=wanted_count, assignments=assignments)
    return await creation.factory.of_grown(creation.changes.connection, restored, growth)


async def _configure_recovered(
    creation: _Creation, existing: TopicInfo, new: NewTopic
) -> TopicResult:
    """Applies a request's settings and extra partitions to a topic that a rebuild has just restored.

    The topic exists already, so a request to create it by id would otherwise fail.
    """
    changes = creation.changes
    configs = configs_to_store({**existing.configs, **new.configs}, existing.configs, new.configs)
    if is_coordinated(configs) and new.replication_factor != -1:
        placement.check_unused_factor(new.replication_factor)
        configs = with_factor(configs, new.replication_factor)
    await admit_conversion(
        changes.connection, existing.name, before=existing.configs, after=configs
    )
    creation.defaults.check(configs, existing.configs)
    check_protected_configs(existing.configs, configs)
    await creation.space.take(configs, existing.configs)
    if new.num_partitions > len(existing.partitions):
        more = NewPartitions(name=new.name, total_count=new.num_partitions)
        grown = await _grown(changes, creation.factory, existing, more, creation.validate_only)
        if grown.topic is None:
            return grown
        existing = grown.topic
    if not creation.validate_only:
        statement = update(topic).where(topic.c.name == new.name).values(configs=configs)
        await changes.connection.execute(statement)
        changes.topic_ids.add(to_uuid(existing.topic_id))
    return TopicResult(
        name=new.name, topic_id=existing.topic_id, topic=replace(existing, configs=configs)
    )


async def _load_taken_names(
    connection: AsyncConnection, topics: Sequence[NewTopic]
) -> dict[str, tuple[str, KafkaUuid]]:
    """Returns the name and id of each existing topic that collides with a new one, by collision name."""
    # A name with NUL is refused as illegal, without failing the other topics.
    names = (collision_name(new.name) for new in topics if "\0" not in new.name)
    query = select(topic.c.collision_name, topic.c.name, topic.c.topic_id)
    rows = await connection.execute(query.where(has_text_of(topic.c.collision_name, names)))
    return {row.collision_name: (row.name, from_uuid(row.topic_id)) for row in rows}


def _refuse_existing(taken: Mapping[str, tuple[str, KafkaUuid]], name: str) -> None:
    """Raises if a topic in `taken` has this name or one that collides with it."""
    if (found := taken.get(collision_name(name))) is None:
        return
    found_name, found_id = found
    if found_name == name:
        # Applications match on Kafka's words.
        raise AlreadyExistsError(
            f"Topic {name!r} already exists.", metadata={"topic": name, "topicId": str(found_id)}
        )
    raise InvalidRequestError(
        f"topic {name!r} differs from {found_name!r} only in '.' and '_', which collide in metrics",
        reason=ErrorReason.INVALID_TOPIC,
        metadata={"topic": name},
    )


async def _grown(
    changes: ClusterTransaction,
    factory: PartitionFactory,
    existing: TopicInfo,
    new: NewPartitions,
    validate_only: bool,
) -> TopicResult:
    """Adds the requested partitions to a topic, and returns the grown topic or the refusal."""
    try:
        if refusal := in_use_error(existing.name, existing.configs):
            raise refusal
        if linked := link_of(existing.configs):
            raise InvalidRequestError(linked.refusal(existing.name))
        added = await factory.of_grown(changes.connection, existing, new)
    except AquiferError as error:
        return TopicResult.failed(new.name, error)
    has_given_id = await known_topics.has_given_id(changes.connection, to_uuid(existing.topic_id))
    if has_given_id and not is_coordinated(existing.configs):
        # An erased topic may have had this id, and its leader epochs must not occur again.
        added = await known_topics.above_deleted(changes.connection, added)
    if not validate_only:
        await _insert_added(changes, existing, added)
    grown = replace(existing, partitions=existing.partitions + added)
    return TopicResult(name=new.name, topic_id=existing.topic_id, topic=grown)


async def _insert_added(
    changes: ClusterTransaction, existing: TopicInfo, added: Sequence[PartitionInfo]
) -> None:
    """Stores the partitions added to a topic, and starts their logs in the journal if it is coordinated."""
    topic_id = to_uuid(existing.topic_id)
    await insert_partitions(changes.connection, [(topic_id, partition) for partition in added])
    if is_coordinated(existing.configs):
        await start_logs(changes.connection, [(topic_id, each.partition) for each in added])
    changes.topic_ids.add(topic_id)


async def _find_recovered(connection: AsyncConnection, new: NewTopic) -> TopicInfo | None:
    """Returns the topic that a rebuild has restored under the requested name and id, or None.

    Such a topic is recognized by its paused expiration. The request must have no assignments, and
    its replication factor must fit the topic.
    """
    if new.topic_id is None or new.assignments:
        return None
    matches = await load_topics(
        connection,
        topic.c.topic_id == to_uuid(new.topic_id),
        topic.c.name == new.name,
        topic.c.configs.contains({EXPIRATION_PAUSED: "true"}),
    )
    if not matches:
        return None
    recovered = matches[0]
    if is_coordinated(recovered.configs):  # It has no replicas, so any factor fits.
        return recovered
    stored_factor = len(recovered.partitions[0].replicas)
    return recovered if new.replication_factor in (-1, stored_factor) else None


async def _initial_configs(connection: AsyncConnection, new: NewTopic) -> dict[str, str]:
    """Returns a new topic's configs, with expiration paused if a default could delete its segments.

    A topic with a given id may have remote segments already. They are at risk if the request does
    not set `retention.ms`, or if they are compacted and it does not set `cleanup.policy`.
    """
    if new.topic_id is None:
        return dict(new.configs)
    risk_conditions = []
    if "retention.ms" not in new.configs:
        uses_metadata_topic = await connection.scalar(STATE_IN_USE)
        # With the metadata topic, the database knows only the partitions and not their segments.
        evidence = remote_log_partition if uses_metadata_topic else remote_log_segment
        risk_conditions = [evidence.c.topic_id == to_uuid(new.topic_id)]
    elif "cleanup.policy" not in new.configs:
        is_compacted = remote_log_segment.c.rewrite["compacted_below"].astext != "0"
        risk_conditions = [remote_log_segment.c.topic_id == to_uuid(new.topic_id), is_compacted]
    if risk_conditions and await connection.scalar(select(exists().where(*risk_conditions))):
        return {EXPIRATION_PAUSED: "true", **new.configs}
    return dict(new.configs)


async def insert_topics(changes: ClusterTransaction, topics: Collection[TopicInfo]) -> None:
    """Stores validated topics with their partitions.

    Coordinated topics also get logs in the journal, unless a link is still copying them.
    """
    if not topics:
        return
    by_id = {to_uuid(topic.topic_id): topic for topic in topics}
    rows = [
        {
            "topic_id": topic_id,
            "name": info.name,
            "collision_name": collision_name(info.name),
            "configs": dict(info.configs),
        }
        for topic_id, info in by_id.items()
    ]
    await changes.connection.execute(insert(topic), rows)
    await insert_partitions(
        changes.connection,
        [
            (topic_id, partition)
            for topic_id, info in by_id.items()
            for partition in info.partitions
        ],
    )
    await start_logs(
        changes.connection,
        [
            (topic_id, partition.partition)
            for topic_id, info in by_id.items()
            if is_coordinated(info.configs) and not is_being_copied(info.configs)
            for partition in info.partitions
        ],
    )
    changes.topic_ids.update(by_id)


def _no_topic(name: str) -> RemoteResourceNotFoundError:
    name = shortened(name)
    return RemoteResourceNotFoundError(
        f"topic {name!r} does not exist",
        reason=ErrorReason.TOPIC_NOT_FOUND,
        metadata={"topic": name},
    )


def _existing_id(error: AquiferError) -> KafkaUuid | None:
    text = error.metadata.get("topicId")
    return KafkaUuid.parse(text) if text else None
