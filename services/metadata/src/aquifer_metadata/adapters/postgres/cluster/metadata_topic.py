"""Creates the metadata topic, and moves segment metadata between it and PostgreSQL.

The *metadata topic* is a Kafka topic that holds the segment metadata instead of PostgreSQL. Its
state, kept among its configs, goes from NEW or EXPORTING (from PostgreSQL) to ACTIVE, and then
through IMPORTING (to PostgreSQL) to RETIRED. PostgreSQL takes segment writes only while the topic
is absent or RETIRED.
"""

from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.metadata_topic import (
    STATE_CONFIG,
    USE_POSTGRESQL,
    PartitionSnapshot,
    TopicState,
    find_metadata_topic,
    state_of,
    wrong_backend,
)
from aquifer_core.cluster_metadata.topology import BrokerInfo, NewTopic, TopicInfo
from aquifer_core.errors import ConcurrentUpdateError, InvalidRequestError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState
from sqlalchemy import delete, exists, insert, select, text, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres import tables
from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.compaction import check_may_export
from aquifer_metadata.adapters.postgres.cluster.new_partitions import (
    PartitionFactory,
    TopicDefaults,
)
from aquifer_metadata.adapters.postgres.cluster.rows import (
    from_uuid,
    load_brokers,
    load_topics,
    to_uuid,
)
from aquifer_metadata.adapters.postgres.cluster.topics import insert_topics
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database, Work
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED
from aquifer_metadata.adapters.postgres.links.guards import check_no_link
from aquifer_metadata.adapters.postgres.remote_log import references, write_statements
from aquifer_metadata.adapters.postgres.remote_log.ownership import SqlSegmentOwnership
from aquifer_metadata.adapters.postgres.remote_log.rows import partition_key, segment_values
from aquifer_metadata.adapters.postgres.tables import remote_log_partition, topic
from aquifer_metadata.domain.metadata_topic import check_transition, initial_configs
from aquifer_metadata.domain.topic_names import check_topic_name, collision_name

_OURS: Final = f"""(
  SELECT * FROM remote_log_partition p WHERE coalesce(
    delete_state < {RemotePartitionDeleteState.DELETE_PARTITION_FINISHED:d},
    EXISTS (SELECT FROM {HOSTED} t WHERE t.topic_id = p.topic_id))) ours"""
_SEGMENTS: Final = f"{_OURS} JOIN remote_log_segment USING (topic_id, partition)"
_PARTITIONS: Final = text(f"SELECT * FROM {_OURS} ORDER BY topic, topic_id, partition")
_HAS_METADATA: Final = text(f"""
SELECT EXISTS (SELECT FROM {_SEGMENTS}) OR EXISTS (SELECT FROM {_OURS} WHERE earliest_log_offset IS NOT NULL)
""")
_VERSION_SUM: Final = text(f"SELECT mod(coalesce(sum(version), 0), {2**63}) FROM {_OURS}")
_SEGMENT_COUNT: Final = text(f"SELECT count(*) FROM {_SEGMENTS}")


