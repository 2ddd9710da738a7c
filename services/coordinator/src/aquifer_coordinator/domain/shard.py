"""Serves the requests of a shard while this process owns it.

A *log* is one partition of the shard, and its *producers* are its producer state. Both are loaded
from the database on demand, and idle logs are unloaded again.
"""

import asyncio
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from aquifer_core.bounds.services import (
    COORDINATOR_BACKLOG,
    COORDINATOR_RESULTS,
    COORDINATOR_WAITING,
)
from aquifer_core.errors import AquiferError, CorruptDataError, NotLeaderError, UnavailableError
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.commits import Commit, EndRequest, Result
from aquifer_core.journal.entries import Kind
from aquifer_core.journal.following import Position, Update, decode_updates
from aquifer_core.journal.generations import generation_of, start_of
from aquifer_core.journal.logs import LogKey, log_name
from aquifer_core.journal.placeholder import encoded_coordinates, parse_placeholder
from aquifer_core.journal.shards import FIRST_SHARD
from aquifer_core.journal.store import JournalMirror, JournalStore, Lease, ShardInfo
from aquifer_core.ports import Clock

from aquifer_coordinator.domain.feed import Feed
from aquifer_coordinator.domain.journal import RoundTracing, ShardJournal
from aquifer_coordinator.domain.loading import LogLoader, damage_of, in_steps
from aquifer_coordinator.domain.log import CoordinatedLog
from aquifer_coordinator.domain.results import wal_epoch_of
from aquifer_coordinator.domain.sequencer import Sequencer
from aquifer_coordinator.domain.tail import JournalTail
from aquifer_coordinator.domain.verification import GetTransaction, Verifications

_CHECKPOINT_BYTES: Final = 16 << 20
_IDLE_LOG_S: Final = 120.0
# How long a commit waits for producers that it is the first to need. The shared wait applies if
# the commit also has batches that could go ahead, and the sole wait if it has none.
_SHARED_WAIT_S: Final = 0.1
_SOLE_WAIT_S: Final = 1.0
_SWEEP_BYTES: Final = 64 << 20
# What a request counts towards `COORDINATOR_WAITING` besides its batches.
_REQUEST_WEIGHT: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardPorts:
    """The external services that a shard uses."""

    store: JournalStore
    mirror: JournalMirror
    get_transaction: GetTransaction
    clock: Clock


@dataclass(frozen=True, slots=True, kw_only=True)
class ShardOptions:
    """The `CoordinatorSettings` that a shard uses."""

    producer_id_expiration_ms: int = 86_400_000
    await_mirror: bool = False


