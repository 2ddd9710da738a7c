"""The transaction coordinator: applies transitions, stores them and completes prepared transactions.

`key` is always a transactional id. A transaction is *prepared* once its commit or abort is decided,
until all its markers are written. The *cluster manifest* is a snapshot in the bucket from which a
lost database is rebuilt. A decision is *secured* once such a rebuild cannot undo it. A partition
*misses* a marker while its topic is in the trash. `placement.refusal(key)` is an error code if this
broker is not the id's coordinator.
"""

import asyncio
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Final

import structlog
from aquifer_core.bounds.coordination import TRANSACTIONAL_ID
from aquifer_core.cluster_metadata.transactions import (
    PREPARED,
    ProducerIdentity,
    Transaction,
    TransactionLog,
)
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.concurrency.keyed_locks import KeyedLocks
from aquifer_core.config.conversion import conversion_of
from aquifer_core.errors import AquiferError, ConcurrentUpdateError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.runtime.backoff import Backoff
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_core.runtime.manifest_attempts import ManifestAttempts
from aquifer_rpc.process.supervised import SupervisedLoop
from cachetools import LRUCache
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.coordination.group_placement import GroupPlacement, Moved
from aquifer_broker.coordination.producer_ids import ProducerIdAllocator
from aquifer_broker.transactions import metrics, transitions
from aquifer_broker.transactions.errors import TransactionError, coordinator_errors
from aquifer_broker.transactions.last_ended import Ended, LastEnded, Missed
from aquifer_broker.transactions.markers import MarkerSender
from aquifer_broker.transactions.timeouts import Timeouts

logger = structlog.get_logger(__name__)

MAX_ID_BYTES: Final = TRANSACTIONAL_ID.most
# An id weighs 1, and 1 more for every few partitions that it has or remembers.
_CACHE_WEIGHT: Final = 100_000
_LISTED_TOGETHER: Final = 10_000
_COMPLETION_WAIT_S: Final = 1.0
_STORE_COMPLETION_S: Final = 0.2
_MARKER_BACKOFF: Final = Backoff.between(0.02, 1.0)
_MARKER_LOG_FIRST_ATTEMPT: Final = 10
_MARKER_LOG_EVERY_ATTEMPTS: Final = 60

_Transition = Callable[[Transaction | None, int], Transaction]
"""Maps the current state and a spare producer id to the next state."""


class _MissedMarkerError(TransactionError):
    """A partition lacks the marker of an earlier transaction."""


