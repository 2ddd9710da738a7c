"""Serves journal entries to the brokers that follow coordinated logs.

Brokers pull the entries, so a slow broker costs no memory. An *update* has a log's bounds and the
entries from a broker's offset on. Entries from the log's `tail_offset` on are in memory. Earlier
ones are read from *chunks*, which checkpoints store in the database. Entries below the log's
`released_offset` are tiered or deleted, and may be gone.
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import dropwhile, groupby
from math import inf
from typing import Final

import structlog
from aquifer_core.bounds.services import COORDINATOR_SESSIONS
from aquifer_core.errors import AquiferError, ConcurrentUpdateError, UnavailableError
from aquifer_core.journal.entries import Marker, batch_of, split_entries
from aquifer_core.journal.following import Position
from aquifer_core.journal.logs import LogKey, log_name
from aquifer_core.journal.store import Chunk, JournalStore
from aquifer_core.ports import Clock

from aquifer_coordinator.domain.log import CoordinatedLog

logger = structlog.get_logger(__name__)

# With the last update and a read of chunks, a response stays below gRPC's 4 MiB.
_RESPONSE_BYTES: Final = 1 << 20
_LOGS_PER_READ: Final = 256
_SESSION_S: Final = 60.0
_PAUSE_S: Final = 2.0
# As the offset that an update reaches, this marks the update as incomplete.
_NO_OFFSET: Final = -1
# Every round may concern every broker, and a response costs as much as several batches. So with
# many brokers, each gets several rounds at once.
_UNPACED_SESSIONS: Final = 8
_SPACING_PER_SESSION_S: Final = 0.005
_MAX_SPACING_S: Final = 0.25


@dataclass(slots=True, eq=False)
class _Session:
    """The logs that one broker follows, and the offset that it has reached in each."""

    used_s: float
    # A request that may wait gets no response before this time.
    due_s: float = -inf
    offsets: dict[LogKey, int] = field(default_factory=dict)
    # The logs that have unsent updates, least recently served first.
    behind: dict[LogKey, None] = field(default_factory=dict)
    changed: asyncio.Event = field(default_factory=asyncio.Event)


class Feed:
    """Tracks one session for each broker that follows logs of this shard.

    A session holds the broker's offset in each log, and the logs in which the broker is `behind`.
    It advances only when its broker reports positions, so a lost response loses nothing. After a
    failed read of a log's chunks, further reads for that log are *paused* for `_PAUSE_S`.

    Attributes:
        incomplete: The followed logs that lack entries in the database.
    """

    def __init__(
        self, shard: int, logs: Mapping[LogKey, CoordinatedLog], store: JournalStore, clock: Clock
    ) -> None:
        self.incomplete: set[LogKey] = set()
        self._shard = shard
        self._logs = logs
        self._store = store
        self._clock = clock
        self._sessions: dict[int, _Session] = {}  # By session id.
        # Log -> the sessions that follow it.
        self._followers: dict[LogKey, set[_Session]] = {}
        # When the chunks of a log may be read again, after a failure.
        self._paused_until_s: dict[LogKey, float] = {}

    def is_followed(self, key: LogKey) -> bool:
        """Whether a session needs the log in memory."""
        return key in self._followers

    def update_session(
        self,
        session_id: int,
        positions: Iterable[Position],
        forgotten: Iterable[LogKey],
        opens: bool,
    ) -> None:
        """Records a broker's positions in its session, and ends the wait of its previous request.

        `opens` allows the session to be created. `forgotten` are the logs that the broker has
        stopped following. Positions in unknown logs are ignored.

        Raises:
            ConcurrentUpdateError: The session is unknown.
            UnavailableError: There are too many sessions.
        """
        if opens and session_id not in self._sessions:
            if len(self._sessions) >= COORDINATOR_SESSIONS.most:
                raise UnavailableError(
                    COORDINATOR_SESSIONS.refusal(len(self._sessions) + 1).message,
                    retry_after_ms=1_000,
                )
            self._sessions[session_id] = _Session(0)  # Its `used_s` is set below.
        session = self._session(session_id)
        session.used_s = self._clock.monotonic_s()
        session.changed.set()
        self._forget(session, forgotten)
        offsets, behind = session.offsets, session.behind
        for key, offset, version, _ in positions:
            if (log := self._logs.get(key)) is None:
                continue
            if key not in offsets:
                self._followers.setdefault(key, set()).add(session)
            offsets[key] = offset
            # The broker is behind unless it has the log's current version. Removing the key first
            # moves the log to the end of `behind`, so that the other logs are served before it.
            behind.pop(key, None)
            if version != log.published.version:
                behind[key] = None

    async def updates(self, session_id: int, max_wait_s: float) -> bytes:
        """Returns the encoded updates that a session lacks, waiting up to `max_wait_s` for one.

        The response is first delayed until the session's `due_s`, which spaces out the responses
        when many brokers follow.
        """
        session = self._session(session_id)
        session.changed.clear()
        delay_s = min(session.due_s - self._clock.monotonic_s(), max_wait_s)
        if delay_s > 0:
            await asyncio.sleep(delay_s)
            max_wait_s -= delay_s
        updates = await self._collect(session)
        if updates or max_wait_s <= 0:
            return updates
        if session.behind:
            # The session got nothing only because its logs are paused, so retry after the pause.
            max_wait_s = min(max_wait_s, _PAUSE_S)
        with suppress(TimeoutError):
            async with asyncio.timeout(max_wait_s):
                await session.changed.wait()
        return await self._collect(session)

    def on_published(self, logs: Collection[CoordinatedLog]) -> None:
        """Wakes the sessions that follow any of these logs."""
        for log in logs:
            for session in self._followers.get(log.key, ()):
                session.behind[log.key] = None
                session.changed.set()

    def end_sessions(self, idle_s: float = _SESSION_S) -> None:
        """Ends the sessions that have been idle for `idle_s`, and drops the state that nobody needs."""
        now_s = self._clock.monotonic_s()
        for session_id, session in tuple(self._sessions.items()):
            if session.used_s <= now_s - idle_s:
                del self._sessions[session_id]
                self._forget(session, tuple(session.offsets))
                session.changed.set()
        self.incomplete = set(filter(self.is_followed, self.incomplete))
        self._paused_until_s = {
            key: until_s for key, until_s in self._paused_until_s.items() if until_s > now_s
        }

    async def _collect(self, session: _Session) -> bytes:
        """Returns the encoded updates for the logs in which a session is behind, up to a size limit.

        A broker whose offset has been released gets an update without entries. A failed read of
        chunks only pauses the logs concerned.
        """
        updates = []
        chunk_reads: dict[CoordinatedLog, int] = {}  # Log -> the offset to read from.
        room_bytes, now_s = _RESPONSE_BYTES, self._clock.monotonic_s()
        for key in session.behind:
            log, offset = self._logs[key], session.offsets[key]
            if offset >= log.tail_offset:  # The entries are in memory.
                update = log.update_from(offset)
            elif offset < log.published.bounds.released_offset:
                update = log.update_with(b"", _NO_OFFSET)
            else:  # The entries are in chunks, which are read together after this loop.
                is_read_full = len(chunk_reads) >= _LOGS_PER_READ
                if not is_read_full and self._paused_until_s.get(key, now_s) <= now_s:
                    chunk_reads[log] = offset
                continue
            updates.append(update)
            room_bytes -= len(update)
            if room_bytes <= 0:
                break
        # With many brokers, the next response is delayed, so that it covers several rounds. The
        # delay applies only if every log was served, so a broker that catches up is not slowed.
        if updates and len(updates) == len(session.behind):
            spacing_s = (len(self._sessions) - _UNPACED_SESSIONS) * _SPACING_PER_SESSION_S
            session.due_s = now_s + min(spacing_s, _MAX_SPACING_S)
        if chunk_reads:
            try:
                updates += await self._from_chunks(chunk_reads)
            except AquiferError as error:
                logger.warning("chunks_not_read", logs=len(chunk_reads), error=error.message)
                self._pause(log.key for log in chunk_reads)
        return b"".join(updates)

    async def _from_chunks(self, offsets: Mapping[CoordinatedLog, int]) -> list[bytes]:
        """Returns updates for logs from their chunks in the database, starting at the given offsets.

        A log whose needed chunk is missing is paused, and marked as `incomplete` if it still
        exists.
        """
        chunks = await self._store.chunks({log.key: offset for log, offset in offsets.items()})
        by_log = {key: list(group) for key, group in groupby(chunks, lambda chunk: chunk.key)}
        updates, lacking = [], []
        for log, offset in offsets.items():
            entries, reached = _entries_from(by_log.get(log.key, ()), offset)
            if entries:
                self.incomplete.discard(log.key)
                updates.append(log.update_with(entries, reached))
            elif offset < log.published.bounds.released_offset:
                # The offset has been released, so its chunk is rightly gone.
                updates.append(log.update_with(b"", _NO_OFFSET))
            else:
                lacking.append(log.key)
            # The read may have stopped at its size limit, so logs after the last one returned do
            # not count as lacking. They come first in the next read.
            if chunks and log.key == chunks[-1].key:
                break
        if lacking:
            self._pause(lacking)
            # A deleted topic's log is gone with its chunks, so only a log that is still stored
            # counts as damaged.
            for stored in await self._store.brief_logs(self._shard, set(lacking) - self.incomplete):
                logger.error("journal_entries_missing", log=log_name(stored.key))
                self.incomplete.add(stored.key)
        return updates

    def _pause(self, keys: Iterable[LogKey]) -> None:
        self._paused_until_s |= dict.fromkeys(keys, self._clock.monotonic_s() + _PAUSE_S)

    def _session(self, session_id: int) -> _Session:
        if (session := self._sessions.get(session_id)) is None:
            raise ConcurrentUpdateError("the session is unknown; open one with all positions")
        return session

    def _forget(self, session: _Session, keys: Iterable[LogKey]) -> None:
        """Makes a session stop following these logs."""
        for key in keys:
            session.behind.pop(key, None)
            if session.offsets.pop(key, None) is not None:
                self._followers[key].remove(session)
                if not self._followers[key]:
                    del self._followers[key]


def _entries_from(chunks: Sequence[Chunk], offset: int) -> tuple[bytes, int]:
    """Returns a log's entries from the one that holds `offset`, and the offset after them.

    The result ends where a chunk is missing.
    """
    parts = []
    for chunk in chunks:
        if chunk.start_offset > offset:
            break
        entries = chunk.entries
        if chunk.start_offset < offset:
            entries = b"".join(_skip_to(entries, offset))
        if entries:
            first = batch_of(next(split_entries(entries)))
            if first.base_offset > offset:
                # A rebuild has left a gap. A padding marker fills it, because a broker ignores
                # entries that begin beyond its log end.
                parts.append(Marker.padding(offset, first.partition_leader_epoch).encode())
        parts.append(entries)
        offset = chunk.end_offset
    return b"".join(parts), offset


def _skip_to(entries: bytes, offset: int) -> Iterable[bytes]:
    return dropwhile(lambda entry: batch_of(entry).last_offset < offset, split_entries(entries))
