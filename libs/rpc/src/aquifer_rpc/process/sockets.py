"""Opens the listening sockets of servers that are not gRPC's."""

import asyncio
import errno
import socket
from contextlib import ExitStack
from typing import Any, Final

_UNSUPPORTED_ADDRESS: Final = (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)
_FREE_PORT_ATTEMPTS: Final = 10

_Address = tuple[socket.AddressFamily, tuple[Any, ...]]


async def listening_sockets(host: str, port: int, *, backlog: int = 128) -> list[socket.socket]:
    """Returns non-blocking sockets that listen on one port at every address of the host.

    The caller closes them. An empty host means every interface, over IPv4 and IPv6. Each family has
    its own socket, so an IPv4 client keeps its plain address. An address that this machine lacks,
    such as `::1` without IPv6, is skipped if the host has others. Port 0 takes a free port.

    Raises:
        OSError: The host does not resolve, or an address cannot be listened on.
    """
    found = await asyncio.get_running_loop().getaddrinfo(
        host or None, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    addresses: list[_Address] = list(
        dict.fromkeys((family, address) for family, _, _, _, address in found)
    )
    # With port 0, the port chosen for the first address may be taken on another, so try again.
    attempts = _FREE_PORT_ATTEMPTS if port == 0 else 1
    for _ in range(attempts - 1):  # The last attempt follows the loop, and raises any error.
        try:
            return _bind(addresses, port, backlog)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    return _bind(addresses, port, backlog)


def _bind(addresses: list[_Address], port: int, backlog: int) -> list[socket.socket]:
    """Opens a listening socket on each address, and closes them all again if one fails.

    With port 0, the first socket's port is used for the others. An address that this machine lacks
    is skipped, unless no other address is left.
    """
    sockets: list[socket.socket] = []
    with ExitStack() as undo:
        for family, address in addresses:
            try:
                # `address` is (host, port), and for IPv6 has two more fields.
                listening = socket.create_server(
                    (address[0], port, *address[2:]), family=family, backlog=backlog
                )
            except OSError as error:
                is_last = (family, address) == addresses[-1]
                has_others = bool(sockets) or not is_last
                if error.errno in _UNSUPPORTED_ADDRESS and has_others:
                    continue
                raise
            sockets.append(undo.enter_context(listening))
            listening.setblocking(False)
            port = listening.getsockname()[1]
        undo.pop_all()
    return sockets