class Shard:
    """Orders batches and markers in the sequencer, and responds once the journal has them.

    Requests raise `NotLeaderError` after `close`, and `UnavailableError` under overload or while
    the database is unavailable.

    Attributes:
        batches: The number of batches in all commits so far.
    """

    def __init__(
        self,
        info: ShardInfo,
        tail: JournalTail,
        ports: ShardPorts,
        options: ShardOptions,
        *,
        wal_epoch: int,
        tracing: RoundTracing,
        write_soon: Callable[[], None],
        checkpoint_soon: Callable[[], None],
    ) -> None:
        """Builds the shard from a complete journal tail and the cluster's WAL epoch.

        Call `take_over` next. `write_soon` and `checkpoint_soon` wake the loops that write rounds
        and checkpoints.
        """
        self.batches = 0
        self.lease: Final = Lease(info.shard, info.term)
        self.sequencer: Final = Sequencer(
            info.term,
            tail.head,
            max(wal_epoch, tail.wal_epoch),
            tail.results,
            clock=ports.clock,
            producer_expiration_ms=options.producer_id_expiration_ms,
        )
        self.feed: Final = Feed(info.shard, self.sequencer.logs, ports.store, ports.clock)
        self.loader: Final = LogLoader(info.shard, self.sequencer, ports.store)
        self.journal: Final = ShardJournal(
            self.lease,
            self.sequencer,
            ports.store,
            ports.mirror,
            always_awaits_mirror=options.await_mirror,
            tracing=tracing,
            on_work=write_soon,
            on_published=self.feed.on_published,
            load_producers=partial(self.loader.load_producers, is_urgent=False),
        )
        if _is_new(info):
            # A rebuild knows of a shard only from the mirror. So a new shard first writes its floor
            # in a round, and acknowledges nothing until the mirror has that round (rule J8).
            self.sequencer.restate_floor()
            self.journal.await_next_mirror()
        self._ports = ports
        self._checkpoint_soon = checkpoint_soon
        self._verifications = Verifications()
        self._waiting_weight = 0  # The items of the requests in progress, plus overhead for each.
        self._expiration_ms = options.producer_id_expiration_ms
        # The logs that must not be unloaded: those used since `_last_unload_s`, and those of each
        # request in progress.
        self._recently_used: set[LogKey] = set()
        self._held_by_requests: dict[object, Collection[LogKey]] = {}
        self._last_unload_s = ports.clock.monotonic_s()

    async def take_over(self, tail: JournalTail) -> None:
        """Loads the logs that changed since the checkpoint, and replays the tail's rounds on them.

        Large producer snapshots are loaded afterwards, in the background.

        Raises:
            CorruptDataError: The rounds do not continue the checkpoint.
        """
        keys: set[LogKey] = set()
        for written in tail.rounds:
            # An entry's first byte is its kind. A notice concerns a log of another shard.
            keys.update(key for key, entry in written.entries() if entry[0] != Kind.NOTICE)
            await asyncio.sleep(0)
        await self._load(keys)
        for written in tail.rounds:
            self.sequencer.replay(written.wal_epoch, written.entries())
            self.journal.inherit(written)
            await asyncio.sleep(0)
        await self.journal.secure_inherited()
        self.loader.request_producers(self.sequencer.unapplied(), is_urgent=False)

    @property
    def problem(self) -> str:
        """The damage that an operator must repair; usually empty."""
        if self.loader.damaged:
            return damage_of(self.loader.damaged)
        if not (keys := self.feed.incomplete):
            return ""
        return (
            f"the database lacks journal entries of {len(keys)} partitions, such as"
            f" {log_name(min(keys))}; run `aquifer metadata rebuild` on an empty database"
        )

    def advance(self, wal_epoch: int, floor: int) -> None:
        """Adopts the cluster's WAL epoch and floor, and frees idle sessions and logs. Call it periodically.

        A new epoch triggers a checkpoint. Idle logs are unloaded every `_IDLE_LOG_S`.
        """
        is_new_epoch = wal_epoch > self.sequencer.wal_epoch
        self.sequencer.advance(wal_epoch, floor)
        self._write_soon()
        if is_new_epoch:
            self._checkpoint_soon()
        self.feed.end_sessions()
        now_s = self._ports.clock.monotonic_s()
        if now_s - self._last_unload_s >= _IDLE_LOG_S:
            self._last_unload_s = now_s
            self._unload_idle_logs()

    def _unload_idle_logs(self) -> None:
        """Unloads the logs that no request has used since the last call, and that nothing needs."""
        used, self._recently_used = self._recently_used, set()
        used.update(*self._held_by_requests.values())

        def is_idle(key: LogKey) -> bool:
            is_in_use = key in used or self.feed.is_followed(key)
            return not is_in_use and not self.loader.is_loading_producers(key)

        self.sequencer.unload(is_idle)

    async def expire_quiet_producers(self) -> None:
        """Removes the expired producers of logs that get no batches, loading those logs if necessary.

        Call it periodically. One call stops after about `_SWEEP_BYTES` of producer snapshots. The
        next checkpoint stores the result.
        """
        keys = await self._ports.store.quiet_logs(self.lease.shard, self._expiration_ms)
        budget_bytes = _SWEEP_BYTES
        with self._holding(keys):
            await self._load(keys)
            for log in self._loaded(keys):
                await self.loader.load_producers([log], is_urgent=False)
                if not log.has_producers:  # Its stored producers are corrupt.
                    continue
                budget_bytes -= log.stored_bytes
                await in_steps(self.sequencer.expire_producers([log]))
                self.sequencer.replace_producers([log])
                if budget_bytes <= 0:
                    break
        self._write_soon()

    def close(self) -> None:
        """Ends all requests."""
        self.journal.close()
        self.feed.end_sessions(idle_s=0)

    async def stop(self) -> None:
        """Ends the shard's tasks."""
        await self.loader.close()
        await self.journal.mirror.close()

    async def commit(self, commits: Sequence[Commit], ids: Mapping[int, str]) -> list[Result]:
        """Assigns offsets to batches, and returns their results once those are durable.

        `ids` maps producer ids to transactional ids. A batch that begins a transaction in its log
        is first verified against the transaction log.

        Raises:
            InvalidRequestError: A placeholder is malformed. No batch was ordered.
        """
        sequencer, keys = self.sequencer, [commit.key for commit in commits]
        self.batches += len(commits)
        self.journal.mirror.count_file()  # The count of commits limits overlapping mirror uploads.
        with self._admit(len(commits)), self._holding(keys):
            batches = [parse_placeholder(commit.placeholder) for commit in commits]
            await self._learn_epoch(commits)
            await self._load(keys)
            await self._await_producers(keys, batches)
            new_transactions = {
                (key, batch.producer_id)
                for key, batch in zip(keys, batches, strict=True)
                if batch.is_transactional and not sequencer.is_open(key, batch)
            }
            # A marker may end a transaction while its state is being read, so markers are tracked.
            with self._verifications.track(new_transactions) as verification:
                if new_transactions:
                    await verification.read(ids, self._ports.get_transaction)
                self._check_capacity()
                unreadable = self.feed.incomplete | self.loader.damaged
                results = sequencer.commit(commits, batches, verification.verify, unreadable)
            await self.journal.flush()
        return results

    async def end_transaction(
        self,
        keys: Sequence[LogKey],
        request: EndRequest,
        other_logs: Sequence[tuple[LogKey, int]] = (),
    ) -> list[Result]:
        """Appends a transaction's marker to each log, and returns the results once those are durable.

        `other_logs` has the transaction's logs in other shards, each with an end offset that the
        other shard has mirrored. This shard's journal records a *notice* for each of those logs. If
        the other shard's marker is lost, a rebuild writes it from the notice.
        """
        with self._admit(len(keys) + len(other_logs)), self._holding(keys):
            await self._load(keys)
            await self.loader.load_producers(self._loaded(keys))
            self._check_capacity()
            self.sequencer.add_notices(other_logs, request)
            results = []
            for key in keys:
                # A commit that is verifying this producer's transaction must not trust its result.
                self._verifications.note_marker(key, request.producer_id)
                results.append(self.sequencer.end_transaction(key, request))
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
        """Records a broker's positions, and returns the updates that its session lacks, decoded."""
        return decode_updates(
            await self.follow_encoded(
                session, positions, forgotten, opens=opens, max_wait_s=max_wait_s
            )
        )

    async def follow_encoded(
        self,
        session: int,
        positions: Sequence[Position],
        forgotten: Collection[LogKey],
        *,
        opens: bool,
        max_wait_s: float,
    ) -> bytes:
        """Records a broker's positions and proposed log bounds, and returns the updates that it lacks.

        The broker's `session` is created if `opens` is set, and stops following the `forgotten`
        logs. If there is no update, the call waits up to `max_wait_s` for one.
        """
        keys = [position.key for position in positions]
        with self._holding(keys):
            await self._load(keys)
        self._check_open()
        self.feed.update_session(session, positions, forgotten, opens)
        for key, _, _, bounds in positions:
            if bounds is not None:
                self.sequencer.raise_bounds(key, bounds)
        self._write_soon()
        return await self.feed.updates(session, max_wait_s)

    async def sync(
        self, keys: Sequence[LogKey], *, mirrored: bool, paced: bool = False
    ) -> list[int]:
        """Returns each log's end offset, which is no lower than any acknowledged one, or -1 if unknown.

        The database confirms this process's lease first. With `mirrored`, the call also waits until
        the mirror has everything below those offsets. `paced` lets it wait briefly to share that
        upload with other calls.
        """
        with self._admit(len(keys)), self._holding(keys):
            await self._load(keys)
            logs = list(map(self.sequencer.logs.get, keys))
            if mirrored:
                await self.journal.flush()
            else:
                await self.journal.confirm()  # Unlike `flush`, this never waits for the mirror.
        ends = [-1 if log is None else log.published.end_offset for log in logs]
        # With a protected database, `journal.flush` has not waited for the mirror.
        if mirrored and paced:
            await self.journal.mirror.flush_paced()
        elif mirrored:
            await self.journal.mirror.flush()
        return ends

    async def _learn_epoch(self, commits: Sequence[Commit]) -> None:
        """Refreshes the WAL epoch if a batch is of a later one, because a broker may hear of it first."""
        # Encoded coordinates begin with the WAL epoch, so the largest have the newest epoch.
        newest = max([encoded_coordinates(commit.placeholder) for commit in commits], default=None)
        if newest is not None and wal_epoch_of(newest) > self.sequencer.wal_epoch:
            shards = await self._ports.store.describe()
            self.advance(shards.wal_epoch, shards.wal_floor)

    async def _load(self, keys: Collection[LogKey]) -> None:
        self._recently_used.update(keys)
        await self.loader.load(keys)

    def _loaded(self, keys: Iterable[LogKey]) -> list[CoordinatedLog]:
        return list(filter(None, map(self.sequencer.logs.get, keys)))

    async def _await_producers(
        self, keys: Sequence[LogKey], batches: Sequence[RecordBatch]
    ) -> None:
        """Starts to load the producers that these batches need, and waits for them only briefly.

        A broker has one commit under way for all its partitions, so a long wait would delay them
        all. A batch whose producers are still missing gets EARLY, and its broker sends it again.
        """
        logs, loader = self.sequencer.logs, self.loader
        lacking = [
            log
            for key, batch in zip(keys, batches, strict=True)
            if (log := logs.get(key)) and not log.has_producers and batch.producer_id >= 0
        ]
        if not lacking:
            return
        # A log's producers are waited for only once. If a batch has already got EARLY for lack of
        # them, the log's `patient_until_ms` is set.
        not_yet_awaited = [log for log in lacking if not log.patient_until_ms]
        loader.request_producers(lacking)
        # The wait is longer if all batches of the commit need it, since it then delays no other.
        do_all_batches_wait = len(not_yet_awaited) == len(keys)
        wait_s = _SOLE_WAIT_S if do_all_batches_wait else _SHARED_WAIT_S
        with suppress(TimeoutError, AquiferError):
            async with asyncio.timeout(wait_s):
                await loader.load_producers(not_yet_awaited)

    @contextmanager
    def _holding(self, keys: Collection[LogKey]) -> Iterator[None]:
        """Keeps logs in memory, however long a request waits."""
        self._held_by_requests[request := object()] = keys
        try:
            yield
        finally:
            del self._held_by_requests[request]

    @contextmanager
    def _admit(self, count: int) -> Iterator[None]:
        """Counts a request with `count` items as waiting during the block, or refuses it under overload."""
        weight = _REQUEST_WEIGHT + count
        if self._waiting_weight + weight > COORDINATOR_WAITING.most:
            raise _overload(COORDINATOR_WAITING.refusal(self._waiting_weight + weight))
        self._waiting_weight += weight
        try:
            yield
        finally:
            self._waiting_weight -= weight

    def _check_open(self) -> None:
        if self.journal.is_closed:
            raise NotLeaderError(f"this coordinator no longer owns shard {self.lease.shard}")

    def _check_capacity(self) -> None:
        """Raises unless the shard is open, and its unsaved rounds and results are within their limits.

        It also asks for a checkpoint once enough rounds are unsaved.
        """
        self._check_open()
        unsaved_bytes = self.journal.unsaved_bytes
        if unsaved_bytes > _CHECKPOINT_BYTES and not self.journal.is_checkpointing:
            self._checkpoint_soon()
        for bound, used in (
            (COORDINATOR_BACKLOG, unsaved_bytes),
            (COORDINATOR_RESULTS, self.sequencer.results.size_bytes),
        ):
            if used > bound.most:
                raise _overload(bound.refusal(used))

    def _write_soon(self) -> None:
        if self.sequencer.open_bytes:
            self.journal.flush_soon()


