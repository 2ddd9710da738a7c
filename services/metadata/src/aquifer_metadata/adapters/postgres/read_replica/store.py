"""Keeps a read replica's topics in its own PostgreSQL database.

A read replica's partitions are placed like coordinated ones: each on one broker, its home. An
`EpochFloor` is the lowest leader epoch that a partition may have, and is unrelated to the WAL's
floor.
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_OF, EpochFloor, SourceTopic
from aquifer_core.cluster_metadata.topology import BrokerInfo, PartitionInfo, TopicInfo
from aquifer_core.config.protection import with_protection
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.ids import KafkaUuid
from sqlalchemy import delete, func, select, text, update
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.rows import (
    has_id_of,
    insert_partitions,
    load_brokers,
    load_topics,
    to_uuid,
)
from aquifer_metadata.adapters.postgres.cluster.topics import insert_topics
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.read_replica.guards import source_of
from aquifer_metadata.adapters.postgres.read_replica.protection import record_protection
from aquifer_metadata.adapters.postgres.tables import broker, read_replica, topic, topic_partition
from aquifer_metadata.domain.partitions import homes
from aquifer_metadata.domain.read_replica.ports import ReadReplicaState

_IS_USED: Final = text("""
SELECT EXISTS (SELECT FROM broker) OR EXISTS (SELECT FROM topic) OR EXISTS (SELECT FROM remote_store)
  OR EXISTS (SELECT FROM remote_log_partition) OR EXISTS (SELECT FROM kafka_broker) OR EXISTS (SELECT FROM group_offset)
""")
_BIND: Final = text("""
INSERT INTO read_replica VALUES (1, :source, now(), '')
ON CONFLICT (id) DO UPDATE SET source_cluster_id = :source, reported_at = now(), report = ''
""")
_STATE: Final = Query(
    ReadReplicaState,
    text("""
    SELECT source_cluster_id, report,
      greatest(0, 1000 * extract(epoch FROM now() - reported_at))::bigint AS age_ms
    FROM read_replica
    """),
)
_RAISE_EPOCHS: Final = text("""
UPDATE topic_partition p
SET leader_epoch = f.leader_epoch, partition_epoch = partition_epoch + 1
FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]), CAST(:epochs AS int[]))
  f (topic_id, partition, leader_epoch)
