"""Applies the rules of leadership to stored partitions, in one transaction per request.

A *rule* is a function from a partition's state to its next state. The module `leadership` has the
rules for replicated partitions, and `homes` those for coordinated ones. After each rule, `Routing`
adjusts a replicated partition to the brokers that can serve clients. `live` names the brokers that
hold a lease. `changes` is the transaction, which holds the cluster's lock.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from typing import Protocol

from aquifer_core.cluster_metadata.topology import (
    BrokerInfo,
    IsrChange,
    PartitionInfo,
    PartitionResult,
    ReplicaReport,
    TopicPartition,
)
from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import KafkaUuid
from aquifer_core.text.escaping import shortened
from sqlalchemy import ColumnElement, Integer, any_, literal, select
from sqlalchemy.dialects.postgresql import ARRAY
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log as cluster_log
from aquifer_metadata.adapters.postgres.cluster import rows
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.known_ends import ReportedEnds, known_ends
from aquifer_metadata.adapters.postgres.cluster.updates.home_moves import move_homes
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.transaction_slices import TransactionSlices
from aquifer_metadata.adapters.postgres.hosted_topics import hosted_topic
from aquifer_metadata.adapters.postgres.tables import topic_partition
from aquifer_metadata.domain.partitions import homes, leadership, placement
from aquifer_metadata.domain.partitions.routing import Routing
from aquifer_metadata.domain.trash import HiddenPartition


class Transition(Protocol):
    """An election rule that cannot fail."""

    def __call__(
        self, partition: PartitionInfo, *, live: Mapping[int, int], unclean: bool
    ) -> PartitionInfo:
        """Returns the partition's next state."""


async def apply_transition(
    changes: ClusterTransaction,
    condition: ColumnElement[bool],
    transition: Transition,
    *,
    brokers_before: Sequence[BrokerInfo] | None = None,
) -> None:
    """Applies a rule to every replicated partition that meets `condition`, and stores the changes.

    `condition` may refer only to the partition's own row. `brokers_before` has the brokers before
    the transaction, and is needed if the transaction has changed a broker.
    """
    connection = changes.connection
    affected = select(topic_partition.c.topic_id).where(condition)
    configs = await rows.load_election_configs(
        connection, hosted_topic.c.topic_id.in_(affected.correlate(None))
    )
    replicated_topic_ids = [
        topic_id for topic_id in configs if not rows.has_homes(configs[topic_id])
    ]
    if not replicated_topic_ids:
        return
    live = await rows.live_broker_epochs(connection)
    matching = await rows.load_partitions(
        connection, condition, rows.has_id_of(topic_partition.c.topic_id, replicated_topic_ids)
    )
    routed = await _routing_of(changes, matching, brokers_before)
    changed = {}
    slices = TransactionSlices(connection)  # lets other tasks run during a long loop
    for stored in matching:
        after = routed(stored, transition(stored.state, live=live, unclean=stored.unclean))
        if after != stored.state:
            changed[stored.key] = after
        await slices.pause()
    await _store(changes, changed)


