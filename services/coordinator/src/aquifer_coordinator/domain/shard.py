"""A shard while this process owns it."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from aquifer_core.errors import CorruptDataError, ErrorReason, UnavailableError
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.commits import Commit, EndRequest, Result
from aquifer_core.journal.following import Position, Update
from aquifer_core.journal.logs import NO_LOG, LogKey
from aquifer_core.journal.store import JournalMirror, JournalStore, Lease, ShardInfo
from aquifer_core.ports import Clock

from aquifer_coordinator.domain.feed import Feed
from aquifer_coordinator.domain.journal import ShardJournal
from aquifer_coordinator.domain.sequencer import Sequencer
from aquifer_coordinator.domain.verification import GetTransaction, Verifications

_CHECKPOINT_BYTES: Final = 16 << 20
_MAX_UNSAVED_BYTES: Final = 64 << 20


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardPorts:
    """What a shard needs of the world."""

    store: JournalStore
    mirror: JournalMirror
    get_transaction: GetTransaction
    clock: Clock


class Shard:
    """Its requests raise `NotLeaderError` after `close`, and `UnavailableError` while the database is."""

    def __init__(
        self,
        info: ShardInfo,
        ports: ShardPorts,
        *,
        write_soon: Callable[[], None],
        checkpoint_soon: Callable[[], None],
    ) -> None:
        self.lease: Final = Lease(info.shard, info.term)
        self._info = info
        self._ports = ports
        self._checkpoint_soon = checkpoint_soon
        self._sequencer = Sequencer(info.term, info.floor, ports.clock)
        self._feed = Feed(self._sequencer.logs, ports.store, ports.clock)
        self._verifications = Verifications()
        self.journal: Final = ShardJournal(
            self.lease,
            self._sequencer,
            ports.store,
            ports.mirror,
            on_work=write_soon,
            on_published=self._feed.published,
        )

    async def take_over(self) -> None:
        """Replays the journal. Call it once, first.

        Raises:
            UnavailableError: The mirror has rounds that the database lacks (DATABASE_OUTDATED; J4).
            CorruptDataError: The rounds do not lead to the head.
        """
        info, sequencer = self._info, self._sequencer
        names = await self._ports.mirror.objects()
        mirrored = max(
            (each.last_sequence for each in names if each.shard == info.shard), default=0
        )
        if mirrored > info.head.sequence:
            raise UnavailableError(
                f"the journal of shard {info.shard} ends at round {info.head.sequence}, but the bucket"
                f" has round {mirrored}; the database is out of date, run aquifer metadata rebuild",
                reason=ErrorReason.DATABASE_OUTDATED,
            )
        expected = info.checkpoint_sequence + 1
        async for written in self._ports.store.rounds(info.shard):
            is_checkpointed = written.head.sequence <= info.checkpoint_sequence
            if not is_checkpointed:
                if written.head.sequence != expected:
                    break
                expected += 1
                await self._load(key for key, _ in written.entries())
                self.journal.inherit(written)
            sequencer.replay(written, is_checkpointed=is_checkpointed)
        if info.head.sequence > info.checkpoint_sequence and sequencer.head != info.head:
            raise CorruptDataError(
                f"the journal of shard {info.shard} lacks round {expected} or has a wrong one;"
                " run aquifer metadata rebuild"
            )
        sequencer.head = info.head

    def advance(self, wal_epoch: int, floor: int) -> None:
        """Follows the cluster's WAL epoch and floor. Call it periodically."""
        self._sequencer.advance(wal_epoch, floor)
        self._feed.end_sessions()
        self._write_soon()

    def close(self) -> None:
        """Ends all requests."""
        self.journal.close()
        self._feed.end_sessions(idle_s=0)

    async def commit(self, commits: Sequence[Commit], ids: Mapping[int, str]) -> list[Result]:
        """Orders batches. `ids` has the transactional ids by producer id."""
        await self._load(each.key for each in commits)
        with self._verifications.of(self._begun(commits) if ids else ()) as verification:
            if ids:
                await verification.read(ids, self._ports.get_transaction)
            self._check_room()
            results = self._sequencer.commit(commits, verification.verdict)
        await self.journal.flush()
        return results

    async def end_transaction(self, keys: Sequence[LogKey], request: EndRequest) -> list[Result]:
        """Orders markers."""
        await self._load(keys)
        self._check_room()
        results = []
        for key in keys:
            self._verifications.note_marker(key, request.producer_id)
            results.append(self._sequencer.end_transaction(key, request))
        await self.journal.flush()
        return results

    async def follow(
        self,
        session: int,
        positions: Sequence[Position],
        forgotten: Collection[LogKey],
        *,
        opens: bool,
        max_wait_s: float,
    ) -> list[Update]:
        """Records the homes' bounds, and returns what the session's copies lack."""
        await self._load(each.key for each in positions)
        self._feed.move(session, positions, forgotten, opens)
        for each in positions:
            if each.bounds is not None:
                self._sequencer.raise_bounds(each.key, each.bounds)
        self._write_soon()
        return await self._feed.updates(session, max_wait_s)

    async def sync(self, keys: Sequence[LogKey], *, mirrored: bool) -> list[int]:
        """End offsets that are no lower than any acknowledged one; -1 for an unknown log."""
        await self._load(keys)
        await self.journal.flush()
        logs = map(self._sequencer.logs.get, keys)
        ends = [-1 if log is None else log.published.end_offset for log in logs]
        if mirrored:
            await self.journal.mirror()
        return ends

    async def _load(self, keys: Iterable[LogKey]) -> None:
        if missing := set(keys).difference(self._sequencer.logs, (NO_LOG,)):
            self._sequencer.load(await self._ports.store.logs(self.lease.shard, missing))

    def _begun(self, commits: Iterable[Commit]) -> set[tuple[LogKey, int]]:
        batches = ((each.key, RecordBatch(each.placeholder)) for each in commits)
        return {
            (key, batch.producer_id)
            for key, batch in batches
            if batch.is_transactional and not self._sequencer.is_open(key, batch)
        }

    def _check_room(self) -> None:
        if self.journal.unsaved_bytes > _CHECKPOINT_BYTES:
            self._checkpoint_soon()
        if self.journal.unsaved_bytes > _MAX_UNSAVED_BYTES:
            raise UnavailableError(
                f"shard {self.lease.shard} cannot store its journal as fast as batches arrive;"
                " check PostgreSQL and the object store",
                retry_after_ms=500,
            )

    def _write_soon(self) -> None:
        if self._sequencer.open_bytes:
            self.journal.flush_soon()
