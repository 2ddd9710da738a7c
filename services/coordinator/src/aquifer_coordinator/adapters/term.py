"""Runs the background loops of a shard for one term, the time during which this process holds its lease."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from typing import Final

import structlog
from aquifer_core.errors import AquiferError, CorruptDataError, NotLeaderError
from aquifer_core.journal.shards import name_in_shard
from aquifer_core.journal.store import Lease, ShardInfo
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.sampling import foreground
from opentelemetry import trace

from aquifer_coordinator.adapters.round_spans import RoundSpans
from aquifer_coordinator.domain.shard import Shard, ShardOptions, ShardPorts, check_takeover
from aquifer_coordinator.domain.tail import JournalTail

logger = structlog.get_logger(__name__)

_TRACER: Final = trace.get_tracer("aquifer_coordinator")
_MIRROR_S: Final = 1.0
_IDLE_S: Final = 10.0
_SWEEP_S: Final = 60.0
_WRITE_RETRY_S: Final = 0.5
_RETRY_S: Final = 2.0
_HANDOVER_STEP_S: Final = 2.0


class Term:
    """Takes a shard over and keeps its journal, until the lease is lost or given up.

    A term begins with the *takeover*, which compares the journal with its mirror and replays the
    rounds since the last checkpoint. A failed takeover is retried, and after a successful one the
    shard *serves*. The term is *over* once the lease is lost or the owner steps down. Requests then
    fail, and only the mirror is still written, until `stop`. An ended term is never resumed,
    because its memory may hold decisions that did not reach the journal. The cost is that even the
    same process needs a new takeover to serve the shard again.

    Attributes:
        shard: None until the journal is replayed.
        settled: Set once the shard serves, or has failed to.
        failure: Why the last attempt to take over, or to write the mirror, has failed.
        is_damaged: That failure lies in the shard's journal, and not in this process.
    """

    def __init__(
        self,
        info: ShardInfo,
        tail: JournalTail,
        ports: ShardPorts,
        options: ShardOptions,
        *,
        wal_epoch: int,
        checkpoint_s: float,
        on_changed: Callable[[], None],
    ) -> None:
        """Prepares the loops without starting them.

        Args:
            tail: The rounds of the journal that this process has read as a standby.
            checkpoint_s: The interval between checkpoints.
            on_changed: Is called when the shard begins to serve, and when it is lost.
        """
        self.lease: Final = Lease(info.shard, info.term)
        self.shard: Shard | None = None
        self.settled: Final = asyncio.Event()
        self.is_over = False
        self.failure = ""
        self.is_damaged = False
        self._info = info
        self._wal_epoch = wal_epoch
        self._tail: JournalTail | None = tail  # None once the takeover has succeeded.
        self._ports = ports
        self._options = options
        self._on_changed = on_changed
        # Each loop has an interval after a success, and a longest backoff after a failure.
        self._takeover = self._loop("takeover", self._take_over, _IDLE_S, _RETRY_S)
        self._writer = self._loop("journal", self._write, _IDLE_S, _WRITE_RETRY_S)
        self._checkpoints = self._loop("checkpoints", self._checkpoint, checkpoint_s, _RETRY_S)
        sweep_s = min(_SWEEP_S, max(_RETRY_S, options.producer_id_expiration_ms / 1000))
        self._expiry = self._loop("producer expiry", self._expire, sweep_s, _SWEEP_S)
        # Unlike the other loops, the mirror's loop keeps working after the term is over.
        self._mirror = SupervisedLoop(
            name_in_shard("coordinator mirror", info.shard),
            self._write_mirror,
            interval_s=_MIRROR_S,
            backoff_max_s=_RETRY_S,
        )
        self._running = AsyncExitStack()

    @property
    def written_sequence(self) -> int:
        """The last round that the database is known to have had."""
        return (self._info.head if self.shard is None else self.shard.journal.written).sequence

    @property
    def problem(self) -> str:
        """Why the shard, or a part of it, cannot be served; usually empty."""
        return self.failure if self.shard is None else self.shard.problem

    async def start(self) -> None:
        """Starts the loops."""
        for loop in (self._takeover, self._writer, self._checkpoints, self._expiry, self._mirror):
            await self._running.enter_async_context(loop)

    def end(self) -> None:
        """Ends the term and fails all requests.

        Mirroring continues, because a database that has lost commits may lack the last rounds.
        """
        if not self.is_over:
            self.is_over = True
            self.settled.set()
            if self.shard is not None:
                self.shard.close()
            self._mirror.wake()

    def lose(self, reason: str) -> None:
        """Ends the term because the lease or the journal was lost."""
        if not self.is_over:
            logger.warning("shard_lost", **self.lease._asdict(), error=reason)
            self.end()
            self._on_changed()

    async def prepare_handover(self) -> None:
        """Takes a checkpoint while still serving, so that the next owner has little to replay."""
        if not self.is_over:
            await _handover_step("checkpoint", self._checkpoint)

    async def step_down(self) -> None:
        """Answers the requests that are already ordered, and ends the term."""
        if self.shard is not None and not self.is_over:
            await _handover_step("flush", self.shard.journal.flush)
        self.end()

    async def hand_over(self) -> None:
        """Steps down, releases the lease and stops."""
        await self.step_down()
        await _handover_step("release", lambda: self._ports.store.release(self.lease))
        await self.stop()

    async def stop(self) -> None:
        """Stops the loops, after a last attempt to mirror."""
        self.end()
        await _handover_step("mirror", self._write_mirror)
        await self._running.aclose()
        if self.shard is not None:
            await self.shard.stop()

    async def _take_over(self) -> None:
        """Makes one attempt at the takeover, and sets `shard` if it succeeds, or else `failure`.

        After a success the journal's tail is dropped, so further calls do nothing.
        """
        if (tail := self._tail) is None:
            return
        try:
            with _TRACER.start_as_current_span(semconv.COORDINATOR_TAKEOVER_SPAN.name):
                await check_takeover(self._info, tail, self._ports)
                shard = Shard(
                    self._info,
                    tail,
                    self._ports,
                    self._options,
                    wal_epoch=self._wal_epoch,
                    tracing=RoundSpans(),
                    write_soon=self._writer.wake,
                    checkpoint_soon=self._checkpoints.wake,
                )
                try:
                    await shard.take_over(tail)
                except BaseException:
                    await shard.stop()
                    raise
        except Exception as error:
            self.failure = f"the takeover has failed: {error}"
            self.is_damaged = isinstance(error, CorruptDataError)
            raise
        finally:
            self.settled.set()
        self.shard = shard
        self._tail = None
        self.failure = ""
        self.is_damaged = False
        logger.info("shard_owned", **self.lease._asdict(), replayed_rounds=len(tail.rounds))
        self._on_changed()

    async def _write(self) -> None:
        if self.shard is not None:
            await self.shard.journal.write()

    async def _checkpoint(self) -> None:
        if self.shard is not None and self.shard.journal.has_changes:
            with _TRACER.start_as_current_span(semconv.COORDINATOR_CHECKPOINT_SPAN.name):
                await self.shard.journal.checkpoint()

    async def _expire(self) -> None:
        if self.shard is not None:
            await self.shard.expire_quiet_producers()

    async def _write_mirror(self) -> None:
        """Uploads the rounds that the mirror lacks, and sets or clears `failure`."""
        if self.shard is not None:
            try:
                with foreground():  # Traces the upload, although a background loop makes it.
                    await self.shard.journal.mirror.flush()
            except AquiferError as error:
                self.failure = f"it cannot write the journal's mirror: {error.message}"
                raise
            self.failure = ""

    def _loop(
        self, name: str, body: Callable[[], Awaitable[None]], interval_s: float, retry_s: float
    ) -> SupervisedLoop:
        """Returns a loop that runs `body` until the term is over, and ends the term if the lease is lost."""

        async def run() -> None:
            try:
                if not self.is_over:
                    await body()
            except NotLeaderError as error:
                self.lose(error.message)

        return SupervisedLoop(
            name_in_shard(f"coordinator {name}", self.lease.shard),
            run,
            interval_s=interval_s,
            backoff_max_s=retry_s,
        )


async def _handover_step(step: str, work: Callable[[], Awaitable[None]]) -> None:
    """Runs one step of a handover with a timeout. A failure is only logged, as the next owner repeats the work."""
    try:
        with suppress(NotLeaderError):
            async with asyncio.timeout(_HANDOVER_STEP_S):
                await work()
    except (AquiferError, TimeoutError) as error:
        logger.warning("handover_step_failed", step=step, error=str(error) or "timed out")
