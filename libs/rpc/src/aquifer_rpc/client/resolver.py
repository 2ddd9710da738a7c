"""Keeps a channel's endpoints in step with the addresses of its DNS names."""

import asyncio
import contextvars
import ipaddress
import re
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final
from urllib.parse import urlsplit

import grpc.aio
import structlog

from aquifer_rpc.client.endpoints import Endpoint, Endpoints
from aquifer_rpc.settings import GrpcClientSettings

logger = structlog.get_logger(__name__)

_NAME: Final = re.compile(r"(?:dns:(?://(?P<server>[^/]*)/)?)?(?P<host>[\w.-]+):(?P<port>\d+)")
_LOOKUP_TIMEOUT_S: Final = 10.0
_RETRY_S: Final = 1.0


@dataclass(slots=True, kw_only=True)
class _Name:
    """A target whose host is a DNS name, and the result of its last lookup.

    Attributes:
        server: The name server that the target specifies, if any.
        is_failing: Whether the last lookup failed.
    """

    target: str
    host: str
    port: str
    server: str | None
    addresses: tuple[str, ...] = ()
    is_failing: bool = False


class Resolver:
    """Makes each address of a DNS name an endpoint, so that calls are spread and affinity holds per replica.

    A name that has never had several addresses is left to gRPC, which may reach it through a proxy.
    Calls and the `Monitor` trigger the lookups. A failed lookup keeps the last addresses. An
    endpoint whose address has left its name is *retired*: it gets no new calls, and is closed once
    it is idle.
    """

    def __init__(
        self,
        targets: Sequence[str],
        settings: GrpcClientSettings,
        open_channel: Callable[[str, str | None], grpc.aio.Channel],
        zone: str = "",
        authority: str | None = None,
    ) -> None:
        """Creates one endpoint for each target, without looking anything up.

        `open_channel` takes a target and, if the target is a resolved address, the `host:port` that
        it came from.
        """
        self._settings = settings
        self._open = open_channel
        # Configured target -> its endpoints. A DNS name gets one for each address after a lookup.
        self._by_target = {target: [self._endpoint(target, authority)] for target in targets}
        # The targets to look up. Without `round_robin`, gRPC resolves every name by itself.
        self._names = [name for name in map(_parse, targets) if name and settings.round_robin]
        self._retired: list[Endpoint] = []
        self._lookup: asyncio.Task[None] | None = None
        self._lookup_started_s = float("-inf")
        self._wait_until_s = float("-inf")  # Until this time, calls wait for a running lookup.
        self.is_closed = False
        self.endpoints = Endpoints(self._current(), down_s=settings.down_s, zone=zone)

    def in_use(self) -> list[Endpoint]:
        """Returns the endpoints, and the former ones that still have calls in flight."""
        return [*self.endpoints, *(endpoint for endpoint in self._retired if endpoint.in_flight)]

    def look_up_if_due(self) -> None:
        """Starts a DNS lookup in the background, unless the last one is recent or still runs.

        Lookups are more frequent while an endpoint is avoided after a failure.
        """
        if not self._names or self.is_closed:
            return
        if self._lookup and not self._lookup.done():
            return
        now_s, interval_s = time.monotonic(), self._settings.dns_refresh_s
        age_s = now_s - self._lookup_started_s
        has_failed = any(endpoint.is_avoided for endpoint in self.endpoints)
        due_after_s = min(interval_s, _RETRY_S) if has_failed else interval_s
        if age_s < due_after_s:
            return
        # Calls wait for the lookup only if the addresses are stale and the last lookup worked. A
        # name server that is silent must not hold up the calls to known addresses.
        calls_should_wait = age_s > 2 * interval_s and not any(
            name.is_failing for name in self._names
        )
        if calls_should_wait:
            self._wait_until_s = now_s + self._settings.connect_timeout_s
        self._lookup_started_s = now_s
        self._lookup = asyncio.create_task(self._update_all(), context=contextvars.Context())

    async def refresh(self, remaining_s: float | None = None) -> None:
        """Starts a DNS lookup if one is due, and waits for it only on first use or after an idle period.

        The wait is brief, and takes at most half of `remaining_s`, the time until the call's
        deadline.
        """
        self.look_up_if_due()
        if self._lookup is None or self._lookup.done():
            return
        wait_s = self._wait_until_s - time.monotonic()
        if remaining_s is not None:
            wait_s = min(wait_s, remaining_s / 2)
        if wait_s > 0:
            await asyncio.wait([self._lookup], timeout=wait_s)

    async def close(self, grace: float | None) -> None:
        """Stops the lookups and closes every connection."""
        self.is_closed = True
        if self._lookup is not None:
            self._lookup.cancel()
            await asyncio.wait([self._lookup])
        await asyncio.gather(
            *(endpoint.channel.close(grace) for endpoint in (*self.endpoints, *self._retired))
        )

    async def _update_all(self) -> None:
        """Closes the retired endpoints that are idle, and looks up every name."""
        for endpoint in list(self._retired):
            if not endpoint.in_flight and endpoint.examination is None:
                await endpoint.channel.close()
                self._retired.remove(endpoint)
        await asyncio.gather(*map(self._update, self._names))

    async def _update(self, name: _Name) -> None:
        """Looks up one name, and replaces its endpoints if its addresses have changed.

        An address that is still there keeps its endpoint. The other endpoints are retired.
        """
        try:
            async with asyncio.timeout(_LOOKUP_TIMEOUT_S):
                addresses = await _addresses(name)
        except (OSError, ValueError) as error:
            if name.addresses and not name.is_failing:
                logger.warning("dns_lookup_failed", target=name.target, error=repr(error))
            name.is_failing = True
            return
        is_first_lookup = not name.addresses and not name.is_failing
        previous, name.addresses, name.is_failing = name.addresses, addresses, False
        if addresses == previous:
            return
        if is_first_lookup and len(addresses) == 1:
            return  # The endpoint for the name itself already leads there.
        old_endpoints = {endpoint.target: endpoint for endpoint in self._by_target[name.target]}
        # The name itself is still the endpoint's target if it has never had several addresses.
        is_left_to_grpc = len(addresses) == 1 and name.target in old_endpoints
        if is_left_to_grpc:
            # The name stays the target, but a new channel makes gRPC resolve it again.
            new_endpoints = [self._endpoint(name.target, None)]
        else:
            authority = authority_of(name.target)
            # Reused endpoints are popped, so that `old_endpoints` keeps only the ones to retire.
            new_endpoints = [
                old_endpoints.pop(address)
                if address in old_endpoints
                else self._endpoint(address, authority)
                for address in addresses
            ]
        self._by_target[name.target] = new_endpoints
        self._retired += old_endpoints.values()
        self.endpoints.replace(self._current())
        if previous:
            logger.info("dns_addresses_changed", target=name.target, addresses=addresses)

    def _endpoint(self, target: str, authority: str | None) -> Endpoint:
        return Endpoint(target=target, channel=self._open(target, authority), authority=authority)

    def _current(self) -> list[Endpoint]:
        return [endpoint for group in self._by_target.values() for endpoint in group]


