"""Stores brokers' registrations and leases, and applies the leadership changes that they cause.

A starting process first *claims* its broker id, and then registers, which grants a lease. An
`incarnation` identifies one run of a process. A registration is `alive` until its lease is expired
or given up, even if the lease's end time has passed. `cluster_log.begin` takes the cluster's lock,
and `changes` collects what a transaction has changed for the log of cluster versions. `announced`
is a broker as it describes itself, and `existing` is its stored row.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from datetime import timedelta
from functools import partial
from typing import Any, NamedTuple

from aquifer_core.bounds.stored import BROKERS
from aquifer_core.cluster_metadata.links import ENFORCED_ACLS_FEATURE
from aquifer_core.cluster_metadata.topology import (
    STATELESS_FEATURE,
    BrokerInfo,
    Lease,
    PartitionInfo,
)
from aquifer_core.errors import (
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.upgrade.level import check_level
from sqlalchemy import ColumnElement, case, delete, exists, func, or_, select, text, true, update
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import broker_claims, deleted_topics, rows
from aquifer_metadata.adapters.postgres.cluster import change_log as cluster_log
from aquifer_metadata.adapters.postgres.cluster.access import check_has_authorizer
from aquifer_metadata.adapters.postgres.cluster.defaults import brokers_changed
from aquifer_metadata.adapters.postgres.cluster.level import cluster_level
from aquifer_metadata.adapters.postgres.cluster.partitions import apply_transition
from aquifer_metadata.adapters.postgres.cluster.updates.home_moves import move_homes
from aquifer_metadata.adapters.postgres.cluster.updates.membership import (
    MembershipChanges,
    may_move_partitions,
)
from aquifer_metadata.adapters.postgres.cluster.updates.renewals import Renewals
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.read_replica.guards import check_same_kind
from aquifer_metadata.adapters.postgres.recovery.state import check_not_recovering
from aquifer_metadata.adapters.postgres.tables import (
    broker,
    broker_claim,
    broker_config,
    cluster,
    topic_partition,
)
from aquifer_metadata.domain import stateless
from aquifer_metadata.domain.cluster import BrokerClaim, RenewedLease
from aquifer_metadata.domain.lease_expiry import LeaseCheck
from aquifer_metadata.domain.partitions import leadership

_CONCURRENT_CHANGES = 2
_CONTROLLER_LOCK = 4_919_405_002
"""Key of the advisory lock that lets one replica expire leases at a time."""

_IS_STATELESS = broker.c.features.contains([STATELESS_FEATURE])
_REMEMBERED_INCARNATIONS = 32
_OTHERS_LEASES = timedelta(minutes=10)
"""Allowance for replicas with a longer lease setting, during a configuration change."""
_CHECK_LEASES = DriverStatement("""
SELECT extract(epoch FROM now()), extract(epoch FROM min(lease_expires_at) - now()),
  min(lease_expires_at) < now() OR max(lease_expires_at) > now() + %(longest)s
