"""The gRPC client channel, which spreads calls over the replicas (instances) of one service."""

import asyncio
import ipaddress
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import grpc
import grpc.aio
from aquifer_core.errors import InvalidConfigurationError, UnavailableError
from aquifer_core.upgrade import previous_release
from aquifer_core.upgrade.level import LEVEL_USER_AGENT

from aquifer_rpc.auth.tokens import TokenFile, shared_token_file
from aquifer_rpc.client.call_record import CallRecord
from aquifer_rpc.client.calls import Method
from aquifer_rpc.client.endpoints import Health
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.client.membership import Membership
from aquifer_rpc.client.monitor import Monitor
from aquifer_rpc.client.peers import Peers
from aquifer_rpc.client.probe import probe
from aquifer_rpc.client.resolver import Resolver, authority_of, replicas_of
from aquifer_rpc.client.retry import RetryPolicy
from aquifer_rpc.client.witness import DatabaseWitness
from aquifer_rpc.flow_control import window_options
from aquifer_rpc.keepalive import keepalive_options
from aquifer_rpc.settings import GrpcClientSettings
from aquifer_rpc.tls.credentials import client_credentials
from aquifer_rpc.tls.files import client_files
from aquifer_rpc.tls.renewed_channel import ReloadingChannel

__all__ = ["Channel", "check_credentials", "connect", "replicas_of"]

_CONNECTED_S: Final = 3.0


def connect(
    target: str | Sequence[str],
    *,
    settings: GrpcClientSettings | None = None,
    witness: DatabaseWitness | None = None,
    identity: ClusterIdentity | None = None,
    is_source: bool = False,
    authority: str | None = None,
) -> Channel:
    """Returns a channel to one address, or to several replicas of one service.

    The channel connects on its first call. Close it, or use it as an async context manager.

    Args:
        target: `host:port`, several of them separated by commas, or a list.
        settings: None means the default settings.
        witness: Only for a channel to the metadata service. The witness sends the newest database
            position that this process has seen, so that the service notices if its database has
            lost commits.
        identity: The cluster identity that every call presents. None means
            `ClusterIdentity.current()`.
        is_source: Whether the target is the process's own metadata service, from which the process
            learns the cluster identity. Passing a witness implies this.
        authority: If `target` is an address that `replicas_of` returned, the name that was
            resolved. The server's certificate has that name.

    Raises:
        InvalidConfigurationError: A TLS file cannot be read, or the files do not match.
    """
    texts = target.split(",") if isinstance(target, str) else target
    targets = list(dict.fromkeys(_bracketed(text.strip()) for text in texts if text.strip()))
    return Channel(
        targets,
        settings or GrpcClientSettings(),
        witness,
        identity=identity,
        is_source=is_source,
        authority=authority_of(authority) if authority and authority != target else None,
    )


def _bracketed(target: str) -> str:
    """Returns the target with brackets around its host if the host is a bare IPv6 address.

    In a pod with an IPv6 address, `$(POD_IP):7800` expands to a target without the brackets.
    """
    host, _, port = target.rpartition(":")
    try:
        ipaddress.IPv6Address(host)
    except ValueError:
        return target
    return f"[{host}]:{port}"


def check_credentials(settings: GrpcClientSettings) -> None:
    """Raises the `InvalidConfigurationError` that a later `connect` would raise."""
    _token_file(settings)
    if settings.tls is not None:
        client_files(settings.tls)


