"""Probes a channel's replicas in the background, and takes calls away from those that would hold
them.

gRPC's own means do not suffice. Its keepalive cannot be faster than a server permits, and is
answered by a process that has lost its back end. Its health checking belongs to balancers that know
neither affinity nor zones, and leaves calls in flight alone.
"""

import asyncio
import contextvars
import time
from collections.abc import Callable
from itertools import count
from math import ceil, inf
from typing import Final

import grpc.aio
import structlog
from aquifer_core.concurrency.task_owner import TaskOwner

from aquifer_rpc.client.endpoints import Endpoint, Health
from aquifer_rpc.client.peers import Peers
from aquifer_rpc.client.probe import SLOW_WRITES, Probed, probe
from aquifer_rpc.client.resolver import Resolver, is_name
from aquifer_rpc.client.traffic import Traffic

logger = structlog.get_logger(__name__)

_TICK_S: Final = 0.5
_URGENT_INTERVAL_S: Final = 0.9
_CALM_INTERVAL_S: Final = 2.9
_SOLE_INTERVAL_S: Final = 1.9
"""How long a sole replica may keep a call open before it is probed. These periods end just before a tick."""
_MAX_SLOWNESS: Final = 16
_SLOW_FOR_S: Final = 60.0
_PROBE_DEADLINE_S: Final = 600.0
"""Silence is judged much earlier, but on a narrow link the answer queues behind all data."""


