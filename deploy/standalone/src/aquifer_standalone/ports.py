"""Free loopback ports, held until the process that asked for them is started."""

import random
import socket
import weakref
from collections.abc import Iterable

from aquifer_core.errors import InvalidConfigurationError

LOOPBACK = "127.0.0.1"

# Below the range from which kernels draw the source ports of outgoing connections (32768 and up on Linux), so that a
# connection made while a process restarts cannot take its port.
_FIRST_PORT = 20_000
_LAST_PORT = 32_000
_ATTEMPTS = 200


class LoopbackPort:
    """A free TCP port on 127.0.0.1, reserved by binding it until `release`."""

    def __init__(self, holder: socket.socket) -> None:
        self._holder: socket.socket | None = holder
        self.number: int = holder.getsockname()[1]

    def release(self) -> None:
        """Release the port so that its process can bind it; idempotent."""
        if self._holder is not None:
            self._holder.close()
            self._holder = None

    def __enter__(self) -> LoopbackPort:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def __repr__(self) -> str:
        return f"LoopbackPort({self.number}, held={self._holder is not None})"


def _bind(port: int, *, reuse_address: bool = False) -> socket.socket | None:
    holder = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, reuse_address)
        holder.bind((LOOPBACK, port))
    except OSError:
        holder.close()
        return None
    return holder


def _reserve(port: LoopbackPort) -> bool:
    """Locks a port number against other clusters on this machine. Returns False if it is locked.

    The TCP port is unbound while its process is starting or down, so another cluster could choose
    it. To prevent that, every cluster also binds the UDP port with the same number, as a lock.
    """
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as lock:
        try:
            lock.bind((LOOPBACK, port.number))
        except OSError:
            return False
        # The detached socket stays open until `port` is garbage-collected.
        weakref.finalize(port, socket.close, lock.detach())
    return True


def hold_port() -> LoopbackPort:
    """Binds a free port, and holds it until it is released.

    It tries random ports below the kernel's ephemeral range, because no outgoing connection can
    take such a port while its process restarts. If all attempts fail, the kernel picks a port.

    Raises:
        OSError: no port can be bound at all.
    """
    for _ in range(_ATTEMPTS):
        holder = _bind(random.randint(_FIRST_PORT, _LAST_PORT))
        if holder is not None:
            port = LoopbackPort(holder)
            if _reserve(port):  # False if another cluster has chosen this number.
                return port
            port.release()
    holder = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
    try:
        holder.bind((LOOPBACK, 0))
    except OSError:
        holder.close()
        raise
    return LoopbackPort(holder)


def hold_ports(count: int) -> list[LoopbackPort]:
    """Hold `count` distinct free ports."""
    ports: list[LoopbackPort] = []
    try:
        ports.extend(hold_port() for _ in range(count))
    except OSError:
        release_all(ports)
        raise
    return ports


def fixed_ports(first: int, count: int) -> list[LoopbackPort]:
    """Hold `count` ports from `first` upwards.

    Raises:
        InvalidConfigurationError: one of them is in use.
    """
    ports: list[LoopbackPort] = []
    for number in range(first, first + count):
        # Reuse the address, because a stopped server leaves its connections in TIME_WAIT for a minute.
        holder = _bind(number, reuse_address=True)
        if holder is None:
            release_all(ports)
            raise InvalidConfigurationError(
                f"port {number} on {LOOPBACK} is in use; stop the process that listens on it,"
                " or choose other ports with --port-offset"
            )
        ports.append(LoopbackPort(holder))
    return ports


def release_all(ports: Iterable[LoopbackPort]) -> None:
    """Release every port; idempotent."""
    for port in ports:
        port.release()
