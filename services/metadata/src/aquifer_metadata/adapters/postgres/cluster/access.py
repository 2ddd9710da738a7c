"""Stores ACLs, SCRAM credentials and client quotas.

ACLs and credentials share the *access version*, and quotas have their own version. A change also
raises the cluster's version, which prompts brokers to sync. If a broker has seen a higher access
version than the database has, the database has lost changes, and the stored state is marked as
*suspended* until an operator confirms it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any, Final

from aquifer_core.bounds.access import ACL_NAMES, ACLS, CREDENTIALS, QUOTA_NAMES, QUOTAS
from aquifer_core.bounds.bound import Bound
from aquifer_core.cluster_metadata.access import AccessChange, AccessState, Acl, ScramCredential
from aquifer_core.cluster_metadata.quotas import QuotaChanges, QuotaKey, QuotaState
from aquifer_core.cluster_metadata.topology import BrokerInfo
from aquifer_core.config.withholding import Guard
from aquifer_core.errors import ErrorReason, InvalidConfigurationError, PreconditionError
from sqlalchemy import (
    BigInteger,
    ColumnElement,
    Table,
    bindparam,
    cast,
    delete,
    func,
    select,
    update,
)
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.tables import (
    acl,
    client_quota,
    cluster,
    cluster_recovery,
    scram_credential,
)
from aquifer_metadata.domain.access import AccessSummary

_NOW_MICROS: Final = cast(func.extract("epoch", func.now()) * 1_000_000, BigInteger)


def _total_bytes(*columns: ColumnElement[str]) -> ColumnElement[int]:
    return func.sum(func.octet_length(func.concat(*columns)))


_LIMITS: Final[Mapping[Table, Mapping[Bound, ColumnElement[int]]]] = {
    acl: {
        ACLS: func.count(),
        ACL_NAMES: _total_bytes(acl.c.resource_name, acl.c.principal, acl.c.host),
    },
    scram_credential: {CREDENTIALS: func.count()},
    client_quota: {
        QUOTAS: func.count(),
        QUOTA_NAMES: _total_bytes(client_quota.c.user_name, client_quota.c.client_id),
    },
}


class SqlAccessStore:
    """Implements `ManagedAccessStore`."""

    def __init__(self, database: Database, signal: ChangeSignal) -> None:
        self._database = database
        self._signal = signal

    async def sync(self, seen_version: int, *, cached: bool) -> AccessState | None:
        """Returns all ACLs and credentials, or None if the calling broker's copy is up to date.

        Args:
            seen_version: The highest access version that the broker has seen. If the database has
                a lower one, it has lost changes, and this call marks its state as suspended.
            cached: Whether the broker still has the ACLs and credentials of `seen_version`.
        """

        async def suspend(connection: AsyncConnection) -> None:
            changes = await change_log.begin(connection)
            await advance_access(connection, suspended=True, above=seen_version)
            await changes.finish(force=True)

        version = await self._database.read(_version)
        if version < seen_version:
            await self._database.write(suspend)
            self._signal.changed(CLUSTER)
        elif cached and version == seen_version:
            return None
        return await self._database.snapshot(_state)

    async def alter(self, change: AccessChange) -> None:
        """Adds and removes ACLs and credentials in one transaction.

        An added credential replaces the one with the same name and mechanism.
        """
        for entry in (*change.added_acls, *change.removed_acls):
            entry.validate()
        for credential in change.added_credentials:
            credential.validate()
        replaced = [
            (credential.name, credential.mechanism) for credential in change.added_credentials
        ]

        async def work(connection: AsyncConnection) -> None:
            changes = await change_log.begin(connection)
            await apply_rows(
                connection,
                acl,
                change.removed_acls,
                [binding._asdict() for binding in change.added_acls],
            )
            await apply_rows(
                connection,
                scram_credential,
                [*change.removed_credentials, *replaced],
                [asdict(credential) for credential in change.added_credentials],
            )
            await advance_access(connection)
            await changes.finish(force=True)

        changes_anything = any(getattr(change, name) for name in AccessChange.__slots__)
        if changes_anything:
            await self._database.write(work)
            self._signal.changed(CLUSTER)

    async def sync_quotas(self, cached_version: int | None) -> QuotaState | None:
        if await self._database.read(_quota_version) == cached_version:
            return None
        return await self._database.snapshot(load_quotas)

    async def alter_quotas(self, changes: QuotaChanges) -> None:
        for key, bytes_per_s in changes.items():
            key.validate(bytes_per_s)

        async def work(connection: AsyncConnection) -> None:
            transaction = await change_log.begin(connection)
            await change_quotas(connection, changes)
            await transaction.finish(force=True)

        if changes:
            await self._database.write(work)
            self._signal.changed(CLUSTER)

    async def describe(self) -> AccessSummary:
        async def work(connection: AsyncConnection) -> AccessSummary:
            return AccessSummary(
                suspended=bool(await connection.scalar(select(cluster.c.access_suspended))),
                acls=await _count(connection, acl),
                credentials=await _count(connection, scram_credential),
            )

        return await self._database.read(work)

    async def confirm(self) -> None:
        """Ends a suspension. Raises `PreconditionError` if the database must be rebuilt first."""

        async def work(connection: AsyncConnection) -> None:
            changes = await change_log.begin(connection)
            if await connection.scalar(select(cluster_recovery.c.outdated)):
                raise PreconditionError(
                    "the database is out of date; run `aquifer metadata rebuild` first",
                    reason=ErrorReason.NOT_READY,
                )
            await advance_access(connection, suspended=False)
            await changes.finish(force=True)

        await self._database.write(work)
        self._signal.changed(CLUSTER)


async def advance_access(
    connection: AsyncConnection, *, suspended: bool | None = None, above: int = 0
) -> None:
    """Increases the access version.

    The new version is greater than the old one, than `above`, and than the current time in
    microseconds. Using the time keeps a restored database from reusing a version. `suspended` sets
    or ends the suspension; None leaves it as it is.
    """
    await connection.execute(
        update(cluster).values(
            access_version=func.greatest(cluster.c.access_version, _NOW_MICROS, above) + 1,
            access_suspended=cluster.c.access_suspended if suspended is None else suspended,
        )
    )


async def change_quotas(connection: AsyncConnection, changes: QuotaChanges) -> None:
    """Stores validated changes of quotas, in which None removes a quota. Needs the cluster's lock."""
    # Every changed quota is deleted, and those with a new value are inserted again.
    removed_keys = [_quota_row_key(key) for key in changes]
    column_names = client_quota.columns.keys()  # the primary key's columns, and then the value's
    added_rows = [
        dict(zip(column_names, (*_quota_row_key(key), bytes_per_s), strict=True))
        for key, bytes_per_s in changes.items()
        if bytes_per_s is not None
    ]
    await apply_rows(connection, client_quota, removed_keys, added_rows)
    await advance_quotas(connection)


