"""Hands published entries to the brokers that keep copies. They pull, so a slow one costs no memory."""

import asyncio
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import dropwhile, islice
from typing import Final

from aquifer_core.errors import ConcurrentUpdateError
from aquifer_core.journal.entries import batch_of, split_entries
from aquifer_core.journal.following import Position, Update
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.store import JournalStore
from aquifer_core.ports import Clock

from aquifer_coordinator.domain.log import CoordinatedLog

_RESPONSE_BYTES: Final = 1 << 20
_UPDATE_BYTES: Final = 64
_UPDATE_ENTRIES: Final = 8_000
_CHUNK_READS: Final = 8
_SESSION_S: Final = 60.0


@dataclass(slots=True, eq=False)
class _Session:
    used_s: float
    positions: dict[LogKey, Position] = field(default_factory=dict)
    # Least recently served first.
    behind: dict[LogKey, None] = field(default_factory=dict)
    changed: asyncio.Event = field(default_factory=asyncio.Event)


class Feed:
    """A session moves only by the positions that its broker reports, so a lost response loses nothing."""

    def __init__(
        self, logs: Mapping[LogKey, CoordinatedLog], store: JournalStore, clock: Clock
    ) -> None:
        self._logs = logs
        self._store = store
        self._clock = clock
        self._sessions: dict[int, _Session] = {}
        self._followers: dict[LogKey, set[_Session]] = {}

    def move(
        self, number: int, positions: Iterable[Position], forgotten: Iterable[LogKey], opens: bool
    ) -> None:
        """Changes a session. Unknown logs are left out.

        Raises:
            ConcurrentUpdateError: The session is unknown.
        """
        if opens:
            self._sessions.setdefault(number, _Session(0))
        session = self._session(number)
        session.used_s = self._clock.monotonic_s()
        self._forget(session, forgotten)
        for each in positions:
            if (log := self._logs.get(each.key)) is None:
                continue
            session.positions[each.key] = each
            self._followers.setdefault(each.key, set()).add(session)
            session.behind.pop(each.key, None)
            if each.version != log.published.version:
                session.behind[each.key] = None

    async def updates(self, number: int, max_wait_s: float) -> list[Update]:
        """What a session's copies lack; nothing after `max_wait_s`."""
        session = self._session(number)
        if not session.behind:
            session.changed.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(max_wait_s):
                    await session.changed.wait()
        updates, old = [], []
        room = _RESPONSE_BYTES
        for key in session.behind:
            log, offset = self._logs[key], session.positions[key].offset
            if log.published.bounds.released_offset <= offset < log.tail_offset:
                old.append((log, offset))
            elif room > 0:
                entries, end = (
                    log.read(offset, _UPDATE_ENTRIES) if offset >= log.tail_offset else (b"", -1)
                )
                updates.append(_update(log, entries, end))
                room -= _UPDATE_BYTES + len(entries)
        reads = (self._from_chunks(*each) for each in old[:_CHUNK_READS])
        for update in await asyncio.gather(*reads):
            if room > 0:
                updates.append(update)
                room -= len(update.entries)
        return updates

    def published(self, logs: Collection[CoordinatedLog]) -> None:
        """Wakes the sessions that follow logs."""
        for log in logs:
            for session in self._followers.get(log.key, ()):
                session.behind[log.key] = None
                session.changed.set()

    def end_sessions(self, idle_s: float = _SESSION_S) -> None:
        """Ends the sessions that were not used for a time."""
        oldest_s = self._clock.monotonic_s() - idle_s
        for number, session in tuple(self._sessions.items()):
            if session.used_s <= oldest_s:
                del self._sessions[number]
                self._forget(session, tuple(session.positions))
                session.changed.set()

    async def _from_chunks(self, log: CoordinatedLog, offset: int) -> Update:
        chunks = await self._store.chunks(log.key, offset)
        if not chunks or chunks[0].start_offset > offset:
            return _update(log, b"", -1)
        stored = split_entries(b"".join(each.entries for each in chunks))
        wanted = dropwhile(lambda entry: batch_of(entry).last_offset < offset, stored)
        entries = list(islice(wanted, _UPDATE_ENTRIES))
        return _update(log, b"".join(entries), batch_of(entries[-1]).next_offset)

    def _session(self, number: int) -> _Session:
        if (session := self._sessions.get(number)) is None:
            raise ConcurrentUpdateError("the session is unknown; open one with all positions")
        return session

    def _forget(self, session: _Session, keys: Iterable[LogKey]) -> None:
        for key in keys:
            session.behind.pop(key, None)
            if session.positions.pop(key, None) is not None:
                self._followers[key].remove(session)
                if not self._followers[key]:
                    del self._followers[key]


def _update(log: CoordinatedLog, entries: bytes, reached: int) -> Update:
    version, bounds, end_offset = log.published
    return Update(log.key, version if reached >= end_offset else -1, bounds, end_offset, entries)