FROM broker WHERE alive
""")


class _RegistrationRow(NamedTuple):
    broker: rows.BrokerRow
    cluster_id: str


class SqlBrokerStore:
    """Implements `BrokerStore`. Leases use only PostgreSQL's clock."""

    def __init__(
        self,
        database: Database,
        signal: ChangeSignal,
        *,
        lease_ms: int,
        stateless_lease_ms: int | None = None,
    ) -> None:
        self._database = database
        self._signal = signal
        self._lease_ms = lease_ms
        self._stateless_lease_ms = stateless_lease_ms or lease_ms
        self._longest_lease = timedelta(milliseconds=lease_ms) + _OTHERS_LEASES
        # Renews leases and claims quickly, without waiting for any lock.
        self._renewals = Renewals(
            database, lease_ms=lease_ms, stateless_lease_ms=self._stateless_lease_ms
        )
        # Commits registrations and departures in groups, under the cluster's lock.
        self._membership = MembershipChanges(database, signal)
        # Brokers that start together wait for the cluster's lock without taking the whole pool.
        self._change_slots = asyncio.Semaphore(_CONCURRENT_CHANGES)

    async def allocate_id(self) -> int:
        """Returns an unused id for a stateless broker.

        The id is derived from a new cluster version, and versions never repeat, so no other caller
        gets it. If the id is in use, the next version is tried.
        """

        async def work(connection: AsyncConnection) -> int:
            while True:
                changes = await cluster_log.begin(connection)
                await check_not_recovering(connection)
                broker_id = stateless.id_at(await changes.finish(force=True))
                if not await connection.scalar(select(_is_used(broker_id))):
                    return broker_id

        async with self._change_slots:
            allocated = await self._database.write(work)
        self._signal.changed(CLUSTER)
        return allocated

    async def claim(self, claim: BrokerClaim) -> int:
        """Reserves a broker id for a starting process, and returns for how many milliseconds.

        Extending an existing claim is tried first, because that needs no lock on the cluster.
        """

        async def work(connection: AsyncConnection) -> None:
            await cluster_log.begin(connection)
            await broker_claims.take(
                connection,
                claim,
                await self._find(connection, claim.broker_id),
                length=timedelta(milliseconds=self._lease_ms),
                longest=self._longest_lease,
            )

        if not await self._renewals.extend_claim(claim):
            async with self._change_slots:
                await self._database.write(work)
        return self._lease_ms

    async def register(self, broker_: BrokerInfo) -> Lease:
        """Grants a broker a lease and any leadership that it is eligible for. Idempotent.

        A process that already holds a lease keeps its broker epoch. Any other process gets a new
        epoch, if it may join the cluster and no other process has its id.

        Raises:
            PreconditionError: Another process has the id (STALE_BROKER_EPOCH).
        """

        async def work(changes: cluster_log.ClusterTransaction) -> Lease:
            connection = changes.connection
            await check_not_recovering(connection)
            existing = await self._find(connection, broker_.broker_id, lock=True)
            if (
                existing is not None
                and existing.incarnation == broker_.incarnation
                and existing.alive
            ):
                # This process holds the lease already.
                return await self._register_again(changes, existing, broker_)
            await _check_may_join(connection, existing, broker_)
            await broker_claims.redeem(connection, broker_, existing, longest=self._longest_lease)
            return await self._register_with_new_epoch(changes, existing, broker_)

        async def start_lease(connection: AsyncConnection, lease: Lease) -> None:
            """Restarts the lease just before the commit; moving partitions may have used it up."""
            await connection.execute(
                update(broker)
                .filter_by(broker_id=broker_.broker_id, broker_epoch=lease.broker_epoch)
                .values(lease_expires_at=self._lease_end(broker_.is_stateless))
            )

        # This call may be a retry of one that timed out. It then waits for the first attempt and
        # returns that lease, which could run out if the retry queued for the cluster's lock again.
        name = f"registration of {broker_.incarnation}"
        await self._membership.wait_for(name)
        if (lease := await self._unchanged_registration(broker_)) is not None:
            return lease
        return await self._membership.run(name, work, start_lease)

    async def heartbeat(self, broker_id: int, broker_epoch: int) -> RenewedLease:
        """Renews a broker's lease, and returns its length and the cluster's version.

        Raises:
            RemoteResourceNotFoundError: The broker is not registered, or its lease was expired.
            PreconditionError: The broker has registered again with a higher epoch.
        """
        if (renewed := await self._renewals.renew(broker_id, broker_epoch)) is not None:
            return renewed
        # The quick renewal found that the lease has ended, or that a transaction is changing it.
        lease_end = case((_IS_STATELESS, self._lease_end(True)), else_=self._lease_end(False))

        async def work(connection: AsyncConnection) -> RenewedLease:
            is_stateless = await connection.scalar(
                update(broker)
                .where(
                    broker.c.broker_id == broker_id,
                    broker.c.broker_epoch == broker_epoch,
                    broker.c.alive,
                )
                .values(lease_expires_at=lease_end)
                .returning(_IS_STATELESS)
            )
            if is_stateless is None:  # no row was updated
                _refuse_heartbeat(await self._find(connection, broker_id), broker_id, broker_epoch)
            return RenewedLease(
                lease_ms=self._length_ms(bool(is_stateless)),
                version=await cluster_log.current_version(connection),
            )

        return await self._database.read(work)

    async def unregister(self, broker_id: int, broker_epoch: int) -> None:
        async def work(changes: cluster_log.ClusterTransaction) -> None:
            existing = await self._find(changes.connection, broker_id, lock=True)
            if existing is not None and existing.alive and existing.broker_epoch == broker_epoch:
                await _end_leases(changes, [broker_id], orderly=True)

        await self._membership.run(f"departure of {broker_id}", work)

    async def remove(self, broker_id: int) -> None:
        """Deletes the registration and the dynamic settings of a decommissioned broker.

        Raises:
            RemoteResourceNotFoundError: The broker is not registered.
            InvalidRequestError: The broker is alive, has replicas, or has logs of a topic in the
                trash.
        """

        async def work(connection: AsyncConnection) -> None:
            changes = await cluster_log.begin(connection)
            existing = await self._find(connection, broker_id, lock=True)
            if existing is None:
                raise RemoteResourceNotFoundError(
                    f"broker {broker_id} is not registered",
                    reason=ErrorReason.BROKER_NOT_FOUND,
                    metadata={"brokerId": str(broker_id)},
                )
            is_on_broker = topic_partition.c.replicas.contains([broker_id])
            if replicas := await rows.load_partitions(
                connection, is_on_broker, ~rows.IS_COORDINATED
            ):
                raise InvalidRequestError(
                    f"broker {broker_id} still has replicas ({len(replicas)}, including "
                    f"{replicas[0].label}); reassign them first"
                )
            if trashed_topic := await deleted_topics.saved_on(connection, broker_id):
                raise InvalidRequestError(
                    f"broker {broker_id} has logs of topic {trashed_topic!r}, which is in the trash and "
                    "cannot be moved before brokers host it again; restore the topic, or erase it "
                    "with `aquifer trash empty`"
                )
            if existing.alive:
                raise InvalidRequestError(f"broker {broker_id} is running; stop it first")
            await _delete(changes, broker.c.broker_id == broker_id)
            await brokers_changed(changes, orderly=True)
            await changes.finish()

        await self._database.write(work)
        self._signal.changed(CLUSTER)

    async def check_leases(self) -> LeaseCheck:
        """Reads the database's time, the time until the first lease ends, and whether any is overdue."""
        read = partial(_CHECK_LEASES.rows, values={"longest": self._longest_lease})
        [(now_s, shortest_s, has_overdue)] = await self._database.reserved.read(read)
        return LeaseCheck(
            checked_s=float(now_s),
            shortest_s=None if shortest_s is None else float(shortest_s),
            has_overdue=bool(has_overdue),
        )

    async def expire_leases(self, checked_s: float) -> Sequence[int]:
        """Expires the leases that had ended by `checked_s`, and returns the ids of their brokers.

        `checked_s` is a time on the database's clock. The brokers' partitions get new leaders.
        Nothing is expired while another replica of this service is expiring leases.

        A lease that ends further ahead than the longest possible lease is expired too. It was
        granted before the clock was set back, and would keep a dead broker alive for too long.
        """
        checked_at = func.least(func.to_timestamp(checked_s), func.now())
        too_late = func.now() + self._longest_lease
        overdue = select(broker.c.broker_id).where(
            broker.c.alive,
            or_(broker.c.lease_expires_at < checked_at, broker.c.lease_expires_at > too_late),
        )
        first_overdue_id = await self._database.reserved.scalar(overdue)
        if first_overdue_id is None:  # 0 is a valid broker id
            return ()

        async def work(connection: AsyncConnection) -> Sequence[int]:
            lock = text("SELECT pg_try_advisory_xact_lock(:key)")
            if not await connection.scalar(lock, {"key": _CONTROLLER_LOCK}):
                return ()
            changes = await cluster_log.begin(connection)
            expired_ids = (await connection.scalars(overdue.with_for_update())).all()
            if expired_ids:
                brokers = await rows.load_brokers(connection)
                await _end_leases(changes, expired_ids, orderly=False)
                await move_homes(changes, brokers_before=brokers)
            await changes.finish()
            return expired_ids

        expired_ids = await self._database.write(work)
        if expired_ids:
            self._signal.changed(CLUSTER)
        return expired_ids

    async def _unchanged_registration(self, announced: BrokerInfo) -> Lease | None:
        """Renews and returns the lease of a broker that is already registered exactly as announced.

        This needs no lock on the cluster. Returns None if a full registration is needed.
        """
        query = (
            rows.SELECT_BROKERS.add_columns(cluster.c.cluster_id)
            .join_from(broker, cluster, true())
            .where(broker.c.broker_id == announced.broker_id)
        )
        for row in await self._database.reserved.fetch(Query(_RegistrationRow, query)):
            stored = rows.broker_from_row(row.broker)
            if rows.broker_values(stored) != rows.broker_values(announced):
                continue
            if renewed := await self._renewals.renew(stored.broker_id, stored.broker_epoch):
                return Lease(
                    cluster_id=row.cluster_id,
                    broker_epoch=stored.broker_epoch,
                    lease_ms=renewed.lease_ms,
                )
        return None

    async def _find(
        self, connection: AsyncConnection, broker_id: int, *, lock: bool = False
    ) -> rows.BrokerRow | None:
        query = rows.SELECT_BROKERS.where(broker.c.broker_id == broker_id)
        if lock:
            query = query.with_for_update()
        return await Query(rows.BrokerRow, query).one_or_none(connection)

    def _length_ms(self, is_stateless: bool) -> int:
        return self._stateless_lease_ms if is_stateless else self._lease_ms

    def _lease_end(self, is_stateless: bool) -> Any:
        return func.clock_timestamp() + timedelta(milliseconds=self._length_ms(is_stateless))

    async def _register_again(
        self,
        changes: cluster_log.ClusterTransaction,
        existing: rows.BrokerRow,
        announced: BrokerInfo,
    ) -> Lease:
        """Updates the row of a process that already holds a lease, and keeps its broker epoch."""
        brokers_before = await rows.load_brokers(changes.connection)
        await changes.connection.execute(
            update(broker)
            .where(broker.c.broker_id == announced.broker_id)
            .values(**rows.broker_values(announced))
        )
        if rows.broker_values(rows.broker_from_row(existing)) != rows.broker_values(announced):
            changes.broker_ids.add(announced.broker_id)
        brokers_after = await rows.load_brokers(changes.connection)
        if may_move_partitions(brokers_before, brokers_after):
            # `apply_transition` adjusts each partition to the brokers that can serve clients. Only
            # that adjustment is needed here, so the lambda returns the partition unchanged.
            await apply_transition(
                changes,
                topic_partition.c.replicas.contains([announced.broker_id]),
                lambda partition, **_: partition,
                brokers_before=brokers_before,
            )
        return self._lease_of(changes, announced, existing.broker_epoch)

    async def _register_with_new_epoch(
        self,
        changes: cluster_log.ClusterTransaction,
        existing: rows.BrokerRow | None,
        announced: BrokerInfo,
    ) -> Lease:
        """Stores a registration under a new broker epoch, and updates the broker's partitions.

        The epoch is the cluster version that this transaction will get. The cluster's default
        configs are recomputed too.
        """
        broker_epoch = changes.version + 1
        brokers = await rows.load_brokers(changes.connection)
        defaults_before = (
            None if existing is None else await rows.load_broker_defaults(changes.connection)
        )
        # Earlier processes are remembered, so that `_refuse_older` can keep them from returning.
        replaced_incarnations = (
            [] if existing is None else [*existing.replaced_incarnations, existing.incarnation]
        )
        values = {
            **rows.broker_values(announced),
            "replaced_incarnations": replaced_incarnations[-_REMEMBERED_INCARNATIONS:],
            "topic_defaults": announced.topic_defaults,
            "broker_epoch": broker_epoch,
            "alive": True,
            "lease_expires_at": self._lease_end(announced.is_stateless),
        }
        await changes.connection.execute(
            insert(broker)
            .values(values)
            .on_conflict_do_update(index_elements=[broker.c.broker_id], set_=values)
        )
        changes.broker_ids.add(announced.broker_id)
        # Either the same process has returned, or the broker stopped cleanly in the stored epoch.
        logs_are_intact = existing is not None and (
            existing.incarnation == announced.incarnation
            or existing.broker_epoch == announced.previous_broker_epoch
        )
        former = announced if existing is None else rows.broker_from_row(existing)

        def registered(
            partition: PartitionInfo, *, live: Mapping[int, int], unclean: bool
        ) -> PartitionInfo:
            """Notes log directories that the broker lost, then updates the ISR and the leader."""
            prepared = leadership.succeeded(partition, former, announced)
            return leadership.registered(
                prepared, announced.broker_id, live, intact=logs_are_intact, unclean=unclean
            )

        await apply_transition(
            changes,
            topic_partition.c.replicas.contains([announced.broker_id]),
            registered,
            brokers_before=brokers,
        )
        await brokers_changed(changes, orderly=True, before=defaults_before)
        return self._lease_of(changes, announced, broker_epoch)

    def _lease_of(
        self, changes: cluster_log.ClusterTransaction, announced: BrokerInfo, broker_epoch: int
    ) -> Lease:
        lease_ms = self._length_ms(announced.is_stateless)
        return Lease(cluster_id=changes.cluster_id, broker_epoch=broker_epoch, lease_ms=lease_ms)


