"""Writes a shard's rounds to the database, then to the mirror, and checkpoints them."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from math import inf
from typing import Final, Protocol

from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.concurrency.write_repeater import WriteRepeater
from aquifer_core.errors import NotLeaderError
from aquifer_core.journal.rounds import Round
from aquifer_core.journal.store import JournalMirror, JournalStore, Lease, MirrorObject

from aquifer_coordinator.domain.loading import in_steps
from aquifer_coordinator.domain.log import CoordinatedLog
from aquifer_coordinator.domain.sequencer import ClosedRound, Sequencer

# A round and one more request fit a gRPC message, as does a mirror object.
_ROUND_BYTES: Final = 1 << 20
_MIRROR_OBJECT_BYTES: Final = 3 << 20
# Transactions then cost a shard no more uploads than WAL files cost a broker.
_PACE_S: Final = 0.25


class RoundTracing(Protocol):
    """Connects the write of a round with the traces of the requests that wait for it."""

    def current_request(self) -> object | None:
        """Identifies the calling request's place in its trace; None if it is not traced."""

    def writing(self, requests: Sequence[object]) -> AbstractContextManager[object]:
        """Surrounds one attempt to write the round that these requests wait for."""


@dataclass(slots=True)
class _RoundWrite:
    """A pending write of one round to the database, which every request in that round awaits."""

    closed: ClosedRound | None = None
    done: asyncio.Event = field(default_factory=asyncio.Event)
    is_written: bool = False
    traced_requests: list[object] = field(default_factory=list)


