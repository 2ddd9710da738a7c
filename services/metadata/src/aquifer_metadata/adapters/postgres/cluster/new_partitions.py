"""Decides the count, the replicas and the first leaders of new partitions.

A coordinated partition has no replicas, but a *home* (the broker that clients see as its leader)
and a shard of the journal. As in Kafka, a partition count or replication factor of -1 in a request
asks for the default.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from aquifer_core.bounds.stored import new_partitions_bound
from aquifer_core.cluster_metadata.defaults import DEFAULT_REPLICATION_FACTOR, NUM_PARTITIONS
from aquifer_core.cluster_metadata.topology import (
    BrokerInfo,
    NewPartitions,
    NewTopic,
    PartitionInfo,
    TopicInfo,
)
from aquifer_core.config.linked import is_being_copied
from aquifer_core.config.topic import DISKLESS_ENABLE, is_coordinated, is_true
from aquifer_core.errors import ErrorReason, InvalidRequestError
from aquifer_core.ids import KafkaUuid
from sqlalchemy import func, select
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import rows
from aquifer_metadata.adapters.postgres.journal.shard_choice import ShardChooser
from aquifer_metadata.adapters.postgres.tables import topic_partition
from aquifer_metadata.domain import stateless
from aquifer_metadata.domain.new_topics import DefaultCount, configs_with_factor, default_counts
from aquifer_metadata.domain.partitions import homes, leadership, placement


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicDefaults:
    """Defaults of new topics.

    Attributes:
        num_partitions, replication_factor: override the brokers' defaults, unless None.
        max_partitions: maximum partitions per topic.
        max_replication_factor: maximum replicas of a partition; None for no limit.
    """

    num_partitions: int | None = None
    replication_factor: int | None = None
    max_partitions: int = 10_000
    max_replication_factor: int | None = None


class PartitionFactory:
    """Builds the partitions of new and growing topics in one transaction; writes nothing.

    It reads each fact about the cluster once. It counts the partitions that it has built, so that
    the later topics of a request are balanced against the earlier ones.
    """

    def __init__(self, defaults: TopicDefaults) -> None:
        self._defaults = defaults
        # Each of these facts is None until it is first read from the database.
        self._brokers: tuple[BrokerInfo, ...] | None = None
        self._default_counts: dict[str, DefaultCount] | None = None
        self._drained: frozenset[int] | None = None  # ids of the brokers that are being retired
        self._cluster_partition_count: int | None = None
        self._homes_per_broker: Counter[int] | None = None
        self._shards: ShardChooser | None = None

    def check_total(self, growths: Iterable[tuple[int, int]]) -> None:
        """Checks the limit on the number of partitions that one request adds to all its topics.

        `growths` has each topic's partition count before and after the request. A topic that would
        exceed the limit per topic is left out of the total, because it is refused separately.

        Raises:
            InvalidRequestError: the request creates too many partitions (INVALID_PARTITIONS).
        """
        limit = self._defaults.max_partitions
        total = sum(after - before for before, after in growths if before < after <= limit)
        new_partitions_bound(limit).check(total)

    async def default_counts(self, connection: AsyncConnection) -> Mapping[str, DefaultCount]:
        """Returns the cluster's `num.partitions` and `default.replication.factor`, read once."""
        if self._default_counts is None:
            overrides = {
                NUM_PARTITIONS: self._defaults.num_partitions,
                DEFAULT_REPLICATION_FACTOR: self._defaults.replication_factor,
            }
            brokers = await self.brokers(connection)
            self._default_counts = default_counts(
                brokers, await rows.load_broker_defaults(connection), overrides
            )
        return self._default_counts

    async def count_of(self, connection: AsyncConnection, new: NewTopic) -> int:
        """Returns the number of partitions that a new topic asks for, or else the default."""
        if new.assignments:
            return len(new.assignments)
        if new.num_partitions != -1:
            return new.num_partitions
        if new.topic_id is not None:
            # A request that names the id may restore an earlier topic. The brokers' default is not
            # used, because extra partitions would change which partition each key goes to.
            return self._defaults.num_partitions or 1
        return (await self.default_counts(connection))[NUM_PARTITIONS].value

    async def with_default_mode(self, connection: AsyncConnection, new: NewTopic) -> NewTopic:
        """Makes the topic coordinated if every broker is stateless."""
        brokers = await self.brokers(connection)
        return replace(new, configs=stateless.with_default_mode(new.configs, brokers))

    async def with_declared_factor(self, connection: AsyncConnection, new: NewTopic) -> NewTopic:
        """Returns `new` with its replication factor recorded among its configs, if it is coordinated.

        Call this after `of_new`, which validates the factor.
        """
        if not is_coordinated(new.configs):
            return new
        default = (await self.default_counts(connection))[DEFAULT_REPLICATION_FACTOR].value
        return replace(new, configs=configs_with_factor(new, default))

    async def of_new(self, connection: AsyncConnection, new: NewTopic) -> tuple[PartitionInfo, ...]:
        """All partitions of a new topic.

        Raises:
            InvalidRequestError: the request is invalid (INVALID_PARTITIONS,
                INVALID_REPLICATION_FACTOR).
        """
        count, factor = await self.count_of(connection, new), new.replication_factor
        if factor == -1:
            factor = (await self.default_counts(connection))[DEFAULT_REPLICATION_FACTOR].value
        if not 0 < count <= self._defaults.max_partitions:
            raise self._partitions_refused(new.name, self._out_of_range(count, 1))
        if new.assignments and new.num_partitions not in (-1, len(new.assignments)):
            raise self._partitions_refused(new.name, "the count contradicts the assignments")
        return await self._added(
            connection,
            TopicInfo(topic_id=KafkaUuid.ZERO, name=new.name, partitions=(), configs=new.configs),
            count=count,
            factor=factor,
            assignments=new.assignments,
        )

    async def of_grown(
        self, connection: AsyncConnection, topic: TopicInfo, new: NewPartitions
    ) -> tuple[PartitionInfo, ...]:
        """The partitions to add to a topic.

        Raises:
            InvalidRequestError: the request is invalid (INVALID_PARTITIONS,
                INVALID_REPLICATION_FACTOR).
        """
        present = len(topic.partitions)
        count = new.total_count - present
        if count <= 0 or new.total_count > self._defaults.max_partitions:
            raise self._partitions_refused(
                new.name, self._out_of_range(new.total_count, present + 1)
            )
        if new.assignments and len(new.assignments) != count:
            raise self._partitions_refused(new.name, "the count contradicts the assignments")
        return await self._added(
            connection,
            topic,
            count=count,
            factor=topic.partitions[0].replication_factor,
            assignments=new.assignments,
        )

    async def _added(
        self,
        connection: AsyncConnection,
        topic: TopicInfo,
        *,
        count: int,
        factor: int,
        assignments: Mapping[int, tuple[int, ...]],
    ) -> tuple[PartitionInfo, ...]:
        """Builds `count` partitions that follow the existing ones of `topic`.

        A replicated topic gets the `assignments`, or else `factor` replicas that are spread over
        the brokers. For a coordinated topic, both are only validated.
        """
        first = len(topic.partitions)
        coordinated = is_coordinated(topic.configs)
        if assignments:
            placement.check_assignments(
                assignments,
                first_partition=first,
                known=frozenset(broker.broker_id for broker in await self.brokers(connection)),
                max_replicas=None if coordinated else self._defaults.max_replication_factor,
            )
        elif coordinated:
            placement.check_unused_factor(factor)
        if coordinated:
            return await self._build_coordinated(connection, topic, range(first, first + count))
        replicas = assignments or await self._assign_replicas(
            connection, topic.configs, first_partition=first, count=count, factor=factor
        )
        return await self._build_replicated(connection, replicas)

    async def _build_coordinated(
        self, connection: AsyncConnection, topic: TopicInfo, numbers: range
    ) -> tuple[PartitionInfo, ...]:
        """Builds the coordinated partitions with these `numbers`, each with a home and a shard."""
        if self._homes_per_broker is None:
            leader = topic_partition.c.leader
            count_by_home = select(leader, func.count()).where(rows.IS_COORDINATED).group_by(leader)
            self._homes_per_broker = Counter(dict((await connection.execute(count_by_home)).all()))
        partitions = homes.created(
            numbers,
            await self.brokers(connection),
            present=topic.partitions,
            load=self._homes_per_broker,
        )
        self._homes_per_broker.update(partition.leader for partition in partitions)
        if is_being_copied(topic.configs):
            return partitions  # A linked topic gets its shards only when it is promoted.
        self._shards = self._shards or await ShardChooser.read(connection)
        existing_shards = [partition.shard for partition in topic.partitions]
        shards = self._shards.choose(len(partitions), existing_shards)
        return tuple(
            replace(partition, shard=shard) if shard != partition.shard else partition
            for partition, shard in zip(partitions, shards, strict=True)
        )

    async def _build_replicated(
        self, connection: AsyncConnection, replicas: Mapping[int, tuple[int, ...]]
    ) -> tuple[PartitionInfo, ...]:
        """Builds partitions with their first leaders, from their replicas by partition number."""
        brokers = await self.brokers(connection)
        for assignment in set(replicas.values()):
            placement.check_can_replicate(assignment, brokers)
        if self._cluster_partition_count is not None:
            self._cluster_partition_count += len(replicas)
        live = {broker.broker_id for broker in brokers if broker.alive}
        withdrawn = {broker.broker_id for broker in brokers if broker.is_withdrawn}
        return tuple(
            leadership.created(number, replicas[number], live, withdrawn)
            for number in sorted(replicas)
        )

    async def _assign_replicas(
        self,
        connection: AsyncConnection,
        configs: Mapping[str, str],
        *,
        first_partition: int,
        count: int,
        factor: int,
    ) -> dict[int, tuple[int, ...]]:
        """Spreads the replicas of new partitions over the live brokers, and returns them by partition."""
        placement.check_replica_count(factor, self._defaults.max_replication_factor)
        brokers = await self.brokers(connection)
        if self._cluster_partition_count is None:
            self._cluster_partition_count = (
                await connection.scalar(select(func.count()).select_from(topic_partition)) or 0
            )
        if self._drained is None:
            self._drained = await rows.load_drained_brokers(connection)
        return placement.spread(
            [broker for broker in brokers if broker.alive],
            first_partition=first_partition,
            count=count,
            replication_factor=factor,
            # Varies with the cluster's size, so that topics do not all begin with the same broker.
            start=self._cluster_partition_count - first_partition,
            # If a leader's partitions share their followers, WAL files need fewer commit requests.
            fixed_followers=is_true(configs, DISKLESS_ENABLE),
            drained=self._drained,
        )

    async def brokers(self, connection: AsyncConnection) -> tuple[BrokerInfo, ...]:
        """All registered brokers, read once."""
        if self._brokers is None:
            self._brokers = await rows.load_brokers(connection)
        return self._brokers

    def _out_of_range(self, count: int, minimum: int) -> str:
        limit = self._defaults.max_partitions
        return f"{count} is not between {minimum} and {limit} (max_partitions_per_topic)"

    @staticmethod
    def _partitions_refused(name: str, problem: str) -> InvalidRequestError:
        return InvalidRequestError(
            f"number of partitions of topic {name!r}: {problem}",
            reason=ErrorReason.INVALID_PARTITIONS,
            metadata={"topic": name},
        )