async def _end_leases(
    changes: cluster_log.ClusterTransaction, gone: Collection[int], *, orderly: bool
) -> None:
    """Marks the brokers in `gone` as not alive, and applies that to their partitions' leadership.

    Stateless brokers without a lease are deleted. `orderly` means that the brokers left on purpose,
    and not because their leases expired.
    """
    brokers = await rows.load_brokers(changes.connection)
    await changes.connection.execute(
        update(broker).where(broker.c.broker_id.in_(gone)).values(alive=False)
    )
    changes.broker_ids.update(gone)
    await apply_transition(
        changes,
        topic_partition.c.replicas.overlap(list(gone)),
        partial(leadership.fenced, broker_ids=gone),
        brokers_before=brokers,
    )
    await _delete(changes, ~broker.c.alive & _IS_STATELESS)
    await brokers_changed(changes, orderly=orderly)


async def _delete(changes: cluster_log.ClusterTransaction, condition: ColumnElement[bool]) -> None:
    """Deletes the brokers that meet a condition, with their dynamic settings and their claims."""
    connection = changes.connection
    statement = (
        delete(broker)
        .where(condition)
        .returning(broker.c.broker_id, broker.c.broker_epoch, broker.c.features)
    )
    for broker_id, broker_epoch, features in (await connection.execute(statement)).all():
        # A registration moves groups between coordinators, so a coordinator is fenced if it has
        # not seen the highest broker epoch. That check must include deleted brokers, so the
        # cluster's row keeps their highest epoch. The row also keeps whether this broker enforced
        # ACLs, which read replicas need to know when no broker is registered.
        highest = func.greatest(cluster.c.removed_broker_epoch, broker_epoch)
        await connection.execute(
            update(cluster).values(
                removed_broker_epoch=highest,
                removed_broker_enforced_acls=ENFORCED_ACLS_FEATURE in features,
            )
        )
        await connection.execute(
            delete(broker_config).where(broker_config.c.name == str(broker_id))
        )
        await broker_claims.forget(connection, broker_id)
        changes.broker_ids.add(broker_id)
        changes.broker_configs.add(str(broker_id))