class TransactionCoordinator:
    """Coordinates the transactional ids that hash to this broker, as group ids do.

    Requests raise `TransactionError`.

    The coordinator *acquires* an id that is not in its cache, which raises the id's version and
    coordinator epoch in the database and so fences the previous coordinator. A request applies a
    function of `transitions` under the id's lock, and stores the new state before it responds. A
    prepared state starts a *completion*, a task that sends markers until every partition has one.
    `sweep` aborts overdue transactions, and acquires the prepared ones that a predecessor has left.
    The state is in the metadata service, so any broker can take an id over without having a log of
    it. The cost is that no transaction begins or is decided while that service is down.

    Every write is a compare-and-set, so a replaced coordinator can decide nothing. A completed
    transaction is at first recorded only in memory. The id's next write stores it, or else the loop
    `completions` soon does, because the cluster manifest waits for it. A successor may therefore
    repeat markers. That is harmless, because no new transaction can start before such a write.

    A decision is *exposed* if the loss of the database could undo it. EndTxn then responds only
    once the decision is *secured*: all markers are written, or the bucket's cluster manifest has
    the decision. A commit with group offsets needs the manifest before its first marker, because a
    rebuild would otherwise find its records without its offsets.
    """

    def __init__(
        self,
        log: TransactionLog,
        await_manifest: Callable[[], Awaitable[None]],
        *,
        view: ClusterView,
        placement: GroupPlacement,
        producer_ids: ProducerIdAllocator,
        markers: MarkerSender,
        clock: Clock,
    ) -> None:
        self._log = log
        self._await_manifest = await_manifest
        self._view = view
        self._placement = placement
        self._producer_ids = producer_ids
        self._markers = markers
        self._clock = clock
        self._timeouts = Timeouts(clock)
        self._cache: LRUCache[str, Transaction] = LRUCache(_CACHE_WEIGHT, _weight)
        self._locks: KeyedLocks[str] = KeyedLocks()
        # By id, the task that sends the markers, and an event that is set once the decision is
        # secured. Both exist only while that task runs.
        self._completions: dict[str, asyncio.Task[None]] = {}
        self._secured: dict[str, asyncio.Event] = {}
        self._is_exposed = False  # Whether the database reported the latest write as exposed.
        # By id, the completed states that `completions` has yet to store.
        self._unstored: dict[str, Transaction] = {}
        self._listings: RequestBatcher[None, Sequence[Transaction]] = RequestBatcher(
            self._list, most_together=_LISTED_TOGETHER
        )
        self.completions = SupervisedLoop(
            "transaction completions", self._store_completions, interval_s=60, backoff_max_s=1
        )
        placement.on_moved(self._forget_moved)

    async def close(self) -> None:
        """Stops sending markers; the next coordinator resumes."""
        tasks = tuple(self._completions.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def initialize(
        self, key: str, expected: ProducerIdentity, timeout_ms: int
    ) -> ProducerIdentity:
        """Gives a transactional id to a new producer, and returns its producer id and epoch.

        The previous producer is fenced and its open transaction is aborted. While that abort is
        being completed, this raises CONCURRENT_TRANSACTIONS, which the client retries.
        """

        def transition(current: Transaction | None, spare_id: int) -> Transaction:
            if current is None:
                return Transaction(
                    transactional_id=key,
                    producer=ProducerIdentity(spare_id, 0),
                    timeout_ms=timeout_ms,
                )
            return transitions.initialize(current, expected, timeout_ms, spare_id)

        state = await self._apply(key, transition)
        if state.phase in PREPARED:
            raise TransactionError(ErrorCode.concurrent_transactions)
        return state.producer

    async def add(
        self,
        key: str,
        producer: ProducerIdentity,
        partitions: Collection[TopicIdPartition] = (),
        *,
        offsets: bool = False,
    ) -> Transaction:
        """Adds partitions, or group offsets, to the producer's transaction, and returns its state.

        A topic is *draining* while its conversion waits for its open transactions to end. Adding
        such a topic is refused, unless the transaction already includes a draining topic. That
        transaction must be able to finish, or two conversions could block each other.

        A partition that was in the trash may have missed the marker of an earlier transaction. That
        marker is sent first, and the addition is then tried again.
        """

        def transition(current: Transaction | None, _: int) -> Transaction:
            current = transitions.owned_by(current, producer)
            if self._is_any_draining(partitions) and not self._is_any_draining(current.partitions):
                raise TransactionError(ErrorCode.concurrent_transactions)
            if _missed(current, partitions):
                raise _MissedMarkerError(ErrorCode.concurrent_transactions)
            return transitions.add(
                current,
                partitions,
                offsets=offsets,
                cluster_version=self._view.version,
                now_ms=self._clock.now_ms(),
            )

        try:
            return await self._apply(key, transition)
        except _MissedMarkerError:
            with coordinator_errors():
                async with self._locks.hold(key):
                    await self._send_missed(key, partitions)
        return await self._apply(key, transition)

    async def verify(
        self, key: str, producer: ProducerIdentity, partitions: set[TopicIdPartition], *, add: bool
    ) -> dict[TopicIdPartition, ErrorCode]:
        """Returns whether each partition is in the producer's ongoing transaction, as an error code.

        With `add`, the partitions are added first. Otherwise the cached state answers only if it
        confirms all of them; a negative answer is checked against the stored state.
        """
        self._require_coordinator(key)
        state = self._cache.get(key)
        if add:
            state = await self.add(key, producer, partitions)
        elif (
            state is None
            or state.producer != producer
            or state.phase in PREPARED
            or partitions - state.partitions
        ):
            # The cache cannot confirm all partitions. This transition changes nothing; it loads
            # the current state, and raises if the producer may not write.
            state = await self._apply(
                key, lambda current, _: transitions.owned_by(current, producer)
            )
        return {
            partition: ErrorCode.none
            if partition in state.partitions
            else ErrorCode.transaction_abortable
            for partition in partitions
        }

    async def end(
        self, key: str, producer: ProducerIdentity, *, commit: bool, bump_epoch: bool
    ) -> ProducerIdentity:
        """Stores the decision to commit or abort, and returns the identity for the next transaction.

        Markers follow in the background. If the decision is exposed, this waits until it is
        secured.
        """
        state = await self._apply(
            key,
            lambda current, spare_id: transitions.end(
                current, producer, commit=commit, bump_epoch=bump_epoch, spare_id=spare_id
            ),
        )
        if state.phase in PREPARED:
            await self._await_secured(key)
        return state.producer

    async def describe(self, key: str) -> Transaction:
        """The state of one id."""
        self._require_coordinator(key)
        with coordinator_errors():
            stored = await self._log.get(key)
        if stored is None:
            raise TransactionError(ErrorCode.transactional_id_not_found)
        return self._latest(stored)

    async def describe_all(self) -> Sequence[Transaction]:
        """The states of all ids that this broker coordinates, without their partitions.

        Concurrent callers share a scan.
        """
        with coordinator_errors():
            return await self._listings.answer(None)

    async def _list(self, callers: Sequence[None]) -> list[Sequence[Transaction]]:
        states = [
            replace(self._latest(state), partitions=frozenset(), last_ended=b"")
            async for state in self._scan(unfinished_only=False)
        ]
        return [states] * len(callers)

    async def sweep(self) -> None:
        """Aborts overdue transactions, takes prepared ones over, and stores completions.

        It scans the stored transactions that are unfinished. Acquiring a prepared one starts its
        completion.
        """
        # The two large fields are dropped, because the scan may return many transactions.
        unfinished = [
            replace(state, partitions=frozenset(), last_ended=b"")
            async for state in self._scan(unfinished_only=True)
        ]
        self._timeouts.track(unfinished)
        for stored in unfinished:
            key = stored.transactional_id
            if stored.phase not in PREPARED and not self._timeouts.is_overdue(stored):
                continue
            async with self._locks.hold(key):
                if self._placement.refusal(key):
                    continue
                current = self._cache.get(key)
                if current is None or current.version < stored.version:
                    current = await self._acquire(key)
                if current is None:
                    continue
                if self._timeouts.is_overdue(current):
                    logger.info(
                        "transaction_timed_out", transactional_id=key, timeout_ms=current.timeout_ms
                    )
                    await self._decide(transitions.time_out(current, await self._spare_id(current)))
                elif current.version == stored.version and current.phase is not stored.phase:
                    # The transaction was completed in memory, and no write has recorded that yet.
                    await self._store(current)

    async def _apply(self, key: str, transition: _Transition) -> Transaction:
        """Applies a transition to an id's state under its lock, stores the result and returns it.

        The id is acquired if it is not cached. Nothing is stored if the state is unchanged, or if
        the transition raises. Without a write, a takeover by another coordinator would go
        unnoticed. So `_confirm` checks for a takeover before a success or a non-retriable error is
        reported.
        """
        self._require_coordinator(key)
        # Waiting for the previous transaction's markers is faster than the client's retry backoff.
        if completion := self._completions.get(key):
            await asyncio.wait([completion], timeout=_COMPLETION_WAIT_S)
        with coordinator_errors():
            async with self._locks.hold(key):
                current = self._cache.get(key) or await self._acquire(key)
                try:
                    state = transition(current, await self._spare_id(current))
                except TransactionError as error:
                    if current is not None and not error.kafka_error_code.retriable:
                        await self._confirm(current)
                    raise
                if state == current:
                    await self._confirm(state)
                    return state
                return await self._decide(state)

    async def _await_secured(self, key: str) -> None:
        """Returns once no rebuild would undo the id's decision.

        It waits briefly for the completion to secure the decision, and otherwise for the cluster
        manifest.
        """
        with suppress(TimeoutError):
            if secured := self._secured.get(key):
                await asyncio.wait_for(secured.wait(), _COMPLETION_WAIT_S)
                return
        with coordinator_errors():
            await self._await_manifest()

    async def _confirm(self, cached: Transaction) -> None:
        """Raises NOT_COORDINATOR if the stored version differs from the cached state's.

        This guards a response that needs no write against a takeover that this broker has not
        noticed.
        """
        stored = await self._log.get(cached.transactional_id)
        if stored is None or stored.version != cached.version:
            self._cache.pop(cached.transactional_id, None)
            raise TransactionError(ErrorCode.not_coordinator)

    async def _acquire(self, key: str) -> Transaction | None:
        """Takes an id over in the database, caches its state and returns it; None for an unknown id.

        If the transaction is prepared, its completion is started.
        """
        self._cache.pop(key, None)
        state = await self._log.acquire(key, self._placement.coordination(key))
        if state is not None:
            self._cache[key] = state
            if state.phase in PREPARED:
                if state.commits_offsets:
                    # An exposed commit with offsets delays its markers, and only the result of a
                    # write says whether it is exposed. So the state is written again.
                    state = await self._store(state)
                    self._start_completion(state, is_exposed=self._is_exposed)
                else:
                    # These markers are sent at once either way, so it is safe to assume exposure.
                    self._start_completion(state, is_exposed=True)
        return state

    async def _decide(self, state: Transaction) -> Transaction:
        """Stores a new state, starts its completion if it is prepared, and returns the stored state."""
        if state.phase in PREPARED and self._is_exposed:
            # With a coordinator epoch of its own, the decision can go into a cluster manifest
            # before its markers are written.
            state = transitions.with_own_epoch(state)
        state = await self._store(state)
        if state.phase in PREPARED:
            metrics.decided(state)
            self._start_completion(state, is_exposed=self._is_exposed)
        return state

    async def _store(self, state: Transaction) -> Transaction:
        # If the outcome stays unknown, the next request acquires the id again, which also fences this write.
        self._cache.pop(state.transactional_id, None)
        state = replace(state, updated_ms=self._clock.now_ms())
        version, self._is_exposed = await self._log.put(state)
        state = self._cache[state.transactional_id] = replace(state, version=version)
        return state

    def _start_completion(self, state: Transaction, *, is_exposed: bool) -> None:
        """Starts the task that sends a prepared transaction's markers, replacing any earlier one.

        The id's event in `_secured` is set at once unless the decision is exposed.
        """
        key = state.transactional_id
        secured = self._secured[key] = asyncio.Event()
        if not is_exposed:
            secured.set()

        def done(task: asyncio.Task[None]) -> None:
            if self._completions.get(key) is task:
                del self._completions[key], self._secured[key]
            if not task.cancelled() and (error := task.exception()):
                # The next request or sweep starts over.
                self._cache.pop(key, None)
                logger.warning(
                    "transaction_completion_failed", transactional_id=key, error=repr(error)
                )

        if superseded := self._completions.get(key):
            superseded.cancel()
        self._completions[key] = asyncio.create_task(self._complete(state, secured))
        self._completions[key].add_done_callback(done)

    async def _secure_offsets(self, state: Transaction) -> bool:
        """Waits, with retries, until the cluster manifest has a commit that includes group offsets.

        Returns False if the id's cached state is replaced or dropped first.
        """
        attempts = ManifestAttempts()
        for attempt in itertools.count(1):
            if self._cache.get(state.transactional_id) is not state:
                break
            try:
                with attempts.attempt():
                    await self._await_manifest()
            except AquiferError as error:
                logger.warning(
                    "transaction_awaits_bucket",
                    transactional_id=state.transactional_id,
                    error=error.message,
                )
                await asyncio.sleep(_MARKER_BACKOFF.delay_s(attempt))
            else:
                return True
        return False

    async def _complete(self, state: Transaction, secured: asyncio.Event) -> None:
        """Sends a prepared transaction's markers until every partition has one, and marks it complete.

        An exposed commit with group offsets first waits for the cluster manifest. `secured` is set
        once no rebuild would undo the decision. The task gives up if the id's cached state is
        replaced or dropped.
        """
        if state.commits_offsets and not secured.is_set():
            if not await self._secure_offsets(state):
                return
            secured.set()
        key, remaining = state.transactional_id, set(state.partitions)
        ended: dict[TopicIdPartition, Ended | Missed] = {}
        for attempt in itertools.count(1):
            failed, written = await self._markers.send(state, remaining)
            ended |= written
            async with self._locks.hold(key):
                if self._cache.get(key) is not state:
                    return
                if not failed:
                    self._cache[key] = self._unstored[key] = transitions.complete(state, ended)
                    self.completions.wake()
                    secured.set()
                    return
                codes = set(failed.values())
                if (
                    ErrorCode.network_exception in codes
                    or ErrorCode.transaction_coordinator_fenced in codes
                ):
                    # Both errors need a higher coordinator epoch. A request without a response may
                    # still arrive, and the new epoch keeps it from ending the next transaction.
                    try:
                        state = await self._store(
                            replace(state, coordinator_epoch=state.coordinator_epoch + 1)
                        )
                    except ConcurrentUpdateError:
                        await self._acquire_again(key)
                        return
            if attempt % _MARKER_LOG_EVERY_ATTEMPTS == _MARKER_LOG_FIRST_ATTEMPT:
                errors = {str(partition): code.name for partition, code in failed.items()}
                logger.warning("transaction_markers_delayed", transactional_id=key, errors=errors)
            remaining = set(failed)
            await asyncio.sleep(_MARKER_BACKOFF.delay_s(attempt))

    async def _send_missed(self, key: str, partitions: Collection[TopicIdPartition]) -> None:
        """Makes one attempt to send partitions the markers that they missed, and stores which arrived."""
        state = self._cache.get(key)
        if state is None or state.phase in PREPARED:
            return
        partitions_by_marker = _missed(state, partitions)
        if not partitions_by_marker:
            return
        # An earlier attempt may still arrive, and must not end the transaction that begins now.
        # Raising the coordinator epoch fences it.
        state = await self._store(replace(state, coordinator_epoch=state.coordinator_epoch + 1))
        for missed, lacking in partitions_by_marker.items():
            earlier = transitions.prepared_again(state, missed, lacking)
            failed, ended = await self._markers.send(earlier, lacking)
            if sent := lacking - failed.keys():
                last_ended = LastEnded(state.last_ended).encode_delivered(sent, ended)
                state = await self._store(replace(state, last_ended=last_ended))

    async def _store_completions(self) -> None:
        """Stores the completed transactions that no later write has stored. `sweep` retries failures."""

        async def store(key: str, state: Transaction) -> None:
            async with self._locks.hold(key):
                if self._cache.get(key) is state:
                    try:
                        await self._store(state)
                    except ConcurrentUpdateError:
                        await self._acquire_again(key)

        due, self._unstored = self._unstored, {}
        # During this pause, a busy producer's next request stores the completion anyway.
        await asyncio.sleep(_STORE_COMPLETION_S if due else 0)
        await gather_all(itertools.starmap(store, due.items()))

    async def _acquire_again(self, key: str) -> None:
        """Takes an id back after a fenced write, if this broker is still its coordinator.

        A write can be fenced without a successor, because the export of a cluster manifest also
        fences a coordinator whose markers are late.
        """
        if not self._placement.refusal(key):
            await self._acquire(key)

    async def _scan(self, *, unfinished_only: bool) -> AsyncIterator[Transaction]:
        async for page in self._log.scan(unfinished_only=unfinished_only):
            for state in page:
                if not self._placement.refusal(state.transactional_id):
                    yield state

    async def _spare_id(self, current: Transaction | None) -> int:
        return await self._producer_ids.allocate() if transitions.needs_producer_id(current) else -1

    def _is_any_draining(self, partitions: Collection[TopicIdPartition]) -> bool:
        topics = map(self._view.topic_by_id, {partition.topic_id for partition in partitions})
        conversions = (conversion_of(topic.configs) for topic in topics if topic)
        return any(conversion and conversion.refuses_transactions for conversion in conversions)

    def _latest(self, stored: Transaction) -> Transaction:
        cached = self._cache.get(stored.transactional_id)
        return cached if cached and cached.version >= stored.version else stored

    def _require_coordinator(self, key: str) -> None:
        if not 0 < len(key.encode()) <= MAX_ID_BYTES:
            raise TransactionError(ErrorCode.invalid_request)
        if refusal := self._placement.refusal(key):
            raise TransactionError(refusal)

    def _forget_moved(self, moved: Moved) -> None:
        for key in [key for key in self._cache if moved(key)]:
            del self._cache[key]


def _missed(
    state: Transaction, partitions: Collection[TopicIdPartition]
) -> dict[Missed, set[TopicIdPartition]]:
    """Groups the partitions that are about to join a transaction by the markers that they have missed."""
    found: dict[Missed, set[TopicIdPartition]] = {}
    if joining := set(partitions) - state.partitions:
        last_ended = LastEnded(state.last_ended)
        for partition in joining:
            if missed := last_ended.missed(partition):
                found.setdefault(missed, set()).add(partition)
    return found


def _weight(state: Transaction) -> int:
    return 1 + len(state.partitions) // 10 + len(state.last_ended) // 2_000
