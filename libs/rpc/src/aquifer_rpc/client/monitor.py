"""Probes a channel's replicas in the background, and cancels calls that would hang at a bad replica.

A *replica* is an instance of a service, an *endpoint* is its address and connection, and a *probe*
is one gRPC health check. A replica is *silent* if a probe gets neither an answer nor an error, and
*troubled* if it reports that it cannot use a dependency. *Patience* is the time that a replica has
to answer a probe.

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

    If the channel has several replicas, each is probed every three seconds, and every second while
    it keeps a call waiting or is avoided after a failure. A sole replica is probed only while a
    call has been open for long, or after a failure, so its channel costs nothing while it is idle
    or its calls are short.
    """

    def __init__(
        self,
        resolver: Resolver,
        peers: Peers,
        reconnect: Callable[[str, str | None], grpc.aio.Channel],
        *,
        patience_s: float,
    ) -> None:
        """Creates a monitor for the resolver's endpoints.

        Args:
            peers: The process-wide record of unreachable replicas, which this monitor updates.
            reconnect: Opens a connection that no other channel shares.
            patience_s: The time that a replica has to answer a probe.
        """
        self.resolver = resolver
        self._endpoints = resolver.endpoints
        self._peers = peers
        self._reconnect = reconnect
        self._patience_s = patience_s
        self._service = ""  # Such as "storage". It is learnt from the first call's method name.
        self._tasks = TaskOwner(lambda error: logger.error("probe_crashed", exc_info=error))
        # The endpoints that this monitor has reported to `peers` as unreachable.
        self._unreachable: set[Endpoint] = set()
        self._timer: asyncio.TimerHandle | None = None
        # Until this monotonic time, calls wait for the first probes. It is None before any call.
        self._first_probes_until_s: float | None = None

    def calling(self, method: str) -> None:
        """Notes that a call is starting, and makes sure that the background probing runs.

        `method` is a full name such as `/aquifer.storage.v1...`, which tells the service's name.
        """
        if not self._service and method.startswith("/aquifer."):
            self._service = method.split(".")[1]
        self._schedule()

    async def prepare(self, remaining_s: float | None) -> None:
        """Prepares for a call's attempt by refreshing the DNS names, if a lookup is due.

        On a channel with several endpoints, the earliest calls also wait for the first probes, for
        at most half of `remaining_s`.
        """
        await self.resolver.refresh(remaining_s)
        if self._first_probes_until_s is None:  # This is the channel's first call.
            self._first_probes_until_s = -inf  # By default, no call waits for probes.
            if len(self._endpoints) > 1 and not self.resolver.is_closed:
                self._first_probes_until_s = time.monotonic() + self._patience_s
                # An empty context keeps the probes out of this call's trace.
                contextvars.Context().run(self._examine_due)
        wait_s = self._first_probes_until_s - time.monotonic()
        if wait_s <= 0:
            return
        never_probed = (endpoint for endpoint in self._endpoints if endpoint.probed_s == -inf)
        # An endpoint's `examination` is the task that is probing it.
        first_probes = [endpoint.examination for endpoint in never_probed if endpoint.examination]
        if first_probes:
            await asyncio.wait(first_probes, timeout=min(wait_s, (remaining_s or inf) / 2))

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
            for key in (self, *self._unreachable):
                self._peers.forget(key)
            await self.resolver.close(grace_s)

    def _schedule(self) -> None:
        if self._timer is None and not self.resolver.is_closed:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_later(_TICK_S, self._tick, context=contextvars.Context())

    def _tick(self) -> None:
        """Starts the lookups and probes that are due, and acts on the endpoints' health.

        The ticks stop when there is only one endpoint, and it is idle and not avoided. The next
        call or failure restarts them.
        """
        self._timer = None
        watched = self.resolver.in_use()
        needs_probing = len(watched) > 1 or any(
            endpoint.in_flight or endpoint.is_avoided for endpoint in watched
        )
        if needs_probing:
            # This comes first, so that an exception does not end the ticks.
            self._schedule()
            self.resolver.look_up_if_due()
            self._examine_due()
        self._act_on_health()

    def _examine_due(self) -> None:
        now_s, watched = time.monotonic(), self.resolver.in_use()
        for endpoint in watched:
            if endpoint.examination is None and _is_probe_due(endpoint, now_s, len(watched) > 1):
                endpoint.examination = self._tasks.start(self._examine(endpoint))

    async def _examine(self, endpoint: Endpoint) -> None:
        """Probes an endpoint and records its health. Tries a new connection if the probe is unanswered.

        `endpoint.slowness` multiplies the patience. It doubles whenever the endpoint is judged
        silent but then answers. It returns to 1 when `_SLOW_FOR_S` have passed since the last late
        answer, whose time is `endpoint.slow_s`.
        """
        begun_s = time.monotonic()
        if begun_s - endpoint.slow_s > _SLOW_FOR_S:
            endpoint.slowness = 1
        patience_s = self._patience_s * endpoint.slowness
        was_silent = endpoint.health is Health.SILENT
        probe_task = self._probe(endpoint, endpoint.channel)
        try:
            await _wait(min(_TICK_S, patience_s), probe_task)
            if not probe_task.done():
                await self._wait_while_alive(
                    endpoint, probe_task, patience_s, was_silent=was_silent
                )
            if not probe_task.done():
                self._record(endpoint, Probed(Health.SILENT, f"no answer for {patience_s:g} s"))
                await self._try_new_connection(endpoint, probe_task, patience_s)
                # Every health better than REFUSING means that the replica has answered.
                was_only_slow = not was_silent and endpoint.health < Health.REFUSING
                if was_only_slow:
                    # Otherwise the calls to a busy host, or through a proxy that has buffered an
                    # upload, would be cancelled again and again.
                    endpoint.slowness = min(2 * endpoint.slowness, _MAX_SLOWNESS)
            else:
                self._record(endpoint, probe_task.result())
                if not probe_task.result().is_answer and is_name(endpoint.target):
                    # The DNS name may have a new address. A new connection looks it up at once,
                    # whereas gRPC would wait up to two minutes on the old one.
                    await self._try_new_connection(endpoint, probe_task, patience_s)
            has_answered_late = (
                endpoint.health < Health.REFUSING and time.monotonic() - begun_s > self._patience_s
            )
            if has_answered_late:
                endpoint.slow_s = time.monotonic()
        finally:
            probe_task.cancel()
            endpoint.probed_s = time.monotonic()
            endpoint.examination = None

    async def _wait_while_alive(
        self,
        endpoint: Endpoint,
        probe_task: asyncio.Task[Probed],
        patience_s: float,
        *,
        was_silent: bool,
    ) -> None:
        """Waits for a probe until the patience runs out, and beyond that while the endpoint seems alive.

        The endpoint seems alive while it responds to other calls, or while bytes move on its TCP
        connection. The wait is counted in ticks of `_TICK_S`, of which the caller has spent one.

        An endpoint that `was_silent` in its last probe gets no more patience, and its connection's
        bytes are not watched.
        """
        traffic, repeated_probes = Traffic(endpoint.target), []
        patience_left_s = 0.0 if was_silent else patience_s - _TICK_S
        # `traffic` must first find the sockets whose byte counters it is to watch.
        connection_search = None if was_silent else self._tasks.start(traffic.find())
        try:
            for tick in count():
                is_heard = endpoint.heard_s > time.monotonic() - patience_s
                is_alive = traffic.is_moving(patience_s) or is_heard
                has_patience = patience_left_s > 0
                if probe_task.done() or not (is_alive or has_patience):
                    return
                if is_alive and tick % 2:
                    # A server that hears nothing sends a keepalive ping, which would time out
                    # behind the server's own data. A probe at every second tick prevents the ping.
                    repeated_probes.append(self._probe(endpoint, endpoint.channel))
                step_s = min(patience_left_s, _TICK_S) if has_patience else _TICK_S
                await _wait(step_s, probe_task)
                patience_left_s -= _TICK_S
        finally:
            if connection_search is not None:
                connection_search.cancel()
            # If the probe has ended, the repeats are left to end by themselves, because gRPC's
            # servers answer some cancellations with a ping.
            if not probe_task.done():
                for repeat in repeated_probes:
                    repeat.cancel()

    async def _try_new_connection(
        self, endpoint: Endpoint, old_probe: asyncio.Task[Probed], patience_s: float
    ) -> None:
        """Probes the endpoint on a new connection, and replaces the old connection if it is dead.

        `old_probe` is the unanswered probe on the old connection. That connection counts as dead if
        only the new probe gets an answer, as happens when a firewall has forgotten the connection.

        Replacing a connection cancels its calls in flight. If `old_probe` has failed rather than
        hung, the connection is replaced only while it has no calls in flight.
        """
        spare = self._reconnect(endpoint.target, endpoint.authority)
        new_probe = self._probe(endpoint, spare)
        try:
            pending_probes = [task for task in (old_probe, new_probe) if not task.done()]
            await _wait(2 * patience_s, *pending_probes)
            # A server that was only blocked answers both probes, in either order.
            await _wait(patience_s / 2, old_probe)
            if _is_answered(old_probe):
                self._record(endpoint, old_probe.result())
            elif _is_answered(new_probe) and not (old_probe.done() and endpoint.in_flight):
                logger.info("connection_replaced", address=endpoint.target)
                # After the swap, `finally` closes the old connection.
                endpoint.channel, spare = spare, endpoint.channel
                endpoint.abandon_calls()
                self._record(endpoint, new_probe.result())
        finally:
            new_probe.cancel()
            await spare.close()

    def _probe(self, endpoint: Endpoint, channel: grpc.aio.Channel) -> asyncio.Task[Probed]:
        is_new = self._endpoints.may_be_starting
        return self._tasks.start(
            probe(channel, endpoint.target, _PROBE_DEADLINE_S, may_be_starting=is_new)
        )

    def _record(self, endpoint: Endpoint, probed: Probed) -> None:
        """Applies a probe's result to the endpoint's health and to the list of unreachable peers."""
        if probed.zone is not None:
            endpoint.zone = probed.zone
        if probed.cause == SLOW_WRITES:
            # The replica's only trouble is an overdue write to the store. `_shares_stall` compares
            # this time among the replicas.
            endpoint.stalled_s = time.monotonic()
        if probed.health is Health.WORKING:
            self._endpoints.mark_up(endpoint)
        else:
            self._endpoints.mark_down(endpoint, probed.health, probed.cause)
        if probed.is_answer:
            self._unreachable.discard(endpoint)
            self._peers.forget(endpoint)
        elif self._service:
            self._unreachable.add(endpoint)
            self._peers.lost(endpoint, self._service, endpoint.target, probed.cause)
        self._act_on_health()

    def _act_on_health(self) -> None:
        """Cancels calls that would hang, and updates the process's record of unusable services.

        Calls to silent and troubled replicas are cancelled only if another replica can serve them.
        The service is reported as unusable while all of its replicas are unreachable or troubled.
        """
        has_usable_replica = self._endpoints.best_health <= Health.DOUBTFUL
        if has_usable_replica:
            for endpoint in self.resolver.in_use():
                # `holds_calls` means silent or troubled. If the object store is slow for other
                # replicas too (`_shares_stall`), the calls would be no faster there.
                if endpoint.holds_calls and not self._shares_stall(endpoint):
                    endpoint.abandon_calls()
        # An address that has left its DNS name is not reported as unreachable any more.
        for retired in self._unreachable.difference(self._endpoints):
            self._unreachable.remove(retired)
            self._peers.forget(retired)
        is_service_unusable = all(
            each in self._unreachable or each.health is Health.TROUBLED for each in self._endpoints
        )
        if is_service_unusable:
            self._peers.lost_all(self, self._service)
        else:
            self._peers.forget(self)

    def _shares_stall(self, endpoint: Endpoint) -> bool:
        """Whether the endpoint's only trouble is overdue writes, and another replica recently had them too.

        In that case the object store is slow, and an idle replica only seems better.
        """
        since_s = time.monotonic() - _SLOW_FOR_S
        stalled = (other for other in self._endpoints if other.stalled_s > since_s)
        return endpoint.cause == SLOW_WRITES and any(other is not endpoint for other in stalled)