class Channel(grpc.aio.Channel):
    """A channel whose calls have deadlines, retries, traces and the errors of `aquifer_core`.

    The channel has one *endpoint* (an address with its connection) for each replica of the service.
    Its `Resolver` finds the endpoints in DNS, and its `Monitor` probes their health.

    Use it with a client of `aquifer_client`, or with a generated stub::

        async with connect("127.0.0.1:7100") as channel:
            storage = StorageServiceClient(channel)
            answer = await storage.describe_segment.within(5)(metadata=metadata)
    """

    def __init__(
        self,
        targets: Sequence[str],
        settings: GrpcClientSettings,
        witness: DatabaseWitness | None = None,
        *,
        identity: ClusterIdentity | None = None,
        is_source: bool = False,
        authority: str | None = None,
    ) -> None:
        """Creates the channel without connecting. `connect` describes the arguments."""
        identity = identity or ClusterIdentity.current()
        # `peers` has the process's zone, and collects the replicas that it cannot reach.
        peers = identity.peers if identity else Peers()
        self._settings = settings
        # The membership adds the headers that identify the caller's cluster and database.
        self._membership = Membership(
            witness=witness, identity=identity, is_source=is_source or witness is not None
        )
        self._token = _token_file(settings)
        self._resolver = Resolver(
            targets, settings, partial(_raw_channel, settings), peers.zone, authority
        )
        # gRPC normally shares connections between channels. With these settings it opens a new one,
        # which the monitor needs to replace a dead connection.
        self._private_connection_settings = settings.model_copy(update={"private_connection": True})
        self._monitor = Monitor(
            self._resolver,
            peers,
            partial(_raw_channel, self._private_connection_settings),
            patience_s=settings.connect_timeout_s,
        )
        self._endpoints = self._resolver.endpoints
        self._policy = RetryPolicy.of(settings)

    async def __aenter__(self) -> Channel:
        return self

    async def __aexit__(self, exc_type: Any, exc_val: Any, exc_tb: Any) -> None:
        await self.close()

    async def close(self, grace: float | None = None) -> None:
        """Closes every connection; calls in progress fail with `UnavailableError` after the grace."""
        await self._monitor.close(grace)

    def address_for(self, affinity: bytes) -> str:
        """Returns the address that a call with this affinity key would currently try first."""
        return self._endpoints.order(affinity)[0].target

    def get_state(self, try_to_connect: bool = False) -> grpc.ChannelConnectivity:
        """Returns the connectivity state of the first address."""
        return next(iter(self._endpoints)).channel.get_state(try_to_connect)

    async def wait_for_state_change(self, last_observed_state: grpc.ChannelConnectivity) -> None:
        """Waits until the connectivity state of the first address changes."""
        await next(iter(self._endpoints)).channel.wait_for_state_change(last_observed_state)

    async def channel_ready(self) -> None:
        """Waits until any address is connected. The caller must set a timeout."""
        ready: set[asyncio.Task[None]] = set()
        # Each wait ends after one DNS refresh interval, because the addresses may have changed.
        while not ready:
            await self._resolver.refresh()
            waits = [
                asyncio.create_task(endpoint.channel.channel_ready())
                for endpoint in self._endpoints
            ]
            try:
                ready, _ = await asyncio.wait(
                    waits, timeout=self._settings.dns_refresh_s, return_when=asyncio.FIRST_COMPLETED
                )
            finally:
                for wait in waits:
                    wait.cancel()
                await asyncio.gather(*waits, return_exceptions=True)

    async def until_connected(self) -> None:
        """Waits up to 3 s for a connection. Use it before a call that cannot be retried.

        A call made during gRPC's reconnect backoff fails even if the server has recovered.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(_CONNECTED_S):
                await self.channel_ready()

    async def zones(self) -> list[str]:
        """Probes every replica, and returns one zone for each working replica ("" if it has none)."""
        await self._resolver.refresh()
        check = partial(probe, deadline_s=self._settings.connect_timeout_s, may_be_starting=True)
        results = await asyncio.gather(
            *(check(endpoint.channel, endpoint.target) for endpoint in self._endpoints)
        )
        return [probed.zone or "" for probed in results if probed.health is Health.WORKING]

    def call_blocking(self, method: str, request: bytes, deadline_s: float) -> bytes:
        """Makes a blocking unary call, and returns the serialized response.

        Call it from another thread. It uses a connection of its own, so it works while the event
        loop is blocked. Each replica gets one attempt of `deadline_s`, the healthiest replica
        first. The response's database position is not recorded.

        Raises:
            UnavailableError: Every attempt has failed.
        """
        settings, failure = self._settings, "no address"
        headers = list(self._membership.headers())
        if self._token:
            headers.append(self._token.header())
        with CallRecord(method) as record:
            for endpoint in self._endpoints.order(method.encode()):
                target = endpoint.target
                options = _options(self._private_connection_settings, endpoint.authority)
                record.attempting(target)
                if settings.tls is None:
                    channel = grpc.insecure_channel(target, options)
                else:
                    credentials = client_credentials(client_files(settings.tls).current())
                    channel = grpc.secure_channel(target, credentials, options)
                with channel:
                    try:
                        call: Any = channel.unary_unary(method)
                        return bytes(
                            call(request, timeout=deadline_s, metadata=(*record.metadata, *headers))
                        )
                    except grpc.RpcError as error:
                        failure = f"{target}: {error.details()}"
            raise UnavailableError(f"{method} has failed: {failure}")

    def unary_unary(self, method: str, *args: Any, **kwargs: Any) -> Any:
        return self._method("unary_unary", method, args, kwargs)

    def unary_stream(self, method: str, *args: Any, **kwargs: Any) -> Any:
        return self._method("unary_stream", method, args, kwargs)

    def stream_unary(self, method: str, *args: Any, **kwargs: Any) -> Any:
        return self._method("stream_unary", method, args, kwargs)

    def stream_stream(self, method: str, *args: Any, **kwargs: Any) -> Any:
        """A bidirectional stream, which can be used only with `call_on_stream`."""
        return self._method("stream_stream", method, args, kwargs)

    def _method(
        self, shape: str, method: str, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Method:
        """Returns the stub method for an RPC. `shape` names gRPC's factory, such as `unary_stream`."""
        request_kind, _, response_kind = shape.partition("_")
        return Method(
            name=method,
            bind=lambda channel: getattr(channel, shape)(method, *args, **kwargs),
            monitor=self._monitor,
            policy=self._policy,
            token=self._token,
            default_deadline_s=self._settings.deadline_s,
            request_streaming=request_kind == "stream",
            response_streaming=response_kind == "stream",
            membership=self._membership,
        )