async def advance_quotas(connection: AsyncConnection) -> None:
    """Raises the version of the quotas.

    Quotas have their own version, because raising the access version for them could hide a rollback
    of the ACLs.
    """
    version = func.greatest(cluster.c.quota_version, _NOW_MICROS) + 1
    await connection.execute(update(cluster).values(quota_version=version))


async def apply_rows(
    connection: AsyncConnection,
    table: Table,
    removed_keys: Sequence[Sequence[object]],
    added_rows: Sequence[Mapping[str, Any]],
) -> None:
    """Deletes rows of ACLs, credentials or quotas by primary key, and then inserts `added_rows`.

    Raises:
        InvalidRequestError: The table exceeds one of its `_LIMITS` after the insertion.
    """
    if removed_keys:
        names = [column.name for column in table.primary_key]
        await connection.execute(
            delete(table).where(*(table.c[name] == bindparam(name) for name in names)),
            [dict(zip(names, key, strict=True)) for key in removed_keys],
        )
    if added_rows:
        await connection.execute(insert(table).on_conflict_do_nothing(), added_rows)
        # Each limit maps a bound to the SQL aggregate that it applies to, such as the row count.
        limits = _LIMITS[table]
        amounts = await connection.execute(select(*limits.values()).select_from(table))
        for bound, amount in zip(limits, amounts.one(), strict=True):
            bound.check(amount)


async def _count(connection: AsyncConnection, table: Table) -> int:
    return await connection.scalar(select(func.count()).select_from(table)) or 0


async def _version(connection: AsyncConnection) -> int:
    return await connection.scalar(select(cluster.c.access_version)) or 0


async def _state(connection: AsyncConnection) -> AccessState:
    row = (await connection.execute(select(cluster))).one()
    credentials = await connection.execute(select(scram_credential))
    return AccessState(
        version=row.access_version,
        suspended=row.access_suspended,
        acls=await Query(Acl, select(acl)).rows(connection),
        credentials=[ScramCredential(**credential._asdict()) for credential in credentials],
    )


def _quota_row_key(key: QuotaKey) -> tuple[str, bool, str, bool, str]:
    quota_type, user, client_id = key
    return quota_type, user is not None, user or "", client_id is not None, client_id or ""


async def _quota_version(connection: AsyncConnection) -> int:
    return await connection.scalar(select(cluster.c.quota_version)) or 0


async def load_quotas(connection: AsyncConnection) -> QuotaState:
    """Reads all quotas."""
    quotas = {
        QuotaKey(
            row.quota_type,
            row.user_name if row.by_user else None,
            row.client_id if row.by_client_id else None,
        ): row.bytes_per_second
        for row in await connection.execute(select(client_quota))
    }
    return QuotaState(version=await _quota_version(connection), quotas=quotas)


async def check_has_authorizer(connection: AsyncConnection, broker: BrokerInfo) -> None:
    """Raises `InvalidConfigurationError` for a broker that would let every client past the cluster's ACLs."""
    if Guard.NOBODY in broker.features and await connection.scalar(select(select(acl).exists())):
        raise InvalidConfigurationError(
            f"broker {broker.broker_id} has no authorizer, so it would ignore the cluster's ACLs; "
            "set authorizer.class.name. To go without one, first delete all ACLs through a broker "
            "that has one",
            metadata={"brokerId": str(broker.broker_id)},
        )