def is_name(target: str) -> bool:
    """Whether a target's host is a DNS name."""
    return _parse(target) is not None


def authority_of(target: str) -> str | None:
    """Returns the `host:port` of a target whose host is a DNS name."""
    name = _parse(target)
    return f"{name.host}:{name.port}" if name else None


async def replicas_of(target: str, settings: GrpcClientSettings | None = None) -> list[str]:
    """Returns the addresses of a DNS name that has several, and otherwise just `[target]`.

    A name that does not resolve also gives `[target]`.
    """
    settings = settings or GrpcClientSettings()
    if settings.round_robin and (name := _parse(target)):
        with suppress(OSError, ValueError):
            async with asyncio.timeout(settings.connect_timeout_s):
                if len(addresses := await _addresses(name)) > 1:
                    return list(addresses)
    return [target]


def _parse(target: str) -> _Name | None:
    """Returns the parts of a target whose host is a DNS name, or None for any other target."""
    match = _NAME.fullmatch(target)
    if match is None:
        return None
    try:
        ipaddress.ip_address(match["host"])
    except ValueError:
        return _Name(target=target, host=match["host"], port=match["port"], server=match["server"])
    return None


async def _addresses(name: _Name) -> tuple[str, ...]:
    """Looks up a name, and returns its sorted `host:port` addresses.

    IPv6 addresses are returned only if there is no IPv4 address, so that a dual-stack replica
    counts once.
    """
    if name.server:
        hosts = await _query_name_server(name.server, name.host)
    else:
        records = await asyncio.get_running_loop().getaddrinfo(
            name.host, None, type=socket.SOCK_STREAM
        )
        hosts = {str(socket_address[0]) for _, _, _, _, socket_address in records}
    ipv4_hosts = [host for host in hosts if ":" not in host]
    one_family = ipv4_hosts or [f"[{host}]" for host in hosts]
    return tuple(sorted(f"{host}:{name.port}" for host in one_family))


async def _query_name_server(server: str, host: str) -> set[str]:
    """Returns a host's IP addresses from the name server of a `dns://server/host:port` target."""
    import dns.asyncresolver  # noqa: PLC0415 - rarely used, and slow to import
    import dns.exception  # noqa: PLC0415

    address = urlsplit(f"//{server}")
    resolver = dns.asyncresolver.Resolver(configure=False)
    resolver.port = address.port or 53
    resolver.nameservers = [address.hostname or ""]
    try:
        return set((await resolver.resolve_name(host)).addresses())
    except dns.exception.DNSException as error:
        raise OSError(str(error)) from error
