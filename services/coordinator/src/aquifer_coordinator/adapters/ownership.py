"""Claims this process's share of the shards, and follows the journals of those that it would get next."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

import structlog
from aquifer_core.errors import AquiferError, ErrorReason, NotLeaderError, UnavailableError
from aquifer_core.ids import KafkaUuid
from aquifer_core.journal.shards import FIRST_SHARD
from aquifer_core.journal.store import (
    LEASE_S,
    JournalStore,
    ShardClaim,
    ShardInfo,
    ShardReport,
    Shards,
)
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_coordinator.adapters.lease_keeper import Claim, LeaseKeeper
from aquifer_coordinator.adapters.term import Term
from aquifer_coordinator.domain.assignment import Plan, make_plan
from aquifer_coordinator.domain.load import LoadMeter
from aquifer_coordinator.domain.shard import Shard, ShardOptions, ShardPorts
from aquifer_coordinator.domain.tail import JournalTail

logger = structlog.get_logger(__name__)

_CLAIM_S: Final = 1.0
_CHECKPOINT_S: Final = 30.0
_TAKEOVER_WAIT_S: Final = 2.0
# After a failure, a coordinator leaves the lease to others for this long, so that failing
# coordinators do not pass a shard back and forth quickly.
_FAILURE_BACKOFF_S: Final = 30.0
_PROBLEM_CHARACTERS: Final = 500
# A move must be planned for longer than a stopped coordinator stays among the candidates.
_SETTLE_S: Final = 5.0
# A process whose claims are this far apart may have been too busy to answer brokers, who then need
# time to take back their votes.
_LATE_CLAIM_S: Final = 2.5
_RECOUNT_S: Final = 8.0
# A standby that shares an impediment has reported it too within this time, and is then no candidate.
_SHARED_IMPEDIMENT_S: Final = 3.0


@dataclass(slots=True)
class _Followed:
    """A shard that this process would get next. `is_read` is set once `tail` has caught up."""

    info: ShardInfo
    tail: JournalTail
    is_read: bool = False


class _Move(NamedTuple):
    """A planned handover. `is_ready` says that the successor has read the shard's journal."""

    successor: str
    planned_s: float
    is_ready: bool