async def check_takeover(info: ShardInfo, tail: JournalTail, ports: ShardPorts) -> None:
    """Checks the database against the mirror, and completes the tail of a shard that was just leased.

    Raises:
        UnavailableError: The mirror has rounds that the database lacks, so the database is now
            marked as outdated.
        NotLeaderError: The lease has ended.
        CorruptDataError: The rounds do not lead to the head.
    """
    last_sequences: dict[int, int] = {}  # Shard -> its last round in the mirror.
    for mirror_object in await ports.mirror.objects():
        last_sequences[mirror_object.shard] = max(
            last_sequences.get(mirror_object.shard, 0), mirror_object.last_sequence
        )
    mirrored_sequence = last_sequences.pop(info.shard, 0)
    # `require_round` raises if the database lacks a round. The other shards are checked too,
    # because a shard that the database has lost entirely would never have a takeover of its own.
    for shard, sequence in last_sequences.items():
        await ports.store.require_round(shard, sequence)
    if mirrored_sequence > info.head.sequence:
        await ports.store.require_round(info.shard, mirrored_sequence)
        # The database does have that round, so a later owner wrote it.
        raise NotLeaderError(f"another coordinator has written to shard {info.shard}")
    try:
        await tail.complete(info)
    except CorruptDataError:
        # The journal may be intact, but have rounds from a later owner. An append without a round
        # only checks the lease and the head, and in that case raises `NotLeaderError` instead.
        await ports.store.append(Lease(info.shard, info.term), info.head, None)
        raise


def _is_new(info: ShardInfo) -> bool:
    """Whether this is a shard other than the first that has no checkpoint of its own yet.

    The mirror may then lack the shard's floor, so that a rebuild would not know of the shard (rule
    J8 in docs/internals/coordinator.md).
    """
    start = start_of(generation_of(info.checkpoint_sequence))
    return info.shard != FIRST_SHARD and info.checkpoint_sequence == start.sequence


def _overload(refusal: Exception) -> UnavailableError:
    return UnavailableError(str(refusal), retry_after_ms=500)