class SqlPartitionStore:
    """Implements `PartitionStore`."""

    def __init__(
        self, database: Database, signal: ChangeSignal, *, max_replication_factor: int | None = None
    ) -> None:
        self._database = database
        self._signal = signal
        self._max_replication_factor = max_replication_factor

    async def change_isrs(self, requests: Sequence[IsrChange]) -> list[PartitionResult]:
        """Applies leaders' ISR changes in one transaction, and returns a result for each."""

        async def work(changes: ClusterTransaction) -> list[PartitionResult]:
            live = await rows.live_broker_epochs(changes.connection)
            loaded = await _by_id(changes.connection, requests)
            # A former leader may not have heard that its topic was converted to a coordinated one.
            # It is told that the partition does not exist (None), because it would otherwise adopt
            # the returned state, and lead again.
            current = [
                None if _is_from_former_leader(request, stored) else stored
                for request, stored in zip(requests, loaded, strict=True)
            ]
            return await _apply_each(
                changes,
                zip(requests, current, strict=True),
                lambda request, stored: leadership.with_isr(stored.state, request, live),
            )

        results, _ = await self._write(work)
        return results

    async def report_replicas(
        self, broker_id: int, broker_epoch: int, reports: Sequence[ReplicaReport]
    ) -> None:
        """Applies a broker's reports on its replicas.

        A report that ends a leader's recovery also rewinds group offsets to where the log resumes.
        Both happen in one transaction, so the rewind happens exactly once and before any new write.

        Raises:
            PreconditionError: The broker does not hold a lease in this epoch.
        """

        async def work(changes: ClusterTransaction) -> list[PartitionResult]:
            live = await rows.live_broker_epochs(changes.connection)
            if live.get(broker_id) != broker_epoch:
                raise PreconditionError(
                    f"broker {broker_id} is not registered with epoch {broker_epoch}",
                    reason=ErrorReason.STALE_BROKER_EPOCH,
                    metadata={"brokerId": str(broker_id)},
                )
            reported_ends = ReportedEnds()
            missing = [_key_of(report) for report in reports if report.is_missing]
            # For each log that the broker has lost, the offset that the partition had reached.
            ends_of_missing = await known_ends(changes.connection, missing)

            def reported(report: ReplicaReport, stored: rows.StoredPartition) -> PartitionInfo:
                before = stored.state
                if stored.coordinated:
                    return homes.reported(before, broker_id, report)
                known_end = ends_of_missing.get(stored.key, 0)
                after = leadership.reported(
                    before, broker_id, report, live, unclean=stored.unclean, known_end=known_end
                )
                if before.leader == broker_id and before.leader_epoch == report.leader_epoch:
                    reported_ends.add(stored, report, after)
                return after

            loaded = await _by_id(changes.connection, reports)
            results = await _apply_each(changes, zip(reports, loaded, strict=True), reported)
            await reported_ends.store(changes)
            outcomes = zip(loaded, results, strict=True)
            has_coordinated_change = any(
                stored and stored.coordinated and result.changed for stored, result in outcomes
            )
            if has_coordinated_change:  # The report may call for other homes.
                await move_homes(changes)
            return results

        await self._write(work)

    async def give_up_replicas(
        self, broker_id: int, topic_id: KafkaUuid, partitions: Collection[int]
    ) -> list[int]:
        """Gives up the logs that a broker has lost, so that elections stop waiting for them.

        Only the topic's `partitions` are affected. Idempotent.

        Returns the numbers of the partitions in which the broker's replica was missing.
        """

        async def work(changes: ClusterTransaction) -> list[PartitionResult]:
            live = await rows.live_broker_epochs(changes.connection)
            loaded = await rows.load_partitions(
                changes.connection,
                topic_partition.c.topic_id == rows.to_uuid(topic_id),
                topic_partition.c.partition == any_(literal(list(partitions), ARRAY(Integer))),
            )
            with_missing_replica = [
                (TopicPartition(topic=stored.topic, partition=stored.state.partition), stored)
                for stored in loaded
                if broker_id in stored.state.missing_replicas
            ]
            return await _apply_each(
                changes,
                with_missing_replica,
                lambda _, stored: leadership.given_up(
                    stored.state, broker_id, live, unclean=stored.unclean
                ),
            )

        results, _ = await self._write(work)
        return [result.partition.partition for result in results if result.partition]

    async def elect_leaders(
        self, partitions: Sequence[TopicPartition], *, unclean: bool, per_partition: bool = False
    ) -> tuple[list[PartitionResult], int]:
        """Holds elections, and returns a result for each partition and the cluster's version.

        With `per_partition`, the elections are Kafka's PREFERRED or UNCLEAN ones, and each
        partition succeeds or fails alone. Without it, there are two cases:

        - If `partitions` is empty, every partition outside the trash holds an election.
        - Otherwise the first error is raised, and nothing changes.
        """
        elects_all = not partitions and not per_partition
        elect = leadership.elected_by_type if per_partition else leadership.elected

        def elected(stored: rows.StoredPartition, live: Mapping[int, BrokerInfo]) -> PartitionInfo:
            if stored.coordinated:
                return homes.elected(stored.state)
            return elect(stored.state, live, unclean=unclean)

        async def work(changes: ClusterTransaction) -> list[PartitionResult]:
            brokers = await rows.load_brokers(changes.connection)
            live = {broker.broker_id: broker for broker in brokers if broker.alive}
            by_name = await _by_name(changes.connection, None if elects_all else partitions)
            return await _apply_each(
                changes,
                [(name, by_name.get(name)) for name in partitions or by_name],
                lambda _, stored: elected(stored, live),
            )

        return await self._write(work, atomic=not per_partition and not elects_all)

    async def reassign(
        self,
        targets: Sequence[tuple[TopicPartition, tuple[int, ...]]],
        *,
        per_partition: bool = False,
    ) -> tuple[list[PartitionResult], int]:
        """Starts, replaces or cancels reassignments. Returns their results and the cluster's version.

        With `per_partition`, each partition succeeds or fails alone, and an empty target cancels a
        reassignment. Without it, the first error is raised and nothing changes.
        """
        max_replicas = self._max_replication_factor
        target_of = dict(targets)

        async def work(changes: ClusterTransaction) -> list[PartitionResult]:
            brokers = await rows.load_brokers(changes.connection)
            known = frozenset(broker.broker_id for broker in brokers)
            live = frozenset(broker.broker_id for broker in brokers if broker.alive)

            def move(name: TopicPartition, stored: rows.StoredPartition) -> PartitionInfo:
                target = target_of[name]
                if stored.coordinated:
                    return homes.reassigned(stored.state, target)
                if per_partition and not target:
                    return leadership.reassignment_cancelled(stored.state, live)
                placement.check_replica_count(len(target), max_replicas)
                placement.check_replicas(name.partition, target, known)
                placement.check_can_replicate({*target, *stored.state.replicas}, brokers)
                return leadership.reassigned(stored.state, target, live)

            by_name = await _by_name(changes.connection, list(target_of))
            return await _apply_each(
                changes, [(name, by_name.get(name)) for name, _ in targets], move
            )

        return await self._write(work, atomic=not per_partition)

    async def _write(
        self,
        work: Callable[[ClusterTransaction], Awaitable[list[PartitionResult]]],
        *,
        atomic: bool = False,
    ) -> tuple[list[PartitionResult], int]:
        """Runs `work` under the cluster's lock, and returns its results and the cluster's version.

        If `atomic` is set, the first error among the results is raised, which rolls everything
        back.
        """

        async def transaction(connection: AsyncConnection) -> tuple[list[PartitionResult], int]:
            changes = await cluster_log.begin(connection)
            results = await work(changes)
            for result in results:
                if atomic and result.error is not None:
                    raise result.error
            return results, await changes.finish()

        outcome = await self._database.write(transaction)
        self._signal.changed(CLUSTER)
        return outcome


