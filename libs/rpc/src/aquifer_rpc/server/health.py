"""Probes a server's dependencies continuously, and reports its readiness through the health service.

A *probe* calls one dependency to see whether it works. A *stall* is a function that says whether a
dependency is leaving the server's own requests unanswered. The latest state of each is a health
entry named `dependency:NAME`, and a `Trouble` says what is wrong with it.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Final

import structlog
from grpc_health.v1 import health, health_pb2
from opentelemetry import metrics

from aquifer_rpc.dependency_health import (
    ENTRY_PREFIX,
    STATUSES,
    TROUBLE_TRAILER,
    ZONE_TRAILER,
    Trouble,
)
from aquifer_rpc.request_context import REQUEST_ID, REQUEST_ID_KEY
from aquifer_rpc.server.probing import Probe, Prober, Stall, Verdict
from aquifer_rpc.telemetry import semconv

logger = structlog.get_logger(__name__)

_SERVING: Final = health_pb2.HealthCheckResponse.SERVING
_NOT_SERVING: Final = health_pb2.HealthCheckResponse.NOT_SERVING
_UP: Final = metrics.get_meter("aquifer_rpc").create_gauge(**semconv.PROBE_UP.arguments)


class _Servicer(health.aio.HealthServicer):
    """The gRPC health service, extended by the entries of dependencies and by trailers."""

    def __init__(
        self,
        before_check: Callable[[], Awaitable[None]],
        troubles: Mapping[str, Trouble | None],
        stalls: Mapping[str, Stall],
        zone: str,
    ) -> None:
        """Creates the service.

        Args:
            before_check: Refreshes the overall status. It is awaited before a check of the server
                or of a gRPC service.
            troubles: Health entry -> what is wrong with the dependency, or None. The caller keeps
                this mapping up to date.
            stalls: Dependency name -> its stall function.
            zone: The server's availability zone, which is sent in a trailer.
        """
        super().__init__()
        self._zone = zone
        self._troubles = troubles
        self._stalls = {ENTRY_PREFIX + name: stall for name, stall in stalls.items()}
        self._before_check = before_check

    async def Check(  # noqa: N802
        self, request: health_pb2.HealthCheckRequest, context: Any
    ) -> health_pb2.HealthCheckResponse:
        """Returns the status of a dependency's entry, of a gRPC service, or of the whole server."""
        # Dependencies are kept apart from the base class's entries, because those all turn
        # NOT_SERVING when the server drains.
        if stall := self._stalls.get(request.service):
            return health_pb2.HealthCheckResponse(status=STATUSES[_verdict(stall).trouble])
        if request.service in self._troubles:
            return health_pb2.HealthCheckResponse(status=STATUSES[self._troubles[request.service]])
        await self._before_check()
        context.set_trailing_metadata(self._trailers())
        return await super().Check(request, context)

    def _trailers(self) -> tuple[tuple[str, str | bytes], ...]:
        """Returns the trailers for the request id, the zone and the unusable dependencies, where not empty."""
        unusable = ", ".join(
            entry.removeprefix(ENTRY_PREFIX) for entry, trouble in self._troubles.items() if trouble
        )
        trailers = (
            (REQUEST_ID_KEY, REQUEST_ID.get()),
            (ZONE_TRAILER, self._zone.encode()),
            (TROUBLE_TRAILER, unusable),
        )
        return tuple((key, value) for key, value in trailers if value)


class Readiness:
    """Maintains the server's health status, which is SERVING while every probe succeeds.

    The status is NOT_SERVING at first, after a failed probe, and permanently once the server
    drains. All gRPC services have the same status, because a server that lacks one dependency is
    not ready for any of its RPCs. The overall status (the empty name) also needs
    `is_process_ready`. Stalls are reported like probes, but leave the status as it is, since other
    RPCs still work.
    """

    def __init__(
        self,
        probes: Mapping[str, Probe],
        *,
        probe_deadline_s: float,
        zone: str = "",
        stalls: Mapping[str, Stall] | None = None,
        is_process_ready: Callable[[], bool] = lambda: True,
    ) -> None:
        # Health entry (`dependency:NAME`) -> its latest trouble, or None. `servicer` reads it too.
        self._troubles: dict[str, Trouble | None] = {}
        self._stalls = stalls or {}
        self.servicer = _Servicer(self._announce_overall, self._troubles, self._stalls, zone)
        self.ready = False
        self._is_process_ready = is_process_ready
        self._probers = {name: Prober(probe, probe_deadline_s) for name, probe in probes.items()}
        self._names: tuple[str, ...] = ()  # The full names of the gRPC services, set by `begin`.

    def is_serving(self) -> bool:
        """Returns the overall status."""
        return self.ready and self._is_process_ready()

    def has_failed(self, probe: str) -> bool:
        """Returns whether a probe failed last time."""
        return self._troubles.get(ENTRY_PREFIX + probe) is not None

    async def begin(self, service_names: Iterable[str]) -> None:
        """Announces the services as NOT_SERVING."""
        self._names = tuple(service_names)
        await self._announce(False)

    async def probe(self) -> None:
        """Probe all dependencies concurrently and publish the result. Never raises."""
        results = await asyncio.gather(*(self._ask(name) for name in self._probers))
        for name, stall in self._stalls.items():
            self._publish(name, _verdict(stall))
        await self._announce(all(results))

    async def close(self) -> None:
        """Ends the probes that still run."""
        for prober in self._probers.values():
            await prober.close()

    async def drain(self) -> None:
        """Reports NOT_SERVING from now on."""
        self.ready = False
        await self.servicer.enter_graceful_shutdown()

    async def _announce(self, ready: bool) -> None:
        if ready is not self.ready:
            logger.info("readiness_changed", ready=ready)
        self.ready = ready
        for name in self._names:
            await self.servicer.set(name, _SERVING if ready else _NOT_SERVING)
        await self._announce_overall()

    async def _announce_overall(self) -> None:
        await self.servicer.set("", _SERVING if self.is_serving() else _NOT_SERVING)

    async def _ask(self, name: str) -> bool:
        verdict = await self._probers[name].check()
        self._publish(name, verdict)
        return verdict.trouble is None

    def _publish(self, name: str, verdict: Verdict) -> None:
        """Records a dependency's state in its gauge and health entry, and logs it if it has changed."""
        trouble, error = verdict
        _UP.set(int(trouble is None), {semconv.PROBE.key: name})
        entry = ENTRY_PREFIX + name
        if entry not in self._troubles or self._troubles[entry] is not trouble:
            self._troubles[entry] = trouble
            if trouble is None:
                logger.info("probe_succeeded", probe=name)
            else:
                logger.warning("probe_failed", probe=name, error=error)


def _verdict(stall: Stall) -> Verdict:
    return Verdict(Trouble.SILENT, text) if (text := stall()) else Verdict()