def _is_used(broker_id: int) -> ColumnElement[bool]:
    """Returns the SQL condition that a broker id is registered, claimed or listed as a replica.

    After a rebuild, a broker that has yet to return appears only in the lists of replicas.
    """
    return or_(
        exists().where(broker.c.broker_id == broker_id),
        exists().where(broker_claim.c.broker_id == broker_id),
        exists().where(topic_partition.c.replicas.contains([broker_id])),
    )


async def _check_may_join(
    connection: AsyncConnection, existing: rows.BrokerRow | None, announced: BrokerInfo
) -> None:
    """Raises unless a process that holds no lease may register.

    The process must support the cluster level, and agree with the database on whether the cluster
    is a read replica. A new process needs an authorizer if the cluster has ACLs. A process with a
    known id must be a valid successor, and a new id must fit the limit on brokers.
    """
    check_level(f"broker {announced.broker_id}", announced.level, await cluster_level(connection))
    await check_same_kind(connection, announced)
    if existing is None or existing.incarnation != announced.incarnation:
        await check_has_authorizer(connection, announced)
    if existing is not None:
        _refuse_older(existing, announced)
        stateless.check_successor(announced, rows.broker_from_row(existing))
    else:
        registered = await connection.execute(select(func.count()).select_from(broker))
        BROKERS.check(registered.scalar_one() + 1)


