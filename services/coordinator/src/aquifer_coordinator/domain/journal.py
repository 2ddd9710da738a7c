"""Writes a shard's rounds to the database, then to the mirror, and checkpoints them."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Final, Protocol

from aquifer_core.errors import NotLeaderError
from aquifer_core.journal.rounds import Round
from aquifer_core.journal.store import JournalMirror, JournalStore, Lease

from aquifer_coordinator.domain.loading import in_steps
from aquifer_coordinator.domain.log import CoordinatedLog
from aquifer_coordinator.domain.mirroring import Mirroring
from aquifer_coordinator.domain.sequencer import ClosedRound, Sequencer

# A round and one more request fit a gRPC message, as does a mirror object.
_ROUND_BYTES: Final = 1 << 20


class RoundTracing(Protocol):
    """Connects the write of a round with the traces of the requests that wait for it."""

    def current_request(self) -> object | None:
        """Identifies the calling request's place in its trace; None if it is not traced."""

    def writing(self, requests: Sequence[object]) -> AbstractContextManager[object]:
        """Surrounds one attempt to write the round that these requests wait for."""


@dataclass(slots=True)
class _HiddenRound:
    """A round that the database has, but that is not revealed yet.

    It is revealed after the earlier rounds, once the mirror has the round `awaited_sequence`. With
    0, it does not wait for the mirror itself.
    """

    closed: ClosedRound
    awaited_sequence: int = 0
    done: asyncio.Event = field(default_factory=asyncio.Event)
    is_revealed: bool = False


@dataclass(slots=True)
class _RoundWrite:
    """A pending write of one round to the database, which every request in that round awaits.

    Attributes:
        closed: The round, or None while it is still open.
        last_hidden: The newest round that was not yet revealed when the write ended.
    """

    closed: ClosedRound | None = None
    done: asyncio.Event = field(default_factory=asyncio.Event)
    is_written: bool = False
    last_hidden: _HiddenRound | None = None
    traced_requests: list[object] = field(default_factory=list)


