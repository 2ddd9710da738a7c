"""Claims shards, and follows the journals of those that other processes own."""

import asyncio
from collections.abc import Callable, Collection
from contextlib import AsyncExitStack, suppress
from typing import Final, Self

from aquifer_core.errors import AquiferError, ErrorReason, NotLeaderError, UnavailableError
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.store import LEASE_S, JournalStore, ShardInfo, Shards
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_coordinator.adapters.lease_keeper import Claim, LeaseKeeper
from aquifer_coordinator.adapters.term import Term
from aquifer_coordinator.domain.shard import Shard, ShardOptions, ShardPorts
from aquifer_coordinator.domain.tail import JournalTail

_CLAIM_S: Final = 1.0
_CHECKPOINT_S: Final = 30.0
_TAKEOVER_WAIT_S: Final = 2.0
# After a failure, a coordinator leaves the lease to others for this long, so that failing ones do not trade it quickly.
_FAILURE_BACKOFF_S: Final = 30.0
_PROBLEM_CHARACTERS: Final = 500


class Ownership:
    """Holds this process's shard leases, and is a standby for the other shards. An async context manager."""

    def __init__(
        self,
        store: JournalStore,
        ports_of: Callable[[str], ShardPorts],
        address: Callable[[], str],
        options: ShardOptions,
        storage_problem: Callable[[], str] = str,
        *,
        keeper: LeaseKeeper | None = None,
    ) -> None:
        """`ports_of` takes the cluster id. `storage_problem` is empty while the storage service can be used."""
        self._storage_problem = storage_problem
        self._keeper = keeper
        self._last_failure = ("", 0.0)
        self._store = store
        self._ports_of = ports_of
        self._address = address
        self._options = options
        self._id = str(KafkaUuid.random())
        self._now_s = asyncio.get_running_loop().time
        self._terms: dict[int, Term] = {}
        self._followed: dict[int, tuple[ShardInfo, JournalTail]] = {}
        self._claimed_s = self._now_s() - LEASE_S
        self._claim_error: AquiferError | None = None
        self._next_claim = asyncio.Event()
        self._is_leaving = False
        self._claims = SupervisedLoop(
            "coordinator leases", self._claim, interval_s=_CLAIM_S, backoff_max_s=_CLAIM_S
        )
        self._standby = SupervisedLoop(
            "coordinator standby", self._follow, interval_s=_CLAIM_S, backoff_max_s=5.0
        )
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        if self._keeper is not None:
            await self._running.enter_async_context(self._keeper)
        for loop in (self._claims, self._standby):
            await self._running.enter_async_context(loop)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.hand_over()

    @property
    def served(self) -> Collection[Shard]:
        """The shards that this process serves."""
        return [term.shard for term in self._terms.values() if term.shard and not term.is_over]

    @property
    def followed(self) -> Collection[JournalTail]:
        """The journals that this process follows as a standby."""
        return [tail for _, tail in self._followed.values()]

    async def hand_over(self) -> None:
        """Gives every shard to its standby, and claims none from now on. Idempotent."""
        for term in tuple(self._terms.values()):
            await term.prepare_handover()
        self._is_leaving = True
        await self._running.aclose()
        while self._terms:
            await self._terms.popitem()[1].hand_over()

    async def probe(self) -> None:
        """Raises unless the metadata service responds.

        An outdated database counts as a response, because its rebuild needs a running cluster.
        """
        if self._now_s() - self._claimed_s < 2 * _CLAIM_S:
            return
        try:
            await self._store.describe()
        except AquiferError as error:
            if error.reason is not ErrorReason.DATABASE_OUTDATED:
                raise

    async def shard(self, number: int) -> Shard:
        """Returns a shard that this process serves, waiting briefly for a takeover in progress.

        Raises:
            NotLeaderError: This process does not own the shard.
            UnavailableError: This process owns the shard, but cannot serve it.
        """
        term = self._terms.get(number)
        if not (self._is_leaving or (term and term.settled.is_set())):
            with suppress(TimeoutError):
                async with asyncio.timeout(_TAKEOVER_WAIT_S):
                    await self._await_takeover(number)
            term = self._terms.get(number)
        if term is None or term.is_over or self._is_leaving:
            raise NotLeaderError(f"this coordinator does not own shard {number}")
        if self._claim_error is not None and self._now_s() - self._claimed_s > LEASE_S:
            problem = f"its lease cannot be renewed: {self._claim_error.message}"
        elif term.shard is None:
            problem = term.problem or "its coordinator is still reading the journal"
        else:
            return term.shard
        raise UnavailableError(f"shard {number} is not served: {problem}", retry_after_ms=500)

    async def _await_takeover(self, number: int) -> None:
        if number not in self._terms:
            # A broker may learn before this process that a shard is new, or was handed over to it.
            self._claims.wake()
            await self._next_claim.wait()
        if (term := self._terms.get(number)) is not None:
            await term.settled.wait()

    async def _claim(self) -> None:
        finished, self._next_claim = self._next_claim, asyncio.Event()
        try:
            await self._renew()
            self._claim_error = None
        except AquiferError as error:
            self._claim_error = error
            raise
        finally:
            finished.set()

    async def _renew(self) -> None:
        await self._release_ended_terms()
        written = {number: term.written_sequence for number, term in self._terms.items()}
        problem = max((term.problem for term in self._terms.values()), default="")
        asked_s = self._now_s()
        claim = Claim(
            self._id,
            self._address(),
            problem[:_PROBLEM_CHARACTERS],
            self._impediment()[:_PROBLEM_CHARACTERS],
        )
        shards = await self._store.claim(*claim)
        self._claimed_s = asked_s
        self._keep(claim if any(info.owner == self._id for info in shards.shards) else None)
        infos = {info.shard: info for info in shards.shards}
        self._followed = {
            number: self._followed[number] for number in infos.keys() & self._followed
        }
        for number, term in self._terms.items():
            info = infos.pop(number, None)
            if info is None or info.term != term.lease.term:
                term.lose("the lease has ended")
            elif info.head.sequence < written[number]:
                term.lose("the database lacks rounds that it had")
            elif term.shard is not None and not term.is_over:
                term.shard.advance(shards.wal_epoch, shards.wal_floor)
        for info in infos.values():
            _, tail = self._followed.pop(info.shard, (info, JournalTail(self._store)))
            if info.owner == self._id:
                await self._begin(info, tail, shards)
            else:
                self._followed[info.shard] = info, tail

    def _keep(self, claim: Claim | None) -> None:
        if self._keeper is not None:
            self._keeper.note(claim)

    def _impediment(self) -> str:
        """Returns why this process should leave the leases to another coordinator; usually empty."""
        if self._terms:
            failure = max(term.failure for term in self._terms.values())
            self._last_failure = failure, self._now_s() + _FAILURE_BACKOFF_S
        failure, until_s = self._last_failure
        return self._storage_problem() or (failure if self._now_s() < until_s else "")

    async def _begin(self, info: ShardInfo, tail: JournalTail, shards: Shards) -> None:
        term = self._terms[info.shard] = Term(
            info,
            tail,
            self._ports_of(shards.cluster_id),
            self._options,
            wal_epoch=shards.wal_epoch,
            checkpoint_s=_CHECKPOINT_S,
            on_changed=self._claims.wake,
        )
        await term.start()

    async def _release_ended_terms(self) -> None:
        """Releases the leases of ended terms. A term is kept until then, so that it is never resumed with fresh state."""
        for number, term in tuple(self._terms.items()):
            if term.is_over:
                self._keep(None)
                await self._store.require_round(number, term.written_sequence)
                await self._store.release(term.lease)
                await term.stop()
                del self._terms[number]

    async def _follow(self) -> None:
        for info, tail in tuple(self._followed.values()):
            await tail.catch_up(info)