async def _apply_each[Request: IsrChange | ReplicaReport | TopicPartition](
    changes: ClusterTransaction,
    requests: Iterable[tuple[Request, rows.StoredPartition | None]],
    rule: Callable[[Request, rows.StoredPartition], PartitionInfo],
) -> list[PartitionResult]:
    """Applies `rule` to each request and its partition, stores the changes, and returns the results.

    A request that is paired with None gets a "not found" error as its result. An error that the
    rule raises also becomes that request's result. A later request for the same partition sees the
    state that the earlier one produced.
    """
    changed: dict[rows.PartitionKey, PartitionInfo] = {}
    results, requests = [], list(requests)
    routed = await _routing_of(changes, [stored for _, stored in requests if stored])
    slices = TransactionSlices(changes.connection)  # lets other tasks run during a long loop
    for request, stored in requests:
        await slices.pause()
        if stored is None:
            results.append(PartitionResult(partition=None, error=_not_found(request)))
            continue
        before = changed.get(stored.key, stored.state)
        current = stored._replace(state=before)
        try:
            after = routed(current, rule(request, current))
        except AquiferError as error:
            results.append(PartitionResult(partition=before, error=error))
            continue
        if after != before:
            changed[stored.key] = after
        results.append(PartitionResult(partition=after, changed=after != before))
    await _store(changes, changed)
    return results