class Monitor:
    """Keeps the health of a channel's endpoints current, from the first call until `close`.

    Replicas that have rivals are probed every three seconds, and every second while they keep a
    call waiting or are avoided. A sole replica is probed only while a call has been open for long,
    or after a failure, so a channel to one costs nothing while it is idle or its calls are short.
    """

    def __init__(
        self,
        resolver: Resolver,
        peers: Peers,
        reconnect: Callable[[str, str | None], grpc.aio.Channel],
        *,
        patience_s: float,
    ) -> None:
        """`reconnect` opens a connection that no other channel shares, and `patience_s` is the time
        to answer a probe.
        """
        self.resolver = resolver
        self._endpoints = resolver.endpoints
        self._peers = peers
        self._reconnect = reconnect
        self._patience_s = patience_s
        self._service = ""
        self._tasks = TaskOwner(lambda error: logger.error("probe_crashed", exc_info=error))
        self._lost: set[Endpoint] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._first_probes_until_s: float | None = None

    def calling(self, method: str) -> None:
        """Notes that a call is starting, by its full method name."""
        if not self._service and method.startswith("/aquifer."):
            self._service = method.split(".")[1]
        self._schedule()

    async def prepare(self, remaining_s: float | None) -> None:
        """Looks names up if that is due.

        A channel's first calls also wait for its first probes, for half their time at most.
        """
        await self.resolver.refresh(remaining_s)
        if self._first_probes_until_s is None:
            self._first_probes_until_s = -inf
            if len(self._endpoints) > 1 and not self.resolver.is_closed:
                self._first_probes_until_s = time.monotonic() + self._patience_s
                contextvars.Context().run(self._examine_due)
        if (wait_s := self._first_probes_until_s - time.monotonic()) > 0:
            unknown = (endpoint for endpoint in self._endpoints if endpoint.probed_s == -inf)
            if first := [endpoint.examination for endpoint in unknown if endpoint.examination]:
                await asyncio.wait(first, timeout=min(wait_s, (remaining_s or inf) / 2))

    def failed(self, endpoint: Endpoint, health: Health, cause: str) -> None:
        """Avoids an endpoint because of a call's failure, until a probe succeeds."""
        if not endpoint.holds_calls:
            self._endpoints.mark_down(endpoint, max(health, endpoint.health), cause)
        self._schedule()

    async def close(self, grace_s: float | None) -> None:
        """Stops probing, and closes every connection."""
        self.resolver.is_closed = True
        if self._timer is not None:
            self._timer.cancel()
        try:
            await self._tasks.close()
        finally:
            for key in (self, *self._lost):
                self._peers.forget(key)
            await self.resolver.close(grace_s)

    def _schedule(self) -> None:
        if self._timer is None and not self.resolver.is_closed:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(_TICK_S, self._tick, context=contextvars.Context())

    def _tick(self) -> None:
        self._timer = None
        watched = self.resolver.in_use()
        if len(watched) > 1 or any(
            endpoint.in_flight or endpoint.is_avoided for endpoint in watched
        ):
            # This comes first, so that an exception does not end the ticks.
            self._schedule()
            self.resolver.look_up_if_due()
            self._examine_due()
        self._draw_consequences()

    def _examine_due(self) -> None:
        now_s, watched = time.monotonic(), self.resolver.in_use()
        for endpoint in watched:
            if endpoint.examination is None and _is_due(endpoint, now_s, len(watched) > 1):
                endpoint.examination = self._tasks.start(self._examine(endpoint))

    async def _examine(self, endpoint: Endpoint) -> None:
        """Probes an endpoint on its connection and, if that leads nowhere, on a new one."""
        begun_s = time.monotonic()
        if begun_s - endpoint.slow_s > _SLOW_FOR_S:
            endpoint.slowness = 1
        patience_s = self._patience_s * endpoint.slowness
        was_silent = endpoint.health is Health.SILENT
        asked = self._probe(endpoint, endpoint.channel)
        try:
            await _wait(min(_TICK_S, patience_s), asked)
            if not asked.done():
                await self._wait_while_alive(endpoint, asked, patience_s, was_silent=was_silent)
            if not asked.done():
                self._record(endpoint, Probed(Health.SILENT, f"no answer for {patience_s:g} s"))
                await self._try_new_connection(endpoint, asked, patience_s)
                if not was_silent and endpoint.health < Health.REFUSING:
                    # A busy host, or a proxy that has swallowed an upload, must not lose its calls again and again.
                    endpoint.slowness = min(2 * endpoint.slowness, _MAX_SLOWNESS)
            else:
                self._record(endpoint, asked.result())
                if not asked.result().is_answer and is_name(endpoint.target):
                    # gRPC would wait up to two minutes before it looks the name up again.
                    await self._try_new_connection(endpoint, asked, patience_s)
            if endpoint.health < Health.REFUSING and time.monotonic() - begun_s > self._patience_s:
                endpoint.slow_s = time.monotonic()
        finally:
            asked.cancel()
            endpoint.probed_s = time.monotonic()
            endpoint.examination = None

    async def _wait_while_alive(
        self,
        endpoint: Endpoint,
        asked: asyncio.Task[Probed],
        patience_s: float,
        *,
        was_silent: bool,
    ) -> None:
        """Waits for the rest of the patience, and beyond it while responses arrive or bytes move.

        Meanwhile it repeats the probe. A server that hears nothing sends a ping, which would time
        out behind its own data.
        """
        traffic, repeats = Traffic(endpoint.target), []
        left_s = 0.0 if was_silent else patience_s - _TICK_S
        finding = None if was_silent else self._tasks.start(traffic.find())
        try:
            for tick in count():
                is_heard = endpoint.heard_s > time.monotonic() - patience_s
                is_alive = traffic.is_moving(patience_s) or is_heard
                if asked.done() or not (is_alive or left_s > 0):
                    return
                if is_alive and tick % 2:
                    repeats.append(self._probe(endpoint, endpoint.channel))
                await _wait(min(left_s, _TICK_S) if left_s > 0 else _TICK_S, asked)
                left_s -= _TICK_S
        finally:
            if finding is not None:
                finding.cancel()
            if not asked.done():  # gRPC's servers answer some cancellations with a ping.
                for repeat in repeats:
                    repeat.cancel()

    async def _try_new_connection(
        self, endpoint: Endpoint, asked: asyncio.Task[Probed], patience_s: float
    ) -> None:
        """Replaces the endpoint's connection if only a new one is answered, as when a firewall has
        forgotten the old one.
        """
        spare = self._reconnect(endpoint.target, endpoint.authority)
        again = self._probe(endpoint, spare)
        try:
            await _wait(2 * patience_s, *(task for task in (asked, again) if not task.done()))
            # A server that was only blocked answers both, in either order.
            await _wait(patience_s / 2, asked)
            if _is_answered(asked):
                self._record(endpoint, asked.result())
            elif _is_answered(again) and not (asked.done() and endpoint.in_flight):
                logger.info("connection_replaced", address=endpoint.target)
                endpoint.channel, spare = spare, endpoint.channel
                endpoint.abandon_calls()
                self._record(endpoint, again.result())
        finally:
            again.cancel()
            await spare.close()

    def _probe(self, endpoint: Endpoint, channel: grpc.aio.Channel) -> asyncio.Task[Probed]:
        is_new = self._endpoints.may_be_starting
        return self._tasks.start(
            probe(channel, endpoint.target, _PROBE_DEADLINE_S, may_be_starting=is_new)
        )

    def _record(self, endpoint: Endpoint, probed: Probed) -> None:
        if probed.zone is not None:
            endpoint.zone = probed.zone
        if probed.cause == SLOW_WRITES:
            endpoint.stalled_s = time.monotonic()
        if probed.health is Health.WORKING:
            self._endpoints.mark_up(endpoint)
        else:
            self._endpoints.mark_down(endpoint, probed.health, probed.cause)
        if probed.is_answer:
            self._lost.discard(endpoint)
            self._peers.forget(endpoint)
        elif self._service:
            self._lost.add(endpoint)
            self._peers.lost(endpoint, self._service, endpoint.target, probed.cause)
        self._draw_consequences()

    def _draw_consequences(self) -> None:
        """Takes calls away from silent and troubled replicas if another serves, and tells `Peers`
        what is out of reach.
        """
        if self._endpoints.best_health <= Health.DOUBTFUL:
            for endpoint in self.resolver.in_use():
                if endpoint.holds_calls and not self._shares_stall(endpoint):
                    endpoint.abandon_calls()
        for retired in self._lost.difference(self._endpoints):
            self._lost.remove(retired)
            self._peers.forget(retired)
        if all(each in self._lost or each.health is Health.TROUBLED for each in self._endpoints):
            self._peers.lost_all(self, self._service)
        else:
            self._peers.forget(self)

    def _shares_stall(self, endpoint: Endpoint) -> bool:
        """Whether writes were overdue on another replica too.

        The store is then slow, and an idle replica only seems better.
        """
        since_s = time.monotonic() - _SLOW_FOR_S
        stalled = (other for other in self._endpoints if other.stalled_s > since_s)
        return endpoint.cause == SLOW_WRITES and any(other is not endpoint for other in stalled)


def _is_due(endpoint: Endpoint, now_s: float, has_rivals: bool) -> bool:
    age_s, waited_s = now_s - endpoint.probed_s, now_s - endpoint.awaited_since_s
    if endpoint.is_avoided:
        return age_s >= _URGENT_INTERVAL_S
    if has_rivals:
        return age_s >= (_URGENT_INTERVAL_S if waited_s >= _TICK_S else _CALM_INTERVAL_S)
    return min(age_s, waited_s) >= _SOLE_INTERVAL_S


def _is_answered(task: asyncio.Task[Probed]) -> bool:
    return task.done() and task.result().is_answer


async def _wait(limit_s: float, *tasks: asyncio.Task[Probed]) -> None:
    """Waits for any of the tasks.

    It counts steps instead of time, so that a pause of this process is not blamed on its peer.
    """
    steps = ceil(2 * limit_s / _TICK_S)
    for _ in range(steps):
        if any(task.done() for task in tasks):
            return
        await asyncio.wait(tasks, timeout=limit_s / steps, return_when=asyncio.FIRST_COMPLETED)