def _is_probe_due(endpoint: Endpoint, now_s: float, has_others: bool) -> bool:
    """Whether it is time to probe the endpoint again.

    `has_others` says that the channel has other endpoints. A sole endpoint that has not failed is
    probed only while a call to it has been open for long.
    """
    since_probe_s = now_s - endpoint.probed_s
    oldest_call_age_s = now_s - endpoint.awaited_since_s  # Minus infinity without a call in flight.
    if endpoint.is_avoided:  # It has failed, and is not yet known to work again.
        return since_probe_s >= _URGENT_INTERVAL_S
    if has_others:
        keeps_call_waiting = oldest_call_age_s >= _TICK_S
        interval_s = _URGENT_INTERVAL_S if keeps_call_waiting else _CALM_INTERVAL_S
        return since_probe_s >= interval_s
    return min(since_probe_s, oldest_call_age_s) >= _SOLE_INTERVAL_S


def _is_answered(task: asyncio.Task[Probed]) -> bool:
    return task.done() and task.result().is_answer


async def _wait(limit_s: float, *tasks: asyncio.Task[Probed]) -> None:
    """Waits until any of the tasks is done, for at most `limit_s`.

    The wait is counted in short steps instead of elapsed time, so that a pause of this process is
    not blamed on its peer.
    """
    steps = ceil(2 * limit_s / _TICK_S)
    for _ in range(steps):
        if any(task.done() for task in tasks):
            return
        await asyncio.wait(tasks, timeout=limit_s / steps, return_when=asyncio.FIRST_COMPLETED)