class ShardJournal:
    """Makes the sequencer's decisions durable.

    Supervised loops repeat `write`, `mirror` and `checkpoint`, which each resume where they failed.

    Attributes:
        unsaved_bytes: Size of the closed rounds that no checkpoint covers.
        written: The last round that the database has confirmed.
        awaits_mirror: Results and entries are revealed only once the mirror has them too.
    """

    def __init__(
        self,
        lease: Lease,
        sequencer: Sequencer,
        store: JournalStore,
        mirror: JournalMirror,
        *,
        awaits_mirror: bool,
        tracing: RoundTracing,
        on_work: Callable[[], None],
        on_published: Callable[[Collection[CoordinatedLog]], None],
        load_producers: Callable[[Collection[CoordinatedLog]], Awaitable[None]],
    ) -> None:
        self.unsaved_bytes = 0
        self.written = sequencer.head
        self.awaits_mirror: Final = awaits_mirror
        self.is_closed = False
        self._awaits_next_mirror = False
        self._lease = lease
        self._sequencer = sequencer
        self._store = store
        self._mirror = mirror
        self._tracing = tracing
        self._on_work = on_work
        self._on_published = on_published
        self._writes: deque[_RoundWrite] = deque()
        self._now_s = asyncio.get_running_loop().time
        self._unmirrored: deque[tuple[Round, float]] = deque()
        self._mirroring = asyncio.Lock()
        self._paced_s = -inf
        self._uploads = TaskOwner()
        self._repeater = WriteRepeater[MirrorObject](self._uploads)
        self._checkpointing = asyncio.Lock()
        self._load_producers = load_producers
        self._saving_bytes = 0

    @property
    def is_checkpointing(self) -> bool:
        """Whether a checkpoint is being stored, or waits for another attempt."""
        return self._sequencer.is_saving or self._checkpointing.locked()

    @property
    def has_changes(self) -> bool:
        """Whether `checkpoint` has something to store."""
        return bool(self.unsaved_bytes or self._sequencer.open_bytes)

    @property
    def unmirrored_s(self) -> float:
        """How long the oldest round of journal entries has waited to be mirrored to the bucket; 0 if none is waiting."""
        return self._now_s() - self._unmirrored[0][1] if self._unmirrored else 0.0

    def inherit(self, written: Round) -> None:
        """Adopts an earlier owner's round that no checkpoint covers, and that the mirror may therefore lack."""
        self._unmirrored.append((written, self._now_s()))
        self.unsaved_bytes += len(written.data)

    def await_next_mirror(self) -> None:
        """Reveals the next round, and so any later one, only once the mirror has it."""
        self._awaits_next_mirror = True

    def flush_soon(self) -> None:
        """Schedules a write of the open round, without waiting for it."""
        self._next_write()

    async def flush(self) -> None:
        """Returns once every decision so far is durable, and the database has confirmed the lease since the call.

        Raises:
            NotLeaderError: The shard was given up; the outcome is unknown.
        """
        if not self.is_closed:
            write = self._next_write()
            if (request := self._tracing.current_request()) is not None:
                write.traced_requests.append(request)
            await write.done.wait()
            if write.is_written:
                return
        raise NotLeaderError(f"this coordinator no longer owns shard {self._lease.shard}")

    def close(self) -> None:
        """Makes every current and future `flush` raise `NotLeaderError`."""
        self.is_closed = True
        for write in self._writes:
            write.done.set()

    async def write(self) -> None:
        """Writes the rounds that are due. After an unknown outcome the same round is repeated."""
        while self._writes and not self.is_closed:
            write = self._writes[0]
            previous, added, published = write.closed or self._close(write)
            with self._tracing.writing(write.traced_requests):
                await self._store.append(self._lease, previous, added)
                if added is not None and self.written != added.head:
                    self.written = added.head
                    self._unmirrored.append((added, self._now_s()))
                if added is not None and (self.awaits_mirror or self._awaits_next_mirror):
                    await self.mirror()
                    self._awaits_next_mirror = False
            if added is not None:
                for log, state in published:
                    log.published = state
                self._on_published([log for log, _ in published])
            self._writes.popleft()
            write.is_written = True
            write.done.set()

    async def mirror(self) -> None:
        """Returns once every round that was written before the call is in the bucket."""
        if not self._unmirrored:
            return
        wanted = self.written.sequence
        async with self._mirroring:
            while self._unmirrored and self._unmirrored[0][0].head.sequence <= wanted:
                rounds = self._next_object()
                name = MirrorObject(rounds[0].wal_epoch, *self._lease, rounds[-1].head.sequence)
                await self._upload(name, b"".join(written.data for written in rounds))
                for _ in rounds:
                    self._unmirrored.popleft()

    async def mirror_paced(self) -> None:
        """As `mirror`, but the calls of a short interval share one upload."""
        if not self._unmirrored:
            return
        if self._paced_s < (now_s := self._now_s()):
            self._paced_s = max(now_s, self._paced_s + _PACE_S)
        await asyncio.sleep(self._paced_s - now_s)
        await self.mirror()

    async def checkpoint(self) -> None:
        """Stores the changed logs. Their rounds are mirrored first, because the checkpoint's floor allows WAL files to be deleted."""
        async with self._checkpointing:
            sequencer = self._sequencer
            if not sequencer.is_saving:
                if not self.has_changes:
                    return
                await self._load_producers(sequencer.unapplied())
                await in_steps(sequencer.expire_producers())
                if sequencer.open_bytes:
                    self._close(self._next_write())
                sequencer.begin_checkpoint()
                self._saving_bytes = self.unsaved_bytes
            await in_steps(sequencer.save_logs())
            await self.flush()
            await self.mirror()
            await self._store.checkpoint(self._lease, sequencer.checkpoint())
            self.unsaved_bytes -= self._saving_bytes
            sequencer.checkpoint_stored()

    async def _upload(self, name: MirrorObject, rounds: bytes) -> None:
        """Stores a mirror object. If acknowledgements wait for it, a stalled upload is repeated; objects may overlap, so both can stay."""
        if not self.awaits_mirror:
            await self._mirror.put(name, rounds)
            return
        try:
            await self._repeater.run(
                lambda tried: self._mirror.put(tried, rounds), name, name.repeat, []
            )
        finally:
            await self._uploads.cancel()

    def _next_write(self) -> _RoundWrite:
        if not self._writes or self._writes[-1].closed is not None:
            self._writes.append(_RoundWrite())
            self._on_work()
        write = self._writes[-1]
        if self._sequencer.open_bytes > _ROUND_BYTES:
            self._close(write)
        return write

    def _close(self, write: _RoundWrite) -> ClosedRound:
        if write.closed is None:
            self.unsaved_bytes += self._sequencer.open_bytes
            write.closed = self._sequencer.close_round()
        return write.closed

    def _next_object(self) -> list[Round]:
        rounds: list[Round] = []
        size_bytes = 0
        for pending, _ in self._unmirrored:
            size_bytes += len(pending.data)
            if rounds and (
                size_bytes > _MIRROR_OBJECT_BYTES or pending.wal_epoch != rounds[0].wal_epoch
            ):
                break
            rounds.append(pending)
        return rounds