class Ownership:
    """Holds this process's shard leases, and is a standby for some other shards.

    This process *owns* a shard, *follows* it as its standby, or ignores it. Every second, one
    *claim* renews the process's leases and asks for the followed shards, which it gets once their
    leases have ended. All coordinators compute the same plan, which names each shard's standby; a
    sole shard is followed by all but its owner. A standby reads the journal as it grows, so that a
    takeover has little left to read. A new lease begins a `Term`. The owner ends the term if the
    lease has ended, if the database lacks rounds that it had, or if the plan moves the shard to a
    standby that is ready. It also yields to another coordinator if brokers cannot reach it, or if
    acknowledgements wait for the mirror while it has an *impediment*, such as an unusable storage
    service.

    Only a lease in the database makes an owner, and every round is checked against that lease. So
    coordinators need not talk to each other, and plans that disagree cannot give a shard two
    writers. The cost is that a crashed owner's shards are not served until its leases expire, and
    that no shard takes writes while the database is down. See docs/internals/coordinator.md.

    This class is an async context manager.
    """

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
        """Prepares the loops without starting them.

        Args:
            ports_of: Returns the services that a shard uses, given the cluster id.
            address: Returns the address at which brokers reach this process.
            storage_problem: Returns why the storage service cannot be used, or an empty string.
            keeper: Renews the leases while the event loop is busy.
        """
        self._storage_problem = storage_problem
        self._keeper = keeper
        # The terms' latest failure, and the time until which it counts as an impediment.
        self._last_failure = ("", 0.0)
        self._store = store
        self._ports_of = ports_of
        self._address = address
        self._options = options
        self._id = str(KafkaUuid.random())
        self._now_s = asyncio.get_running_loop().time
        # By shard number: the owned shards, the followed ones, and the owned ones that will move.
        self._terms: dict[int, Term] = {}
        self._followed: dict[int, _Followed] = {}
        self._moves: dict[int, _Move] = {}
        self._has_several_shards = False
        self.meter: Final = LoadMeter(self._now_s, time.process_time)
        self._claimed_s = self._now_s() - LEASE_S  # When the last successful claim began.
        self._may_yield_after_s = 0.0  # Before this time, no shard is yielded.
        self._impeded_since_s: float | None = None
        self._claim_error: AquiferError | None = None  # Why the last claim failed, if it did.
        self._next_claim = asyncio.Event()  # Set once the next claim to begin has finished.
        self._is_leaving = False
        self._claims = SupervisedLoop(
            "coordinator leases", self._claim, interval_s=_CLAIM_S, backoff_max_s=_CLAIM_S
        )
        self._standby = SupervisedLoop(
            "coordinator standby", self._follow, interval_s=_CLAIM_S, backoff_max_s=5.0
        )
        self._balance = SupervisedLoop("coordinator balance", self._move, interval_s=_CLAIM_S)
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        if self._keeper is not None:
            await self._running.enter_async_context(self._keeper)
        for loop in (self._claims, self._standby, self._balance):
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
        return [followed.tail for followed in self._followed.values()]

    async def hand_over(self) -> None:
        """Gives every shard to its standby, and stops claiming shards. A repeated call does nothing."""
        await _run_all(term.prepare_handover() for term in self._terms.values())
        was_already_leaving, self._is_leaving = self._is_leaving, True
        await self._running.aclose()
        if not was_already_leaving:
            await self._withdraw()
        terms, self._terms = self._terms, {}
        await _run_all(term.hand_over() for term in terms.values())

    async def probe(self) -> None:
        """The server's health probe, which raises unless the metadata service responds.

        A recent claim is proof enough. An outdated database counts as a response, because its
        rebuild needs a running cluster.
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
        # `settled` is set once the term's takeover has succeeded or failed.
        has_takeover_ended = term is not None and term.settled.is_set()
        if not has_takeover_ended and not self._is_leaving:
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
        """Waits until the takeover of a shard has succeeded or failed.

        If this process has no term for the shard, it first makes a claim, which may win the shard.
        """
        if number not in self._terms:
            # A broker may learn before this process that a shard is new, or was handed over to it.
            self._claims.wake()
            await self._next_claim.wait()
        if (term := self._terms.get(number)) is not None:
            await term.settled.wait()

    async def _claim(self) -> None:
        """Makes one claim, remembers its error, and wakes the requests that were waiting for it."""
        # A request that arrives during this claim gets the new event, and so waits for the next.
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
        """Releases the leases of ended terms, makes one claim, and acts on the database's answer."""
        await _run_all(self._release(term) for term in self._terms.values() if term.is_over)
        # These are read before the claim, because its answer may lack rounds written meanwhile.
        written_sequences = {number: term.written_sequence for number, term in self._terms.items()}
        claim_started_s, claim = self._now_s(), self._make_claim()
        shards = await self._store.claim(*claim)
        self._note_claim(claim_started_s)
        # The lease keeper's claim only renews, because a process whose event loop is too busy to
        # claim must take no further shard.
        renewal = claim._replace(shards=claim.shards._replace(wanted=frozenset()))
        holds_lease = any(info.owner == self._id for info in shards.shards)
        self._keep(renewal if holds_lease else None)
        self._update_terms(claim, claim_started_s, shards, written_sequences)
        self._has_several_shards = len(shards.shards) > 1
        # There are no candidates if every coordinator has an impediment, but the plan needs one.
        plan = make_plan(shards.shards, shards.candidates or {claim.address: frozenset()})
        self._note_moves(plan, shards)
        await self._take_or_follow_others(claim, shards, plan)

    def _update_terms(
        self,
        claim: Claim,
        claim_started_s: float,
        shards: Shards,
        written_sequences: dict[int, int],
    ) -> None:
        """Ends each term whose shard is lost or should be yielded to another coordinator.

        The remaining terms learn the cluster's WAL epoch and floor. `shards` is the database's
        answer to `claim`. `written_sequences` has each shard's last written round before the claim.
        """
        may_yield = bool(shards.candidates) and claim_started_s >= self._may_yield_after_s
        impeded_s = self._impeded_s(claim, claim_started_s)
        infos = {info.shard: info for info in shards.shards}
        for number, term in self._terms.items():
            info = infos.get(number)
            if info is None or info.term != term.lease.term:
                term.lose("the lease has ended")
            elif info.head.sequence < written_sequences[number]:
                term.lose("the database lacks rounds that it had")
            elif may_yield and (reason := _reason_to_yield(term, claim, shards, impeded_s)):
                term.lose(reason)
            elif term.shard is not None and not term.is_over:
                term.shard.advance(shards.wal_epoch, shards.wal_floor)
                term.shard.journal.mirror.shard_count = len(shards.shards)

    async def _take_or_follow_others(self, claim: Claim, shards: Shards, plan: Plan) -> None:
        """Acts on the shards that have no term in this process. `shards` is the answer to `claim`.

        A shard that the claim has won begins a term. A shard that this process would get next is
        followed, and so is a cluster's only shard.
        """
        other_shards = {info.shard: info for info in shards.shards if info.shard not in self._terms}
        previously_followed, self._followed = self._followed, {}
        for number, info in other_shards.items():
            followed = previously_followed.get(number) or _Followed(info, JournalTail(self._store))
            followed.info = info
            # This process is next if the plan says so, or if it has restarted and its predecessor
            # at the same address still holds the lease.
            owner_address = info.address if info.owner else ""
            is_next = claim.address in (plan.successors.get(number), owner_address)
            if info.owner == self._id:
                await self._begin_term(info, followed.tail, shards)
            elif is_next or not self._has_several_shards:
                self._followed[number] = followed
                if not info.owner and number not in claim.shards.wanted:
                    self._claims.wake()  # The shard is free, so ask for it at once.

    def _note_claim(self, asked_s: float) -> None:
        """Records a successful claim that began at `asked_s`.

        A long gap since the previous claim suggests that this process was busy, and brokers may
        have voted it unreachable. They need time to take back their votes, so this process yields
        no shard for the next `_RECOUNT_S`.
        """
        if self._terms and self._now_s() - self._claimed_s > _LATE_CLAIM_S:
            self._may_yield_after_s = self._now_s() + _RECOUNT_S
        self._claimed_s = asked_s

    def _impeded_s(self, claim: Claim, asked_s: float) -> float:
        """Records whether a claim names an impediment, and returns how long claims have done so."""
        if not claim.impediment:
            self._impeded_since_s = None
            return 0.0
        if self._impeded_since_s is None:
            self._impeded_since_s = asked_s
        return asked_s - self._impeded_since_s

    async def _withdraw(self) -> None:
        """Makes a last claim, which tells the database to stop counting this process as running.

        The number of shards grows with the number of running coordinators, and never shrinks. If
        this process and its replacement were both counted, a small cluster would gain shards for
        good. Nothing is sent unless the previous claim was recent.
        """
        if self._now_s() - self._claimed_s < 2 * _CLAIM_S:
            claim = self._make_claim()
            last = claim.shards._replace(wanted=frozenset(), is_last=True)
            with suppress(AquiferError):
                await self._store.claim(*claim._replace(shards=last))

    def _make_claim(self) -> Claim:
        """Builds the next claim, with a report on each owned shard and the shards that are wanted.

        A followed shard is wanted once its journal has been read, or if it has no owner. In a
        cluster with one shard, that shard is always wanted.
        """
        self.meter.sample({shard.lease.shard: shard.batches for shard in self.served})
        reports = {
            number: ShardReport(
                term.problem[:_PROBLEM_CHARACTERS],
                self.meter.load(number),
                self.meter.batches_per_s(number),
            )
            for number, term in self._terms.items()
        }
        wanted = frozenset(
            number
            for number, followed in self._followed.items()
            if followed.is_read or not followed.info.owner
        )
        if not self._has_several_shards:
            wanted = frozenset([FIRST_SHARD])
        return Claim(
            owner=self._id,
            address=self._address(),
            # `max` picks one of the problems, because any text sorts after the empty one.
            problem=max((report.problem for report in reports.values()), default=""),
            impediment=self._impediment()[:_PROBLEM_CHARACTERS],
            shards=ShardClaim(wanted, reports),
        )

    def _note_moves(self, plan: Plan, shards: Shards) -> None:
        """Records which of this process's shards the plan moves, since when, and if the successor is ready."""
        previous_moves, self._moves = self._moves, {}
        for number in plan.moves & self._terms.keys():
            successor, previous = plan.successors[number], previous_moves.get(number)
            planned_s = self._claimed_s
            if previous is not None and previous.successor == successor:
                planned_s = previous.planned_s
            # A standby asks for a shard once it has read the shard's journal.
            is_ready = number in shards.candidates.get(successor, ())
            self._moves[number] = _Move(successor, planned_s, is_ready)

    async def _move(self) -> None:
        """Ends the terms of the shards that are due to move. The claim loop then releases their leases."""
        for number, term in tuple(self._terms.items()):
            if self._is_due_to_move(number, term):
                await term.prepare_handover()
            # The plan may have changed during the preparation.
            if self._is_due_to_move(number, term):
                logger.info("shard_moving", shard=number, to=self._moves[number].successor)
                await term.step_down()
                self._claims.wake()

    def _is_due_to_move(self, number: int, term: Term) -> bool:
        if term.is_over or (move := self._moves.get(number)) is None:
            return False
        return move.is_ready and self._claimed_s - move.planned_s >= _SETTLE_S

    def _keep(self, claim: Claim | None) -> None:
        if self._keeper is not None:
            self._keeper.note(claim)

    def _impediment(self) -> str:
        """Returns why this process should leave the leases to another coordinator; usually empty.

        The reason is an unusable storage service, or the failure of a term. A failure is
        remembered for `_FAILURE_BACKOFF_S` after the last term has ended, so that this process
        does not take the shard back at once.
        """
        if self._terms:
            # With several shards, a damaged journal does not count. Otherwise each coordinator
            # that took the damaged shard would lose its intact ones. `max` picks a non-empty text.
            failure = max(
                "" if term.is_damaged and self._has_several_shards else term.failure
                for term in self._terms.values()
            )
            self._last_failure = failure, self._now_s() + _FAILURE_BACKOFF_S
        failure, until_s = self._last_failure
        return self._storage_problem() or (failure if self._now_s() < until_s else "")

    async def _begin_term(self, info: ShardInfo, tail: JournalTail, shards: Shards) -> None:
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

    async def _release(self, term: Term) -> None:
        """Releases the lease of an ended term, after checking that the database still has its rounds.

        The term is removed from `_terms` only after the release has succeeded. Otherwise the next
        claim would find a lease without a term, and would resume that lease with fresh state.
        """
        if all(other.is_over for other in self._terms.values()):
            self._keep(None)  # No lease is left for the lease keeper to renew.
        await self._store.require_round(term.lease.shard, term.written_sequence)
        await self._store.release(term.lease)
        await term.stop()
        del self._terms[term.lease.shard]

    async def _follow(self) -> None:
        """Reads the new rounds of each followed shard's journal."""

        async def read(followed: _Followed) -> None:
            await followed.tail.catch_up(followed.info)
            followed.is_read = True

        await _run_all(map(read, self._followed.values()))


def _reason_to_yield(term: Term, claim: Claim, shards: Shards, impeded_s: float) -> str:
    """Returns why an owner should give a shard to another candidate before its lease ends; usually empty."""
    if claim.address in shards.unreachable:
        return "brokers cannot reach this coordinator, but can reach another"
    if impeded_s >= _SHARED_IMPEDIMENT_S and term.shard and term.shard.journal.is_withholding:
        return f"acknowledgements wait for the mirror, and {claim.impediment}"
    return ""


async def _run_all(steps: Iterable[Awaitable[None]]) -> None:
    """Runs one step for each of some shards at the same time, and raises the first error once all have ended."""
    for outcome in await asyncio.gather(*steps, return_exceptions=True):
        if outcome is not None:
            raise outcome