def _token_file(settings: GrpcClientSettings) -> TokenFile | None:
    """Returns the reader of the configured token file, or None. Refuses a token without TLS."""
    if settings.token_file is None:
        return None
    if settings.tls is None:
        raise InvalidConfigurationError(
            f"the token in {settings.token_file} is never sent in plaintext; also set a TLS CA file"
        )
    return shared_token_file(settings.token_file, settings.tls.reload_interval_s)


def _raw_channel(
    settings: GrpcClientSettings, target: str, authority: str | None
) -> grpc.aio.Channel:
    """Opens a grpc.aio channel to one target. With TLS, the channel picks up renewed certificates."""
    options = _options(settings, authority)
    if settings.tls is None:
        return grpc.aio.insecure_channel(target, options=options)
    return ReloadingChannel(
        lambda credentials: grpc.aio.secure_channel(target, credentials, options=options),
        client_files(settings.tls),
    )


def _options(settings: GrpcClientSettings, authority: str | None) -> list[tuple[str, Any]]:
    """Returns gRPC's channel arguments for one connection.

    `authority` is the `host:port` from which the connection's address was resolved, if any.
    """
    options: list[tuple[str, Any]] = [
        ("grpc.max_receive_message_length", settings.max_message_bytes),
        ("grpc.max_send_message_length", settings.max_message_bytes),
        *window_options(settings.stream_window_bytes),
        *keepalive_options(settings.keepalive_time_s, settings.keepalive_timeout_s),
        ("grpc.http2.max_pings_without_data", 0),
        # gRPC's name for the time a connection attempt may take.
        ("grpc.min_reconnect_backoff_ms", int(settings.connect_timeout_s * 1000)),
        ("grpc.initial_reconnect_backoff_ms", int(settings.reconnect_backoff_min_s * 1000)),
        ("grpc.max_reconnect_backoff_ms", int(settings.reconnect_backoff_max_s * 1000)),
        # gRPC's retries would multiply with this package's own, which honour RetryInfo.
        ("grpc.enable_retries", 0),
        ("grpc.primary_user_agent", f"{LEVEL_USER_AGENT} {previous_release.USER_AGENT}"),
        ("grpc.use_local_subchannel_pool", int(settings.private_connection)),
    ]
    if settings.tls is not None and settings.tls.server_name is not None:
        options.append(("grpc.ssl_target_name_override", settings.tls.server_name))
    if authority is not None:
        # `no_proxy` and certificates list the DNS name, not its addresses. A connection to an
        # address therefore skips the proxy and presents the name.
        options.append(("grpc.enable_http_proxy", 0))
        if settings.tls is None:
            options.append(("grpc.default_authority", authority))
        elif settings.tls.server_name is None:
            options.append(("grpc.ssl_target_name_override", authority))
    return options
