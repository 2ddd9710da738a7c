"""gRPC server lifecycle: start, readiness, draining and shutdown."""

import asyncio
import re
import signal
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import AsyncExitStack
from typing import Final, Self, cast

import grpc
import grpc.aio
import structlog
from aquifer_core.errors import AquiferError, InvalidConfigurationError
from aquifer_core.health.roster import NOT_SERVING, RUNNING, STOPPED
from grpc_health.v1 import health, health_pb2_grpc
from grpc_reflection.v1alpha import reflection, reflection_pb2_grpc

from aquifer_rpc.auth.audit import reporting_suppressed
from aquifer_rpc.auth.authorizer import Authorizer
from aquifer_rpc.flow_control import window_options
from aquifer_rpc.keepalive import keepalive_options
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.server.connection_limits import connection_options
from aquifer_rpc.server.guard import CallGuard
from aquifer_rpc.server.health import Readiness
from aquifer_rpc.server.methods import Decoder, ServedMethods
from aquifer_rpc.server.probing import Probe, Stall
from aquifer_rpc.server.protection import check_protection
from aquifer_rpc.server.readiness_port import reporting_readiness
from aquifer_rpc.settings import GrpcServerSettings
from aquifer_rpc.tls.credentials import server_credentials
from aquifer_rpc.tls.files import TlsFiles, server_files

logger = structlog.get_logger(__name__)

_BUILT_IN_ENDLESS: Final = frozenset(
    {
        "/grpc.health.v1.Health/Watch",
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
    }
)
_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