class ShardJournal:
    """Makes the sequencer's decisions durable.

    A *round* holds the decisions of one database commit. It is *open* while the sequencer adds to
    it, *closed* once its write begins or it is full, and *written* once the database has confirmed
    it. One round is written at a time, so the decisions that arrive meanwhile share the next
    commit. A written round is *mirrored* to the bucket, and only then *checkpointed*, after which a
    new owner need not replay it.

    A written round is *hidden* until it is *revealed*, which is when its requests get their results
    and brokers get its entries. If the database is *protected*, meaning known to survive the loss
    of its machine, that happens once it has the round. Otherwise the mirror must have the round
    too, and later rounds are written meanwhile.

    Nothing is revealed earlier, so no client sees an offset that the next owner would assign again.
    The cost is that every result waits for a commit, and with an unprotected database also for an
    upload. docs/internals/coordinator.md has the rules.

    Supervised loops repeat `write`, `mirror.flush` and `checkpoint`, which each resume where they
    failed.

    Attributes:
        unsaved_bytes: The size of the closed rounds that no checkpoint covers.
        written: The last round that the database has confirmed.
    """

    def __init__(
        self,
        lease: Lease,
        sequencer: Sequencer,
        store: JournalStore,
        mirror: JournalMirror,
        *,
        always_awaits_mirror: bool,
        tracing: RoundTracing,
        on_work: Callable[[], None],
        on_published: Callable[[Collection[CoordinatedLog]], None],
        load_producers: Callable[[Collection[CoordinatedLog]], Awaitable[None]],
    ) -> None:
        """Creates the journal, which continues from the sequencer's head.

        Args:
            always_awaits_mirror: Rounds wait for the mirror even if the database is protected.
            on_work: Wakes the loop that calls `write`.
            on_published: Is called with the logs of each round that is revealed.
            load_producers: Loads the producer state of logs, which a checkpoint may need.
        """
        self.unsaved_bytes = 0
        self.written = sequencer.head
        self.mirror: Final = Mirroring(lease, mirror, self._reveal)
        self.is_closed = False
        self._always_awaits_mirror = always_awaits_mirror
        self._awaits_next_mirror = False
        self._lease = lease
        self._sequencer = sequencer
        self._store = store
        self._tracing = tracing
        self._on_work = on_work
        self._on_published = on_published
        # Oldest first: the rounds that are not written yet, and the written but hidden ones.
        self._writes: deque[_RoundWrite] = deque()
        self._hidden: deque[_HiddenRound] = deque()
        self._checkpointing = asyncio.Lock()
        self._load_producers = load_producers
        self._saving_bytes = 0  # The part of `unsaved_bytes` that the running checkpoint covers.

    @property
    def is_checkpointing(self) -> bool:
        """Whether a checkpoint is being stored, or waits for another attempt."""
        return self._sequencer.is_saving or self._checkpointing.locked()

    @property
    def has_changes(self) -> bool:
        """Whether `checkpoint` has something to store."""
        return bool(self.unsaved_bytes or self._sequencer.open_bytes)

    @property
    def is_withholding(self) -> bool:
        """Whether a round that the database has waits for the mirror before it is revealed."""
        return bool(self._hidden)

    def inherit(self, written: Round) -> None:
        """Adopts an earlier owner's round that no checkpoint covers, and that the mirror may therefore lack."""
        self.mirror.add(written)
        self.unsaved_bytes += len(written.data)

    async def secure_inherited(self) -> None:
        """Waits until the rounds inherited from the previous owner are safe to reveal.

        The previous owner may have stopped before the mirror had them, and a rebuild would then
        undo them. So they are mirrored first, unless the database is protected and
        `always_awaits_mirror` is off.
        """
        if self.mirror.has(self.written.sequence):
            return
        if not self._always_awaits_mirror:
            # An append without a round writes nothing, but says whether the database is protected.
            is_protected = await self._store.append(self._lease, self.written, None)
            if is_protected:
                return
        await self.mirror.flush()

    def await_next_mirror(self) -> None:
        """Reveals the next round, and so any later one, only once the mirror has it."""
        self._awaits_next_mirror = True

    def flush_soon(self) -> None:
        """Schedules a write of the open round, without waiting for it."""
        self._next_write()

    async def flush(self) -> None:
        """Waits until every decision so far is revealed.

        By then, the database has also confirmed the lease at least once since this call.

        Raises:
            NotLeaderError: The shard was given up, so the outcome is unknown.
        """
        write = await self._stored()
        # Rounds are revealed in order, so it is enough to wait for the newest hidden one.
        if hidden := write.last_hidden:
            await hidden.done.wait()
            if not hidden.is_revealed:
                raise self._not_owner_error()

    async def confirm(self) -> None:
        """Waits until the database has every decision so far, and has confirmed the lease.

        Unlike `flush`, it does not wait for the mirror, so the last decisions may not be revealed
        yet.
        """
        await self._stored()

    def close(self) -> None:
        """Makes every current and future `flush` raise `NotLeaderError`."""
        self.is_closed = True
        for write in self._writes:
            write.done.set()
        for hidden in self._hidden:
            hidden.done.set()

    async def write(self) -> None:
        """Writes the queued rounds to the database in order, and reveals those that need no mirror.

        A write stays queued if it fails, so after an unknown outcome the next call repeats the same
        round. An empty round adds nothing, but still has the database confirm the lease and the
        head.
        """
        while self._writes and not self.is_closed:
            write = self._writes[0]
            closed = self._close_round(write)
            previous_head, new_round = closed.previous, closed.round
            with self._tracing.writing(write.traced_requests):
                is_protected = await self._store.append(self._lease, previous_head, new_round)
                if new_round is not None:
                    self.written = new_round.head
                    self.mirror.add(new_round)
                    hidden = _HiddenRound(closed)
                    self._hidden.append(hidden)
                    must_await_mirror = (
                        self._always_awaits_mirror or self._awaits_next_mirror or not is_protected
                    )
                    if must_await_mirror:
                        self._awaits_next_mirror = False
                        hidden.awaited_sequence = new_round.head.sequence
                        self.mirror.hurry(new_round.head.sequence)
            self._reveal()
            self._writes.popleft()
            # Wake the round's requests. They fail if the journal was closed during the write.
            write.is_written = not self.is_closed
            write.last_hidden = self._hidden[-1] if self._hidden else None
            write.done.set()

    async def checkpoint(self) -> None:
        """Stores the logs that have changed as a checkpoint, or resumes a checkpoint that failed.

        The rounds that it covers are mirrored first, because the checkpoint's floor allows WAL
        files to be deleted.
        """
        async with self._checkpointing:
            sequencer = self._sequencer
            if not sequencer.is_saving:  # There is no failed checkpoint to resume, so begin one.
                if not self.has_changes:
                    return
                # A log cannot be saved while replayed entries still wait for its producer state.
                await self._load_producers(sequencer.unapplied())
                await in_steps(sequencer.expire_producers())
                if sequencer.open_bytes:  # A checkpoint can begin only between two rounds.
                    self._close_round(self._next_write())
                sequencer.begin_checkpoint()
                self._saving_bytes = self.unsaved_bytes
            await in_steps(sequencer.save_logs())
            await self.flush()
            await self.mirror.flush()
            await self._store.checkpoint(self._lease, sequencer.checkpoint())
            self.unsaved_bytes -= self._saving_bytes
            sequencer.checkpoint_stored()

    async def _stored(self) -> _RoundWrite:
        """Waits until the open round is written, and returns its write.

        Raises:
            NotLeaderError: The journal was closed first.
        """
        if not self.is_closed:
            write = self._next_write()
            if (request := self._tracing.current_request()) is not None:
                write.traced_requests.append(request)
            await write.done.wait()
            if write.is_written:
                return write
        raise self._not_owner_error()

    def _not_owner_error(self) -> NotLeaderError:
        return NotLeaderError(f"this coordinator no longer owns shard {self._lease.shard}")

    def _reveal(self) -> None:
        """Publishes the written rounds that need no longer wait for the mirror, in order."""
        hidden = self._hidden
        while hidden and not self.is_closed and self.mirror.has(hidden[0].awaited_sequence):
            revealed = hidden.popleft()
            for log, state in revealed.closed.published:
                log.published = state
            self._on_published([log for log, _ in revealed.closed.published])
            revealed.is_revealed = True
            revealed.done.set()

    def _next_write(self) -> _RoundWrite:
        """Returns the write of the open round, and queues one if needed. Closes the round if it is full."""
        if not self._writes or self._writes[-1].closed is not None:
            self._writes.append(_RoundWrite())
            self._on_work()
        write = self._writes[-1]
        if self._sequencer.open_bytes > _ROUND_BYTES:
            self._close_round(write)
        return write

    def _close_round(self, write: _RoundWrite) -> ClosedRound:
        if write.closed is None:
            self.unsaved_bytes += self._sequencer.open_bytes
            write.closed = self._sequencer.close_round()
        return write.closed