class SqlMetadataTopicStore:
    """Implements `MetadataTopicStore`."""

    def __init__(
        self, database: Database, signal: ChangeSignal, defaults: TopicDefaults, clock: Clock
    ) -> None:
        self._database = database
        self._signal = signal
        self._defaults = defaults
        self._clock = clock
        self.ownership = SqlSegmentOwnership(database)

    async def describe(self) -> tuple[TopicInfo | None, list[BrokerInfo]]:
        async def work(connection: AsyncConnection) -> tuple[TopicInfo | None, list[BrokerInfo]]:
            live = [broker for broker in await load_brokers(connection) if broker.alive]
            return await _find(connection), live

        return await self._database.snapshot(work)

    async def create(self, new: NewTopic, *, validate_only: bool) -> None:
        """Creates the metadata topic as NEW, for a cluster without segments.

        Does nothing if the topic exists and is not RETIRED. Fails if PostgreSQL has the segment
        metadata.
        """

        async def work(connection: AsyncConnection) -> None:
            changes = await change_log.begin(connection)
            existing = await _find(connection)
            if state_of(existing) is not TopicState.RETIRED:  # an absent topic counts as RETIRED
                return
            # A RETIRED topic shows that the segment metadata was moved to PostgreSQL.
            if existing is not None or await connection.scalar(_HAS_METADATA):
                raise wrong_backend(
                    f"this cluster has its segment metadata in PostgreSQL; {USE_POSTGRESQL}."
                    " To change that, run `aquifer metadata export --bootstrap-server HOST:PORT` afterwards"
                )
            await _check_name(connection, new.name)
            await check_may_export(connection)
            await check_no_link(connection)
            if not validate_only:
                await self._insert(changes, new, TopicState.NEW)

        await self._change(work)

    async def begin_export(self, new: NewTopic) -> None:
        """Creates the metadata topic as EXPORTING, in place of any retired or half-exported one."""

        async def work(connection: AsyncConnection) -> None:
            changes = await change_log.begin(connection)
            if (existing := await _find(connection)) is not None:
                if state_of(existing) not in (TopicState.EXPORTING, TopicState.RETIRED):
                    raise wrong_backend(f"the segment metadata is already in {existing.name!r}")
                topic_id = to_uuid(existing.topic_id)
                for table in (tables.topic_partition, topic):
                    await connection.execute(delete(table).filter_by(topic_id=topic_id))
                changes.deleted_topic_ids.add(topic_id)
            await _check_name(connection, new.name)
            await check_may_export(connection)
            await check_no_link(connection)
            await self._insert(changes, new, TopicState.EXPORTING)

        await self._change(work)

    async def set_state(
        self, topic_id: KafkaUuid, source: TopicState, target: TopicState, checksum: int | None
    ) -> None:
        """Moves the metadata topic from the state `source` to `target`. Idempotent.

        `checksum`, if given, detects segment metadata that changed during the move. When `source`
        is EXPORTING, it must equal the sum of the partitions' versions in PostgreSQL. Otherwise it
        must equal the number of segments there.

        Raises:
            ConcurrentUpdateError: The topic is in neither state, or the checksum differs.
        """
        check_transition(source, target)

        async def work(connection: AsyncConnection) -> None:
            changes = await change_log.begin(connection)
            if await _lock_state(connection, topic_id, source, target) == target:
                return
            query = _VERSION_SUM if source is TopicState.EXPORTING else _SEGMENT_COUNT
            if checksum is not None and checksum != await connection.scalar(query):
                raise ConcurrentUpdateError("the segment metadata changed while it was moved")
            configs = topic.c.configs.concat({STATE_CONFIG: target.value})
            statement = update(topic).filter_by(topic_id=to_uuid(topic_id))
            await connection.execute(statement.values(configs=configs))
            changes.topic_ids.add(to_uuid(topic_id))
            await changes.finish()

        await self._change(work)

    async def deletion(
        self, tip: TopicIdPartition
    ) -> tuple[RemotePartitionDeleteState | None, int]:
        """Returns a remote partition's deletion state and version; (None, 0) if it is unknown."""
        columns = remote_log_partition.c
        query = select(columns.delete_state, columns.version).filter_by(**partition_key(tip).values)
        rows = await self._database.rows(query)
        state, version = rows[0] if rows else (None, 0)
        return None if state is None else RemotePartitionDeleteState(state), version

    async def partitions(self) -> list[tuple[TopicIdPartition, int, int]]:
        """Returns the cluster's remote partitions, each with its version and highest leader epoch."""
        return [
            (
                TopicIdPartition(from_uuid(row.topic_id), row.topic, row.partition),
                row.version,
                row.highest_leader_epoch,
            )
            for row in await self._database.rows(_PARTITIONS)
        ]

    async def replace(
        self, topic_id: KafkaUuid, state: TopicState, page: PartitionSnapshot
    ) -> None:
        """Imports one page of a partition's metadata from the metadata topic into PostgreSQL.

        A page without segments resets the partition: it deletes the stored segments, and sets the
        page's offsets. Any other page adds its segments. The metadata topic must still have
        `topic_id` and be in `state`.
        """
        tip = page.topic_id_partition
        if state not in (TopicState.ACTIVE, TopicState.IMPORTING):
            raise InvalidRequestError(f"metadata cannot be replaced in state {state}")
        if any(segment.topic_id_partition != tip for segment in page.segments):
            raise InvalidRequestError(f"a segment does not belong to {tip}")
        now_ms = self._clock.now_ms()
        partition = partition_key(tip).values | {"topic": tip.topic, "leader_epoch": -1}
        origin = {  # for the segments' history
            "writer_leader_epoch": None,
            "trace_id": "",
            "now_ms": now_ms,
            "reason": "imported from the metadata topic",
        }

        async def work(connection: AsyncConnection) -> None:
            await _lock_state(connection, topic_id, state)
            # `TAKE_PARTITION` creates or locks the partition's row, and raises its version.
            if not page.segments:
                await write_statements.TAKE_PARTITION.rows(connection, partition)
                await _reset(connection, page, now_ms)
            for segment in page.segments:
                [locked] = await write_statements.TAKE_PARTITION.rows(connection, partition)
                values = segment_values(segment) | origin | {"version": locked.version}
                added = await connection.scalar(write_statements.ADD, values)
                if added and segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED:
                    await references.reference(connection, values)  # makes it visible to lookups

        await self._database.write(work)

    async def _insert(self, changes: ClusterTransaction, new: NewTopic, state: TopicState) -> None:
        """Stores the metadata topic in `state`, and finishes the cluster transaction.

        Its replication factor is lowered to the number of live brokers with disks and to the
        configured maximum. Its `min.insync.replicas` follows the factor that was asked for.
        """
        live_brokers = sum(
            broker.alive and not broker.is_stateless
            for broker in await load_brokers(changes.connection)
        )
        factor = min(
            new.replication_factor,
            live_brokers,
            self._defaults.max_replication_factor or live_brokers,
        )
        partitions = await PartitionFactory(self._defaults).of_new(
            changes.connection, replace(new, replication_factor=max(1, factor))
        )
        configs = initial_configs(state, new.replication_factor)
        created = TopicInfo(
            topic_id=KafkaUuid.random(), name=new.name, partitions=partitions, configs=configs
        )
        await insert_topics(changes, [created])
        await changes.finish()

    async def _change(self, work: Work[None]) -> None:
        await self._database.write(work)
        self.ownership.invalidate()
        self._signal.changed(CLUSTER)


