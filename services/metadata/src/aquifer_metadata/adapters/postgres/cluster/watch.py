"""Streams the cluster's changes to watchers. Each change is read once for all watchers of this process.

A *delta* has the changes since a watcher's version, and a *snapshot* has the whole cluster. The
*origin* identifies the cluster, the run of the PostgreSQL server and this process's connections to
it. If the origin changes, the same version may stand for another history.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

from aquifer_core.cluster_metadata.defaults import ClusterDefault
from aquifer_core.cluster_metadata.topology import ClusterUpdate
from aquifer_core.cluster_metadata.trash import TrashRules
from aquifer_core.concurrency.shielding import shielded
from aquifer_core.ports import Clock
from aquifer_core.runtime.gathered import RequestBatcher
from sqlalchemy import select
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.change_log import SERVER_RUN
from aquifer_metadata.adapters.postgres.cluster.rows import load_brokers
from aquifer_metadata.adapters.postgres.cluster.trash_rules import BrokerTrashRules
from aquifer_metadata.adapters.postgres.cluster.updates.deltas import (
    CLUSTER_HEAD,
    ClusterHead,
    load_delta,
)
from aquifer_metadata.adapters.postgres.cluster.updates.topic_image import TopicImage
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.tables import broker_config
from aquifer_metadata.domain.trash import TrashPolicy

_MAX_WATCHERS_PER_READ: Final = 10_000
_KEPT_DELTAS: Final = 64
_KEPT_S: Final = 15.0
_NOTIFIED_POLL_S: Final = 1.0
_EARLY_S: Final = 0.002
"""A timer may end this early, and must not cause a second poll."""
_HEAD: Final = DriverStatement(f"SELECT version, concat(cluster_id, {SERVER_RUN}) FROM cluster")


class _Position(NamedTuple):
    """What a watcher has, and which deltas it understands."""

    version: int
    accepts_partial: bool


class _KeptDelta(NamedTuple):
    update: ClusterUpdate
    read_s: float


class _Reads:
    """Runs reads one after another.

    A read continues even if its caller is cancelled, because what it caches saves the next read
    most of the work.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._running: asyncio.Task[Any] | None = None

    async def run[T](self, read: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Waits for any read whose caller was cancelled, and then runs `read`. Calls must not overlap."""
        if self._running is not None:
            await asyncio.wait([self._running])
        running = self._database.detach(read())
        self._running = running
        result = await shielded(running)
        self._running = None
        return result


class SqlClusterWatch:
    """Implements `ClusterWatch`.

    Recent deltas are kept for watchers that are slightly behind. One that is further behind gets
    the sum of what it missed. Snapshots are read apart from deltas, so that a starting broker does
    not delay the others.
    """

    def __init__(
        self,
        database: Database,
        signal: ChangeSignal,
        clock: Clock,
        *,
        poll_s: float = 0.2,
        heartbeat_s: float = 5.0,
        trash: TrashPolicy | None = None,
    ) -> None:
        self._trash = BrokerTrashRules(database, trash or TrashPolicy(), clock)
        self._trash_rules: TrashRules | None = None
        self._database = database
        self._signal = signal
        self._clock = clock
        self._poll_s = poll_s
        self._heartbeat_s = heartbeat_s
        # Each batcher lets concurrent watchers share one read. An error fails them all.
        batched: Any = partial(
            RequestBatcher,
            most_at_once=1,
            most_together=_MAX_WATCHERS_PER_READ,
            is_of_one=lambda _: False,
        )
        self._versions: RequestBatcher[None, int] = batched(self._read_version)
        self._deltas: RequestBatcher[_Position, ClusterUpdate | None] = batched(self._read_deltas)
        self._snapshots: RequestBatcher[None, ClusterUpdate] = batched(self._read_snapshot)
        # As last read. The origin is the cluster id with the server run, and the connection count.
        self._version, self._origin = 0, ("", 0)
        # A watcher's position -> the cached delta from that position, oldest first.
        self._kept: dict[_Position, _KeptDelta] = {}
        self._image = TopicImage()
        self._delta_reads, self._snapshot_reads = _Reads(database), _Reads(database)
        # The last snapshot, which is reused while nothing changes.
        self._snapshot = ClusterUpdate(version=0, is_snapshot=True, cluster_id="")

    async def changes(
        self, from_version: int, *, accepts_partial: bool = False
    ) -> AsyncGenerator[ClusterUpdate]:
        """Yields every change of the cluster after `from_version`, indefinitely.

        A snapshot comes first if `from_version` is 0 or too old. While nothing changes, an empty
        update is sent as a heartbeat about every `heartbeat_s`.
        """
        version = from_version
        last_sent_s = self._clock.monotonic_s()
        with self._signal.subscribe(CLUSTER) as subscription:
            while True:
                change = await self._next(_Position(version, accepts_partial))
                if change is not None:
                    yield change
                    version = change.version
                    last_sent_s = self._clock.monotonic_s()
                    continue
                poll_s = self._poll_s
                if self._signal.is_listening:  # notifications arrive, so polls can be rarer
                    poll_s = max(poll_s, min(_NOTIFIED_POLL_S, self._heartbeat_s / 2))
                silent_s = self._clock.monotonic_s() - last_sent_s
                # The heartbeat goes out at the poll that is nearest to its due time.
                if silent_s >= self._heartbeat_s - poll_s / 2:
                    yield ClusterUpdate(version=version, trash=self._trash_rules)
                    last_sent_s = self._clock.monotonic_s()
                # All watchers poll when the clock reaches a multiple of `poll_s`, so that one
                # statement serves them. `_EARLY_S` skips a multiple that a timer has just missed
                # by ending early.
                since_last_poll_s = (self._clock.monotonic_s() + _EARLY_S) % poll_s
                await subscription.wait(poll_s - since_last_poll_s + _EARLY_S)

    async def _next(self, position: _Position) -> ClusterUpdate | None:
        """Returns a delta from a watcher's position, or else a snapshot; None if it is up to date."""
        if await self._versions.answer(None) == position.version:
            return None
        delta = await self._deltas.answer(position) if position.version else None
        return delta or await self._snapshots.answer(None)

    async def _read_version(self, watchers: Sequence[None]) -> list[int]:
        """Reads the cluster's version once for a batch of watchers, and returns it for each.

        It also refreshes the trash rules, and forgets the cached deltas that are old or may belong
        to another history than the database's.
        """
        # Without a deadline, a stalled read would block all watchers indefinitely: the servicer
        # keeps their streams alive meanwhile, so they would not time out and start again.
        async with self._database.deadline(statements=1):
            rows = await self._database.read(lambda connection: _HEAD.rows(connection, {}))
        version, server = rows[0] if rows else (0, "")
        await self._trash.refresh(version)
        self._trash_rules = self._trash.rules()
        origin = server, self._database.connections_opened
        is_same_history = origin == self._origin and version >= self._version
        recent = list(self._kept.items())[-_KEPT_DELTAS:] if is_same_history else []
        oldest_s = self._clock.monotonic_s() - _KEPT_S
        self._kept = {position: kept for position, kept in recent if kept.read_s > oldest_s}
        self._version, self._origin = version, origin
        return [version] * len(watchers)

    async def _read_deltas(self, positions: Sequence[_Position]) -> list[ClusterUpdate | None]:
        return await self._delta_reads.run(partial(self._load_deltas, positions))

    async def _read_snapshot(self, watchers: Sequence[None]) -> list[ClusterUpdate]:
        load = partial(self._database.snapshot, self._load_snapshot)
        return [await self._snapshot_reads.run(load)] * len(watchers)

    async def _load_deltas(self, positions: Sequence[_Position]) -> list[ClusterUpdate | None]:
        """Returns the delta for each position, from the cache or the database; None if it needs a snapshot.

        Loaded deltas are cached, unless the origin has changed meanwhile.
        """
        origin = self._origin
        found = {position: kept.update for position, kept in self._kept.items()}
        missing = set(positions) - found.keys()

        async def work(connection: AsyncConnection) -> dict[_Position, ClusterUpdate]:
            head = await CLUSTER_HEAD.one_or_none(connection)
            if head is None:  # The cluster is not initialized.
                return {}
            loaded = {}
            for position in missing:
                version, accepts_partial = position
                delta = await load_delta(connection, version, head, accepts_partial=accepts_partial)
                if delta:
                    loaded[position] = _with_cluster_values(delta, head, self._trash)
            return loaded

        if missing:
            loaded, now_s = await self._database.snapshot(work), self._clock.monotonic_s()
            found |= loaded
            if origin == self._origin:
                self._kept |= {key: _KeptDelta(update, now_s) for key, update in loaded.items()}
        return [found.get(position) for position in positions]

    async def _load_snapshot(self, connection: AsyncConnection) -> ClusterUpdate:
        """Reads the whole cluster. Returns the previous snapshot object if nothing has changed."""
        head = await CLUSTER_HEAD.one_or_none(connection)
        configs = await connection.execute(select(broker_config))
        loaded = replace(
            await self._image.load(connection),
            version=head.version if head else 0,
            is_snapshot=True,
            cluster_id=head.cluster_id if head else "",
            removed_broker_epoch=head.removed_broker_epoch if head else 0,
            broker_configs={row.name: row.configs for row in configs},
            brokers=await load_brokers(connection),
        )
        loaded = _with_cluster_values(loaded, head, self._trash) if head else loaded
        # Returning the same object saves encoding it again.
        previous = self._snapshot
        is_unchanged = (
            loaded.topics is previous.topics  # `TopicImage` returns the same object if unchanged
            and loaded == previous
            and loaded.trash == previous.trash  # `==` on updates ignores this field
        )
        if not is_unchanged:
            self._snapshot = loaded
        return self._snapshot


def _with_cluster_values(
    update: ClusterUpdate, head: ClusterHead, trash: BrokerTrashRules
) -> ClusterUpdate:
    """Returns the update with the WAL epoch and floor, the default configs and the trash rules."""
    return replace(
        update,
        wal_epoch=head.wal_epoch,
        wal_floor=head.wal_floor,
        defaults=tuple(ClusterDefault(**default) for default in head.defaults),
        trash=trash.rules(),
    )
