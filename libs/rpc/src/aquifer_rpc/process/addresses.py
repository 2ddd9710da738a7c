"""Finds the addresses under which callers may know a server."""

import asyncio
import fcntl
import ipaddress
import socket
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from aquifer_rpc.auth.exposure import is_exposed

WILDCARD_HOSTS: Final = ("0.0.0.0", "[::]", "")
_LOOKUP_S: Final = 1.0
_SIOCGIFADDR: Final = 0x8915
_MAX_ADDRESSES: Final = 16


async def resolved(address: str) -> set[str]:
    """Returns each `ip:port` of a `host:port` or `dns:` target, or an empty set if the lookup fails."""
    # gRPC accepts `host:port`, `dns:host:port` and `dns://[server]/host:port`.
    _, _, after_last_slash = address.rpartition("/")
    host, _, port = after_last_slash.removeprefix("dns:").rpartition(":")
    ips = []
    try:
        ips = [str(ipaddress.ip_address(host.strip("[]")))]
    except ValueError:  # The host is a name, not an IP address.
        with suppress(OSError, ValueError):
            async with asyncio.timeout(_LOOKUP_S):
                records = await asyncio.get_running_loop().getaddrinfo(host, None)
            ips = [str(socket_address[0]) for _, _, _, _, socket_address in records]
    return {f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}" for ip in ips}


async def own_addresses(listen: str) -> tuple[str, ...]:
    """Returns the addresses at which callers may know a server of this process, the best one first.

    For a wildcard `listen` address, these are the machine's external IP addresses, then its host
    name, then the loopback. Otherwise they are `listen` itself and the addresses that it resolves
    to.
    """
    host, _, port = listen.rpartition(":")
    if host in WILDCARD_HOSTS:
        name = f"{socket.gethostname()}:{port}"
        from_lookup = sorted(await resolved(name))
        from_interfaces = [f"{ip}:{port}" for ip in _interfaces()]
        candidates = (from_lookup + from_interfaces)[:_MAX_ADDRESSES]
        external = filter(is_exposed, candidates)
        addresses = [*external, name, f"127.0.0.1:{port}"]
    else:
        addresses = [listen, *sorted(await resolved(listen))[:_MAX_ADDRESSES]]
    return tuple(dict.fromkeys(addresses))


def _interfaces() -> Iterator[str]:
    """Yields the IPv4 address of each network interface, on Linux only. See netdevice(7).

    A lookup of the host name is not enough, because many machines resolve their own name to the
    loopback.
    """
    if sys.platform != "linux":
        return
    with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as handle:
        for _, name in socket.if_nameindex():
            with suppress(OSError):
                # A `struct ifreq` has 40 bytes, and the reply has the address in bytes 20 to 23.
                answer = fcntl.ioctl(handle, _SIOCGIFADDR, name.encode().ljust(40, b"\0"))
                yield socket.inet_ntoa(answer[20:24])