async def _routing_of(
    changes: ClusterTransaction,
    partitions: Iterable[rows.StoredPartition],
    brokers_before: Sequence[BrokerInfo] | None = None,
) -> Callable[[rows.StoredPartition, PartitionInfo], PartitionInfo]:
    """Returns a function that adjusts a partition's next state to the brokers that can serve clients.

    The function takes the stored partition and its next state. It returns the next state of a
    coordinated partition unchanged, so the brokers are loaded only if some partition is replicated.
    """
    has_replicated = any(not partition.coordinated for partition in partitions)
    brokers = await rows.load_brokers(changes.connection) if has_replicated else ()
    routing = Routing(brokers if brokers_before is None else brokers_before, brokers)
    return lambda stored, after: (
        after
        if stored.coordinated
        else routing.replicated(stored.state, after, is_diskless=stored.leader_based)
    )


async def _store(
    changes: ClusterTransaction, changed: Mapping[rows.PartitionKey, PartitionInfo]
) -> None:
    await rows.update_partitions(changes.connection, changed.items())
    changes.note_partitions(changed)


def _is_from_former_leader(request: IsrChange, stored: rows.StoredPartition | None) -> bool:
    """Whether the partition is coordinated, and the request is from another leader epoch."""
    if stored is None or not stored.coordinated:
        return False
    return request.leader_epoch != stored.state.leader_epoch


def _key_of(request: IsrChange | ReplicaReport | HiddenPartition) -> rows.PartitionKey:
    return rows.to_uuid(request.topic_id), request.partition


async def _by_id(
    connection: AsyncConnection, requests: Sequence[IsrChange | ReplicaReport | HiddenPartition]
) -> list[rows.StoredPartition | None]:
    """Loads the partition of each request by topic id, in order; None where it does not exist."""
    keys = list(map(_key_of, requests))
    # The query matches every combination of these topics and numbers. Extra rows are ignored.
    numbers = literal(list({number for _, number in keys}), ARRAY(Integer))
    stored = await rows.load_partitions(
        connection,
        rows.has_id_of(topic_partition.c.topic_id, {topic_id for topic_id, _ in keys}),
        topic_partition.c.partition == any_(numbers),
    )
    by_key = {partition.key: partition for partition in stored}
    return [by_key.get(key) for key in keys]


async def _by_name(
    connection: AsyncConnection, names: Sequence[TopicPartition] | None
) -> dict[TopicPartition, rows.StoredPartition]:
    """Returns the named partitions that exist, or all that clients see if `names` is None.

    A `HiddenPartition` belongs to a topic in the trash, and is looked up by its topic id.
    """
    is_named: ColumnElement[bool] = ~hosted_topic.c.is_hidden
    if names is not None:
        is_named &= rows.names_one_of(hosted_topic.c.name, topic_partition.c.partition, names)
    found = {
        TopicPartition(topic=stored.topic, partition=stored.state.partition): stored
        for stored in await rows.load_partitions(connection, is_named)
    }
    hidden = [name for name in names or () if isinstance(name, HiddenPartition)]
    if hidden:
        loaded = zip(hidden, await _by_id(connection, hidden), strict=True)
        found |= {name: stored for name, stored in loaded if stored}
    return found


def _not_found(request: IsrChange | ReplicaReport | TopicPartition) -> AquiferError:
    of_topic = shortened(request.topic) if isinstance(request, TopicPartition) else request.topic_id
    name = f"{of_topic}-{request.partition}"
    return RemoteResourceNotFoundError(
        f"partition {name} does not exist",
        reason=ErrorReason.PARTITION_NOT_FOUND,
        metadata={"topicIdPartition": name},
    )