WHERE (p.topic_id, p.partition) = (f.topic_id, f.partition) AND p.leader_epoch < f.leader_epoch
RETURNING p.topic_id
""")
_EPOCH_LEAD: Final = 1 << 20
"""Keeps a partition's epoch above those of later elections at the source, which a consumer may
bring along when it moves over.
"""
_MAX_FORMER_TOPICS: Final = 1000
_OWN_DATABASE: Final = (
    "give the replica a metadata service with an empty database, and name it in "
    "aquifer.metadata.endpoints"
)


class SqlReadReplicaStore:
    """Implements `ReadReplicaStore`."""

    def __init__(self, database: Database, signal: ChangeSignal) -> None:
        self._database = database
        self._signal = signal
        # The homes of removed topics, by name. Only a former home can tell that a consumer's
        # position is of the deleted topic.
        self._former_homes: dict[str, Sequence[int]] = {}

    async def bind(self, source_cluster_id: str) -> None:
        """Marks this database, which must be unused, as a read replica of a source. Idempotent.

        Raises:
            InvalidConfigurationError: The database is the source's own, or another cluster uses it.
        """

        async def work(connection: AsyncConnection) -> None:
            own_id = (await change_log.begin(connection)).cluster_id
            if (source := await source_of(connection)) == source_cluster_id:
                return
            if own_id == source_cluster_id or await connection.scalar(_IS_USED):
                owner = f"a read replica of cluster {source}" if source else "another cluster"
                raise InvalidConfigurationError(
                    f"the replica's metadata service belongs to {owner}; {_OWN_DATABASE}"
                )
            await connection.execute(_BIND, {"source": source_cluster_id})

        await self._database.write(work)

    async def alter(
        self,
        broker_epoch: int,
        removed: Sequence[KafkaUuid],
        topics: Sequence[SourceTopic],
        floors: Sequence[EpochFloor],
    ) -> int:
        """Removes, adds and extends topics, raises leader epochs to `floors`, and returns the cluster version.

        `broker_epoch` is that of the calling broker. Any broker may raise leader epochs, but
        `removed` and `topics` are ignored unless the caller is the live broker with the highest
        broker epoch.
        """

        async def work(connection: AsyncConnection) -> int:
            changes = await change_log.begin(connection)
            if (source := await source_of(connection)) is None:
                raise InvalidConfigurationError(
                    f"this metadata service is not that of a read replica; {_OWN_DATABASE}"
                )
            live = await load_brokers(connection, broker.c.alive)
            if live and broker_epoch == max(broker.broker_epoch for broker in live):
                await self._remember_homes(connection, removed)
                await _remove(changes, removed)
                await _add(changes, topics, live, source, self._former_homes)
            await _raise_epochs(changes, floors)
            return await changes.finish()

        version = await self._database.write_contended(work)
        self._signal.changed(CLUSTER)
        return version

    async def report(self, report: bytes) -> None:
        statement = update(read_replica).values(report=report, reported_at=func.now())
        await self._database.execute(statement)

    async def state(self) -> ReadReplicaState:
        rows = await self._database.fetch(_STATE)
        return rows[0] if rows else ReadReplicaState()

    async def _remember_homes(
        self, connection: AsyncConnection, topic_ids: Sequence[KafkaUuid]
    ) -> None:
        """Remembers the homes of topics that are about to be removed, for new topics of the same names.

        Only the last `_MAX_FORMER_TOPICS` names are kept.
        """
        if not topic_ids:
            return
        named = has_id_of(topic.c.topic_id, map(to_uuid, topic_ids[:_MAX_FORMER_TOPICS]))
        for removed in await load_topics(connection, named):
            # Removing the name first moves it to the end of the dict, where the newest names are.
            self._former_homes.pop(removed.name, None)
            self._former_homes[removed.name] = [info.leader for info in removed.partitions]
        for name in list(self._former_homes)[:-_MAX_FORMER_TOPICS]:
            del self._former_homes[name]


async def _remove(changes: ClusterTransaction, topic_ids: Sequence[KafkaUuid]) -> None:
    if topic_ids:
        for table in (topic_partition, topic):
            named = has_id_of(table.c.topic_id, map(to_uuid, topic_ids))
            deletion = delete(table).where(named).returning(table.c.topic_id)
            changes.deleted_topic_ids.update(await changes.connection.scalars(deletion))


async def _add(
    changes: ClusterTransaction,
    topics: Sequence[SourceTopic],
    brokers: Sequence[BrokerInfo],
    source: str,
    former_homes: Mapping[str, Sequence[int]],
) -> None:
    """Creates the topics and partitions of the source that this read replica lacks.

    Also records whether the source protects each topic with ACLs. `source` is the source's cluster
    id. `former_homes` has the partitions' homes of removed topics, by name; a new partition gets
    its former home if that broker can still be one.
    """
    if not topics:
        return
    connection, leader = changes.connection, topic_partition.c.leader
    wanted = {topic.topic_id: topic for topic in topics}
    known = await load_topics(connection, has_id_of(topic.c.topic_id, map(to_uuid, wanted)))
    present = {topic.topic_id: topic.partitions for topic in known}
    await record_protection(changes, [(info, wanted[info.topic_id].is_protected) for info in known])
    counts = await connection.execute(select(leader, func.count()).group_by(leader))
    partitions_per_broker: Counter[int] = Counter(dict(counts.all()))
    possible_homes = homes.candidates(brokers)
    new_topics, added_partitions = [], []
    for source_topic in wanted.values():
        existing = present.get(source_topic.topic_id, ())
        new_partition_numbers = range(len(existing), source_topic.partitions)
        # Clients ignore a leader epoch below one that they have seen. The new epoch must therefore
        # be above the epochs in the source's batches. It must also be above the epochs that this
        # read replica used before it last removed the topic. Adding the cluster version ensures
        # that, because an epoch rises by at most one in each version.
        epoch = max(source_topic.leader_epoch, _EPOCH_LEAD) + changes.version
        created = homes.created(
            new_partition_numbers, brokers, present=existing, load=partitions_per_broker
        )
        created = _on_former_homes(
            created, former_homes.get(source_topic.name, ()), possible_homes, epoch
        )
        partitions_per_broker.update(info.leader for info in created)
        if existing:
            added_partitions += [(to_uuid(source_topic.topic_id), info) for info in created]
        else:
            configs = with_protection({READ_REPLICA_OF: source}, source_topic.is_protected)
            new_topics.append(
                TopicInfo(
                    topic_id=source_topic.topic_id,
                    name=source_topic.name,
                    partitions=created,
                    configs=configs,
                )
            )
    await insert_topics(changes, new_topics)
    if added_partitions:
        await insert_partitions(connection, added_partitions)
        changes.topic_ids.update(topic_id for topic_id, _ in added_partitions)


def _on_former_homes(
    partitions: Sequence[PartitionInfo],
    former_homes: Sequence[int],
    possible_homes: Collection[int],
    leader_epoch: int,
) -> tuple[PartitionInfo, ...]:
    """Returns new partitions with `leader_epoch`, each moved to its former home where possible.

    `former_homes` has the homes of a removed topic of the same name, by partition number. A
    partition keeps its proposed home unless its former home is among `possible_homes`.
    """
    reusable = {number: home for number, home in enumerate(former_homes) if home in possible_homes}
    return tuple(
        _placed(info, reusable.get(info.partition, info.leader), leader_epoch)
        for info in partitions
    )


def _placed(info: PartitionInfo, home: int, leader_epoch: int) -> PartitionInfo:
    return replace(info, replicas=(home,), isr=(home,), leader=home, leader_epoch=leader_epoch)


async def _raise_epochs(changes: ClusterTransaction, floors: Sequence[EpochFloor]) -> None:
    """Raises each partition's leader epoch to the given minimum, if it is lower."""
    if floors:
        values = {
            "topic_ids": [to_uuid(floor.topic_id) for floor in floors],
            "partitions": [floor.partition for floor in floors],
            "epochs": [floor.leader_epoch for floor in floors],
        }
        changes.topic_ids.update(await changes.connection.scalars(_RAISE_EPOCHS, values))
