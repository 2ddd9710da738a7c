"""Detects that the database has lost commits, as after a failover or the restore of a backup.

After a change, and before it is acknowledged, the service commits a new *position*, which then
*covers* the change. PostgreSQL loses only the newest commits, so a database with that position has
the change too. This process and its callers remember the newest position, and a database that lacks
it is marked as outdated.

A `History` is what one query has read of the database's positions. A *mark* is a moment, taken to
find out later whether the database's server has been replaced or restarted since.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, Protocol

import structlog
from aquifer_core.cluster_metadata.database_position import REBUILD_REMEDY, DatabasePosition
from aquifer_core.cluster_metadata.identity import USED_STORE, USED_STORE_KEY, identity_of, mismatch
from aquifer_core.errors import ErrorReason, RemoteStorageUnavailableError
from aquifer_core.ports import Clock
from aquifer_core.runtime.gathered import RequestBatcher

from aquifer_metadata.domain.kafka_clusters import RestoredTopic

logger = structlog.get_logger(__name__)

OUTDATED: Final = f"the database is out of date: it has lost commits; {REBUILD_REMEDY}"
_FOREIGN: Final = (
    "{caller} has used the database of another cluster, or this one was lost; check the DSN and its endpoint."
    f" If the database was lost, {REBUILD_REMEDY}. To move that process to this cluster, stop it and delete"
    " its `database-position` files"
)
_BEHIND_REPLICA: Final = (
    f"the source's database lacks commits that this read replica has seen; at the source, {REBUILD_REMEDY}."
    " If the database is right as it is, restart the replica's brokers"
)
_FOREIGN_REPORTED_S: Final = 60.0
_MAX_BATCH: Final = 4096

Advance = Callable[[str, DatabasePosition | None], Awaitable[DatabasePosition | None]]
"""A function like `PositionStore.advance`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class History:
    """What the database says about its positions.

    Attributes:
        cluster: The digest of its cluster id.
        numbers: By writer, its last number. It has the requested writers and the newest writer.
        rebuilt_through: Positions up to this number were replaced by a rebuild.
        covers_cluster: No broker, topic or config has changed since `newest`.
        connections: `PositionStore.connections` at the time of the query.
        is_refused: The database counts as outdated because it is empty, while the store is in use.
    """

    cluster: str
    outdated: bool
    newest: DatabasePosition | None
    numbers: Mapping[str, int]
    rebuilt_through: int
    covers_cluster: bool
    connections: int | None
    is_refused: bool = False

    @property
    def problem(self) -> str:
        """Why an outdated database is not served."""
        return USED_STORE if self.is_refused else OUTDATED

    def contains(self, position: DatabasePosition) -> bool:
        """Whether the database has this position, provided that its writer was requested."""
        return position.number <= max(self.numbers.get(position.writer, 0), self.rebuilt_through)


class PositionStore(Protocol):
    """The positions in the database."""

    @property
    def connections(self) -> int | None:
        """Changes whenever statements may reach another server, or a restarted one; None if that cannot be seen."""

    @property
    def mark(self) -> int:
        """The present moment, for `was_replaced_since`."""

    def was_replaced_since(self, mark: int) -> bool:
        """Returns whether any work since a mark ran on a server that has been replaced or restarted since."""

    async def history(self, writers: Collection[str]) -> History:
        """Reads the positions, once they and everything before them are durable."""

    async def advance(self, writer: str, after: DatabasePosition | None) -> DatabasePosition | None:
        """Commits a new position; None if the database lacks `after` or is outdated."""

    async def mark_outdated(self, lost: DatabasePosition) -> None:
        """Marks the database as outdated, unless it has the position by now."""

    async def complete_segment_rebuild(self, restored: Sequence[RestoredTopic]) -> None:
        """Ends the outdated state of a database that serves only Apache Kafka. See `CompleteSegmentRebuild`."""


class _ForeignCall(NamedTuple):
    position: DatabasePosition
    caller: str
    at_s: float