class GrpcServer:
    """A server with authorization, health, reflection, deadlines, error codec, telemetry and draining.

    Use::

        server = GrpcServer(settings.grpc, name="storage", probes={"object store": store.ping})
        server.add(add_RemoteStorageServiceServicer_to_server, RemoteStorageServicer(manager))
        async with server:
            await server.run_until_signal()
    """

    def __init__(
        self,
        settings: GrpcServerSettings,
        *,
        name: str,
        zone: str = "",
        probes: Mapping[str, Probe] | None = None,
        stalls: Mapping[str, Stall] | None = None,
        endless_methods: Collection[str] = (),
        decoders: Mapping[str, Decoder] | None = None,
        guard: CallGuard | None = None,
        before_draining: Callable[[], Awaitable[None]] | None = None,
        is_process_ready: Callable[[], bool] = lambda: True,
        max_waiting_calls: int | None = None,
    ) -> None:
        """Configures the server without binding its port.

        Args:
            name: The process's name for the log.
            zone: The availability zone, which health checks tell callers.
            probes: By dependency name, a function that raises if the dependency is not usable.
                Without probes, the server is ready at once.
            stalls: By name, functions that report a problem which no probe would notice. Health
                checks show the problem, but the server stays ready.
            endless_methods: The full names of watch streams, such as
                "/aquifer.metadata.v1.RemoteLogMetadataService/WatchPartition". Only these run
                without a deadline.
            decoders: Custom request decoders, by full method name.
            guard: Surrounds every authorized RPC, except those of health and reflection.
            before_draining: Runs first when the server stops, while RPCs are still served.
            is_process_ready: Returns whether the rest of the process is ready. It decides only the
                overall health status, not that of the services. Every health check calls it.
            max_waiting_calls: The largest burst of calls that may wait to be accepted. By default,
                gRPC cancels calls of any method once a thousand are waiting.

        Raises:
            InvalidConfigurationError: A security setting cannot take effect, or a port would be
                exposed.
        """
        check_protection(settings)
        self.port = 0
        self._settings = settings
        self._name = name
        self._max_waiting_calls = max_waiting_calls
        self._before_draining = before_draining
        self._authorizer = _authorizer(settings)
        self._methods = ServedMethods(
            settings,
            endless_methods=_BUILT_IN_ENDLESS | frozenset(endless_methods),
            decoders=decoders or {},
            authorizer=self._authorizer,
            guard=guard,
        )
        self._readiness = Readiness(
            probes or {},
            probe_deadline_s=settings.probe_deadline_s,
            zone=zone,
            stalls=stalls,
            is_process_ready=is_process_ready,
        )
        self._tls_files: TlsFiles | None = None
        self._server: grpc.aio.Server | None = None
        self._stack = AsyncExitStack()
        self._fatal: AquiferError | None = None  # Set by `fail`, and raised by `run_until_signal`.
        self._ended = asyncio.Event()  # Set by `fail` or by a signal.

    def add[ServicerT](
        self, add_to_server: Callable[[ServicerT, grpc.aio.Server], None], servicer: ServicerT
    ) -> None:
        """Registers a servicer with the generated `add_XServicer_to_server`. Call before the server starts."""
        add_to_server(servicer, cast(grpc.aio.Server, self._methods))

    @property
    def ready(self) -> bool:
        """Whether every probe succeeded last time and the server is not draining."""
        return self._readiness.ready

    def has_failed(self, probe: str) -> bool:
        """Whether the probe of that name failed last time."""
        return self._readiness.has_failed(probe)

    @property
    def address(self) -> str:
        """The listen address, with the port that was bound."""
        return re.sub(r":0$", f":{self.port}", self._settings.listen)

    def state(self) -> str:
        """The state of a started server for the roster. It counts as stopped as soon as it drains."""
        return STOPPED if self._server is None else RUNNING if self.ready else NOT_SERVING

    def stream_refusal(self, method: str) -> str:
        """Why streams of a method, given by its full name, were refused in the last seconds; empty if none were."""
        return self._methods.refusal(method)

    async def __aenter__(self) -> Self:
        """Binds the port, probes the dependencies once, and starts serving and the background loops."""
        names = tuple(self._methods.service_names)
        self._add_built_in_services(names)
        server = grpc.aio.server(
            handlers=(self._methods,),
            options=[*_options(self._settings), *_waiting_calls(self._max_waiting_calls)],
            maximum_concurrent_rpcs=self._settings.max_concurrent_rpcs,
        )
        self.port = self._bind(server)
        await self._readiness.begin(names)
        await self._readiness.probe()
        # The HTTP readiness port opens first, because a failure after the start would leave the
        # gRPC server running.
        await self._stack.enter_async_context(reporting_readiness(self._readiness.is_serving))
        await server.start()
        self._server = server
        await self._stack.enter_async_context(
            SupervisedLoop(
                f"{self._name} readiness",
                self._readiness.probe,
                interval_s=self._settings.probe_interval_s,
            )
        )
        await self._watch_tls_files()
        await self._reload_identities_periodically()
        logger.info("server_started", server=self._name, port=self.port)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    async def stop(self, grace_s: float | None = None) -> None:
        """Drains and stops the server. A repeated call does nothing.

        The health status turns NOT_SERVING, watches end, and new RPCs are refused. Running RPCs may
        finish within the grace period, and are then cancelled. If `grace_s` is None, the server
        first keeps serving for the configured `drain_delay_s`, and then uses the configured grace
        period.
        """
        server, self._server = self._server, None
        if server is None:
            return
        logger.info("server_draining", server=self._name)
        if self._before_draining is not None:
            await self._before_draining()
        await self._stack.aclose()  # Ends the background loops and the HTTP readiness port.
        await self._readiness.drain()
        self._methods.end_watches()
        if grace_s is None:
            await asyncio.sleep(self._settings.drain_delay_s)
            grace_s = self._settings.drain_grace_s
        await server.stop(grace_s)
        await self._readiness.close()
        logger.info("server_stopped", server=self._name)

    def fail(self, error: AquiferError) -> None:
        """Makes `run_until_signal` stop the server and raise an error."""
        self._fatal = error
        self._ended.set()

    async def run_until_signal(self) -> None:
        """Serves until SIGTERM, SIGINT or `fail`, then drains and stops.

        Starts the server when it is not started yet.
        """
        if self._server is None:
            async with self:
                await _until_signal(self._ended)
        else:
            await _until_signal(self._ended)
        await self.stop()
        if self._fatal is not None:
            raise self._fatal

    def _add_built_in_services(self, names: tuple[str, ...]) -> None:
        """Adds the health service, and reflection for the named services."""
        registry = cast(grpc.aio.Server, self._methods)
        health_pb2_grpc.add_HealthServicer_to_server(self._readiness.servicer, registry)
        if self._settings.reflection:
            reflected_names = (*names, health.SERVICE_NAME, reflection.SERVICE_NAME)
            reflection_pb2_grpc.add_ServerReflectionServicer_to_server(  # type: ignore[no-untyped-call]
                reflection.aio.ReflectionServicer(reflected_names), registry
            )

    def _bind(self, server: grpc.aio.Server) -> int:
        """Binds the main address and the plaintext one, if any, and returns the main address's port."""
        settings = self._settings
        credentials = None
        if settings.tls is not None:
            self._tls_files = server_files(settings.tls)
            credentials = server_credentials(self._tls_files)
        if settings.plaintext_listen:
            _add_port(server, settings.plaintext_listen, None, "grpc.plaintext_listen")
        return _add_port(server, settings.listen, credentials, "grpc.listen")

    async def _reload_identities_periodically(self) -> None:
        """Starts the two loops of a server that authorizes its callers; otherwise does nothing.

        One loop logs how many audit events were dropped in a flood. The other reloads the callers'
        identities.
        """
        if self._authorizer is not None:
            await self._stack.enter_async_context(reporting_suppressed(self._name))
            interval_s = self._authorizer.settings.reload_interval_s
            loop = SupervisedLoop(
                f"{self._name} identities",
                self._authorizer.reload,
                interval_s=interval_s,
                backoff_min_s=interval_s,
                backoff_max_s=interval_s,
            )
            await self._stack.enter_async_context(loop)

    async def _watch_tls_files(self) -> None:
        """Starts a loop that checks the TLS files for changes, if the server uses TLS."""
        tls, files = self._settings.tls, self._tls_files
        if tls is None or files is None:
            return

        async def look() -> None:
            files.look()

        await self._stack.enter_async_context(
            SupervisedLoop(f"{self._name} TLS files", look, interval_s=tls.reload_interval_s)
        )