async def _find(connection: AsyncConnection) -> TopicInfo | None:
    return find_metadata_topic(await load_topics(connection, topic.c.configs.has_key(STATE_CONFIG)))


async def _check_name(connection: AsyncConnection, name: str) -> None:
    """Raises unless `name` is a legal topic name that collides with no existing topic."""
    check_topic_name(name)
    if await connection.scalar(
        select(exists().where(topic.c.collision_name == collision_name(name)))
    ):
        raise wrong_backend(
            f"an ordinary topic has the name {name!r}; delete it, or choose another"
            " remote.log.metadata.topic.name (--metadata-topic for an export)"
        )


async def _lock_state(
    connection: AsyncConnection, topic_id: KafkaUuid, *expected: TopicState
) -> str:
    """Locks the metadata topic's row and returns its state, which must be one of `expected`."""
    query = select(topic.c.configs[STATE_CONFIG].astext).where(
        topic.c.topic_id == to_uuid(topic_id)
    )
    state = str(await connection.scalar(query.with_for_update()) or "deleted")
    if state not in expected:
        raise ConcurrentUpdateError(f"the metadata topic is {state}, not {expected[0]}")
    return state


async def _reset(connection: AsyncConnection, page: PartitionSnapshot, now_ms: int) -> None:
    """Deletes a partition's segments and their history, and stores the offsets that `page` has."""
    key = partition_key(page.topic_id_partition).values
    await connection.execute(
        update(remote_log_partition)
        .filter_by(**key)
        .values(
            earliest_log_offset=page.earliest_log_offset,
            history_from_version=remote_log_partition.c.version,
            history_from_ms=now_ms,
        )
    )
    for table in (
        tables.remote_log_segment,
        tables.remote_log_segment_epoch,
        tables.remote_log_segment_event,
        tables.remote_log_epoch,
    ):
        await connection.execute(delete(table).filter_by(**key))
    epoch_rows = [
        key | {"leader_epoch": epoch, "highest_offset": offset}
        for epoch, offset in page.highest_offsets.items()
    ]
    if epoch_rows:
        await connection.execute(insert(tables.remote_log_epoch), epoch_rows)