class RollbackDetector:
    """Compares the database with the positions of this process and its callers.

    A *position* is a rising number under a *writer*, a name that a process of this service chooses
    at random. The database is trusted while it has every position of its own cluster that this
    process or a caller has seen. If it lacks one, the detector marks it as *outdated*, and the
    service refuses requests other than those of a recovery. Only a rebuild ends that state, and it
    accepts all earlier positions. A position of another cluster is *foreign*, and only its caller
    is refused, so that one wrong endpoint cannot stop a healthy cluster.

    The writer is needed because a database that went back can reach the same number again, but not
    under the same writer. The cost is a second commit for most changes, and that the detector of a
    restarted service notices no loss until a process that saw the lost commits calls it. See
    "Callers keep the database's position" in docs/internals/decisions.md.

    `position` is the newest position that this process knows. Concurrent callers share database
    statements: `_reads` batches the comparisons, and `_advances` the commits of new positions.
    """

    def __init__(self, store: PositionStore, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._writer = secrets.token_hex(8)
        self._writing = asyncio.Lock()  # Held while this process commits a position.
        self._history: History | None = None  # The result of the last read.
        self._last_foreign_call: _ForeignCall | None = None
        self.position: DatabasePosition | None = None
        # Names the database's cluster and its last rebuild; empty before the first read.
        self.identity = ""
        self._reads: RequestBatcher[DatabasePosition | None, History] = RequestBatcher(
            self._read, most_at_once=2, most_together=_MAX_BATCH
        )
        self._advances: RequestBatcher[None, None] = RequestBatcher(
            self._advance, most_together=_MAX_BATCH
        )

    @property
    def mark(self) -> int:
        """The present moment. Take it before a change, and give it to `cover_change`."""
        return self._store.mark

    async def admit(self, seen: DatabasePosition | None, caller: str) -> None:
        """Checks that a caller whose newest position is `seen` may be served.

        The database is queried only if the cached history does not settle the question.

        Raises:
            RemoteStorageUnavailableError: The database lacks commits (DATABASE_OUTDATED), or PostgreSQL is unavailable.
        """
        history = self._current()
        if history is None or (seen is not None and not self._is_known_present(seen, history)):
            history = await self._reads.answer(seen)
            # The read has marked the database as outdated if it lacks a position of its own cluster.
            # So a position that a healthy database lacks is foreign.
            if seen is not None and not (history.outdated or history.contains(seen)):
                self._last_foreign_call = _ForeignCall(seen, caller, self._clock.monotonic_s())
                raise _refusal(_FOREIGN.format(caller=caller))
        if history.outdated:
            raise _refusal(history.problem, is_used=history.is_refused)

    async def require_position(self, seen: DatabasePosition) -> None:
        """Refuses a read replica that has seen a position which the database lacks.

        A read replica may only read, so the database is not marked as outdated, and no other caller
        is affected.
        """
        history = self._current()
        if history is None or not self._is_known_present(seen, history):
            history = await self._store.history({seen.writer})
            if not history.contains(seen):
                raise _refusal(_BEHIND_REPLICA)

    async def require_identity(self, callers: str) -> None:
        """Raises CLUSTER_MISMATCH unless a caller has this database's identity, or none."""
        if callers not in ("", self.identity):
            await self.refresh()
            if callers != self.identity:
                raise mismatch("metadata service", self.identity, callers)

    async def cover_read(self) -> None:
        """Checks that what was just read came from a database that has lost no commits. This usually needs no query."""
        await self.admit(None, "")

    async def cover_cluster(self) -> None:
        """Checks the database, and commits a new position unless one covers the cluster metadata.

        The cluster metadata also changes without a request, and no position follows such a change.
        """
        mark = self.mark
        if not (await self.verify()).covers_cluster:
            await self.cover_change(mark)

    async def cover_change(self, mark: int) -> None:
        """Returns once `position` covers everything that was committed since a mark."""
        await self._advances.answer(None)
        # A server that has taken over can have every earlier position, and still lack the change.
        if self._store.was_replaced_since(mark):
            raise _replaced()

    async def try_covered_change(self, advance: Advance) -> bool:
        """Tries to commit a change and its position in one transaction, which saves a commit.

        `advance` runs that transaction. Returns False if nothing was changed. No attempt is made
        while another position is being committed.

        Nor is one made behind a connection pooler, where `connections` is None. If this service
        froze there, its transaction would stay open and block the commits of all other positions.
        """
        if self._store.connections is None or self._writing.locked():
            return False
        return await self._commit(advance)

    async def refresh(self) -> History:
        """Compares the database with the known positions now, and learns those of other replicas."""
        return await self._reads.answer(None)

    async def verify(self) -> History:
        """Calls `refresh`, and raises if the database is outdated."""
        history = await self.refresh()
        if history.outdated:
            raise _refusal(history.problem, is_used=history.is_refused)
        return history

    async def problem(self) -> str:
        """Returns why requests are refused; empty if they are not.

        The cause is an outdated database, or a caller with a foreign position in the last minute.
        """
        foreign = self._last_foreign_call
        # The read also checks the refused caller's position again, since a rebuild may accept it.
        history = await self._reads.answer(foreign.position if foreign else None)
        if history.outdated:
            return history.problem
        if foreign is None or history.contains(foreign.position):
            return ""
        is_recent = self._clock.monotonic_s() - foreign.at_s < _FOREIGN_REPORTED_S
        return _FOREIGN.format(caller=foreign.caller) if is_recent else ""

    def _current(self) -> History | None:
        """Returns the last history, or None if the database must be read again.

        A history is stale once statements may have reached another server. An outdated one is never
        reused, because a rebuild through another replica of this service may have ended that state.
        """
        history, connections = self._history, self._store.connections
        if history is None or history.outdated or connections is None:
            return None
        return history if history.connections == connections else None

    def _is_known_present(self, seen: DatabasePosition, history: History) -> bool:
        """Returns whether `history`, or this process's own position, shows that the database has `seen`."""
        own = self.position
        is_own = own is not None and seen.writer == own.writer and seen.number <= own.number
        return is_own or history.contains(seen)

    async def _read(self, asked: Sequence[DatabasePosition | None]) -> list[History]:
        """Compares the database with the callers' positions (`asked`) and with this process's position.

        It marks the database as outdated if a position of its own cluster is missing. It caches the
        resulting history, and returns it once for each caller in the batch.
        """
        seen = {position for position in (*asked, self.position) if position is not None}
        writers = {position.writer for position in seen}
        history = await self._store.history(writers)
        lost = [
            position
            for position in seen
            if position.cluster == history.cluster and not history.contains(position)
        ]
        # A database that is already outdated is marked again only for a lost position that is newer
        # than its own newest one.
        if lost and (not history.outdated or history.newest is None or max(lost) > history.newest):
            self._history = None  # No call may be admitted on the cached history meanwhile.
            await self._store.mark_outdated(max(lost))
            history = await self._store.history(writers)
        was_outdated = self._history is not None and self._history.outdated
        if history.outdated and not was_outdated:
            logger.critical("database_outdated", remedy=history.problem)
        self._history = history
        self.identity = identity_of(history.cluster, history.rebuilt_through)
        if not history.outdated:
            if self.position in seen and not history.contains(self.position):
                # A healthy database lacks this process's position, so the process has been moved
                # to another cluster's database. It forgets its position and takes a new writer
                # name. Each caller's own position still decides whether that caller is served.
                self.position, self._writer = None, secrets.token_hex(8)
            self._remember_if_newer(history.newest)
        return [history] * len(asked)

    async def _advance(self, asked: Sequence[None]) -> list[None]:
        if not await self._commit(self._store.advance):
            await self.verify()
            raise _replaced()
        return list(asked)

    async def _commit(self, advance: Advance) -> bool:
        """Commits a new position through `advance`, and returns whether one was committed."""
        async with self._writing:
            try:
                position = await advance(self._writer, self.position)
            except BaseException:
                # The position may have been committed, so continue as a new writer. A writer that
                # does not know its last number could reach that number again after a rollback.
                self._writer = secrets.token_hex(8)
                raise
            self._remember_if_newer(position)
        return position is not None

    def _remember_if_newer(self, position: DatabasePosition | None) -> None:
        if position is not None and (self.position is None or position > self.position):
            self.position = position


def _replaced() -> RemoteStorageUnavailableError:
    return RemoteStorageUnavailableError(
        "the database was replaced during the request", reason=ErrorReason.DATABASE_UNAVAILABLE
    )


def _refusal(message: str, *, is_used: bool = False) -> RemoteStorageUnavailableError:
    """Returns the DATABASE_OUTDATED error.

    It is an unavailability error, which every client already treats as a reason to change nothing.
    `is_used` tells the client the cause: the database is empty, while the store is in use.
    """
    metadata = {USED_STORE_KEY: "true"} if is_used else {}
    return RemoteStorageUnavailableError(
        message, reason=ErrorReason.DATABASE_OUTDATED, metadata=metadata
    )