def _refuse_older(existing: rows.BrokerRow, announced: BrokerInfo) -> None:
    """Refuses a replaced process that reclaims its id while its successor is alive."""
    older = announced.incarnation in existing.replaced_incarnations
    if older and existing.alive and existing.lease_is_live:
        raise PreconditionError(
            f"broker {announced.broker_id} has been taken over by a newer process",
            reason=ErrorReason.STALE_BROKER_EPOCH,
            metadata={"brokerId": str(announced.broker_id)},
        )


def _refuse_heartbeat(existing: rows.BrokerRow | None, broker_id: int, broker_epoch: int) -> None:
    """Always raises: the error says whether the broker's epoch was replaced or has no lease."""
    metadata = {"brokerId": str(broker_id)}
    if existing is not None and existing.broker_epoch > broker_epoch:
        raise PreconditionError(
            f"broker {broker_id} has registered again: epoch {broker_epoch} was replaced by"
            f" {existing.broker_epoch}",
            reason=ErrorReason.STALE_BROKER_EPOCH,
            metadata=metadata,
        )
    raise RemoteResourceNotFoundError(
        f"broker {broker_id} is not registered under epoch {broker_epoch}, or its lease has expired",
        reason=ErrorReason.BROKER_NOT_FOUND,
        metadata=metadata,
    )