def _authorizer(settings: GrpcServerSettings) -> Authorizer | None:
    if settings.auth is None or settings.tls is None:
        return None
    return Authorizer(settings.auth, verifies_certificates=settings.tls.client_ca_file is not None)


def _add_port(
    server: grpc.aio.Server, listen: str, credentials: grpc.ServerCredentials | None, key: str
) -> int:
    """Binds an address and returns its port. `key` names the setting in the error if that fails."""
    try:
        if credentials is None:
            return server.add_insecure_port(listen)
        return server.add_secure_port(listen, credentials)
    except RuntimeError as error:
        raise InvalidConfigurationError(
            f"cannot listen on {listen}: choose a free address of this host", metadata={"key": key}
        ) from error


async def _until_signal(ended: asyncio.Event) -> None:
    """Waits until `ended` is set, by SIGTERM, by SIGINT or by other code.

    The signal handlers are removed afterwards, so that a second signal has its usual effect.
    """
    loop = asyncio.get_running_loop()

    def note(number: signal.Signals) -> None:
        logger.info("signal_received", signal=number.name)
        ended.set()

    for number in _SIGNALS:
        loop.add_signal_handler(number, note, number)
    try:
        await ended.wait()
    finally:
        for number in _SIGNALS:
            loop.remove_signal_handler(number)


def _options(settings: GrpcServerSettings) -> list[tuple[str, int]]:
    return [
        ("grpc.max_receive_message_length", settings.max_message_bytes),
        ("grpc.max_send_message_length", settings.max_message_bytes),
        *window_options(settings.stream_window_bytes),
        *keepalive_options(settings.keepalive_time_s, settings.keepalive_timeout_s),
        *_connection_age(settings),
        *connection_options(settings),
        ("grpc.http2.min_ping_interval_without_data_ms", int(settings.min_ping_interval_s * 1000)),
        ("grpc.so_reuseport", int(settings.reuse_port)),
    ]


def _waiting_calls(count: int | None) -> list[tuple[str, int]]:
    names = ("grpc.server.max_pending_requests", "grpc.server.max_pending_requests_hard_limit")
    return [] if count is None else [(name, count) for name in names]


def _connection_age(settings: GrpcServerSettings) -> list[tuple[str, int]]:
    if settings.max_connection_s is None:
        return []
    return [("grpc.max_connection_age_ms", int(settings.max_connection_s * 1000))]
