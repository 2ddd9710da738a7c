"""TCP in memory, below the broker's own acceptor and below any asyncio client."""

import asyncio
import errno
import socket
from collections import deque
from functools import partial

from aquifer_broker.protocol import channel

from simulation.machine.world import Pipe, Process, world


def bind(listener, port):
    """Gives a listener a port of the running process, and returns its address."""
    process, listeners = world.running, world.listeners
    address = process.host, port or next(process.ports)
    if address in listeners:
        raise OSError(errno.EADDRINUSE, "Address already in use")
    listeners[address] = listener
    process.resources[listener] = lambda: listeners.pop(address, None)
    return address


def unbind(listener):
    listener.process.resources.pop(listener, lambda: None)()


class _Listener:
    """Stands in for a listening socket, and is its own descriptor."""

    def __init__(self, address, **_options):
        self.process = world.running
        self.on_readable = None
        self._address = bind(self, address[1])
        self._waiting = deque()

    def arrive(self, end):
        self._waiting.append(end)
        self.notify()

    def notify(self):
        if self.on_readable and self._waiting:
            self.on_readable()
            self.process.call_soon(self.notify)

    def accept(self):
        if not self._waiting:
            raise BlockingIOError
        end = self._waiting.popleft()
        return end, end.peer.address

    def fileno(self):
        return self

    def getsockname(self):
        return self._address

    def setblocking(self, _flag):
        pass

    def close(self):
        unbind(self)
        while self._waiting:
            self._waiting.popleft().close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


class _End(asyncio.Transport):
    """One end of a connection, as socket and as transport. Its buffers have no limit."""

    def __init__(self, process, address):
        super().__init__()
        self.process, self.address = process, address
        self.peer = self.pipe = self._protocol = self._instead_of_answer = None
        self._received, self._options = deque(), {}
        self._is_paused = self._is_closing = False
        process.resources[self] = self.close

    def start(self, protocol):
        self._protocol = protocol
        protocol.connection_made(self)
        self.process.call_soon(self._deliver)

    def write(self, data):
        if self.process.is_isolated:
            self.close()
        elif data and not self._is_closing:
            data = bytes(data)
            world.record(f"tcp {self.process.name}>{self.peer.process.name}", data)
            api_key = int.from_bytes(data[4:6], "big")
            self._instead_of_answer = self.process.calling(api_key) or self._instead_of_answer
            self.pipe.send(self.peer._receive, data)

    def _receive(self, data):
        if self._instead_of_answer and not self._is_closing:
            self._instead_of_answer()
            self.close()
        self._received.append(data)
        self._deliver()

    def _deliver(self):
        protocol, received = self._protocol, self._received
        while protocol and received and not (self._is_paused or self._is_closing):
            data = received.popleft()
            if data is None:
                if not protocol.eof_received():
                    self.close()
            elif isinstance(protocol, asyncio.BufferedProtocol):
                room = protocol.get_buffer(-1)
                size = min(len(room), len(data))
                room[:size] = data[:size]
                del room
                if size < len(data):
                    received.appendleft(memoryview(data)[size:])
                protocol.buffer_updated(size)
            else:
                protocol.data_received(data)

    def setsockopt(self, level, name, value):
        self._options[level, name] = value
        if (level, name) == (socket.IPPROTO_TCP, socket.TCP_KEEPCNT):
            world.connections[self] = self.process.host, self.peer.process.host

    def fall_silent(self):
        names = socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT
        idle_s, interval_s, count = (self._options[socket.IPPROTO_TCP, each] for each in names)
        time_out = partial(self.close, error=TimeoutError(errno.ETIMEDOUT, "Connection timed out"))
        world.unless_healed(idle_s + count * interval_s, time_out, self.process)

    def close(self, *_, error=None):
        world.connections.pop(self, None)
        if not self._is_closing:
            self._is_closing = True
            del self.process.resources[self]
            self.pipe.send(self.peer._receive, None)
            if self._protocol:
                self.process.call_soon(self._protocol.connection_lost, error)

    abort = shutdown = close

    def is_closed_by_peer(self):
        return self._is_closing or None in self._received

    def is_closing(self):
        return self._is_closing

    def pause_reading(self):
        self._is_paused = True

    def resume_reading(self):
        self._is_paused = False
        self.process.call_soon(self._deliver)

    def get_extra_info(self, name, default=None):
        known = {"peername": self.peer.address, "sockname": self.address, "socket": self}
        return known.get(name, default)

    def get_write_buffer_size(self):
        return 0

    def fileno(self):
        return 0

    def _ignore(self, *_args, **_options):
        pass

    set_write_buffer_limits = setblocking = _ignore


async def _create_connection(self, protocol_factory, host, port, *, ssl=None, **_options):
    assert not ssl, "TLS is not simulated"
    await asyncio.sleep(world.latency_s())
    while world.is_cut(self.host, host):
        await asyncio.sleep(1)
    listener = world.listeners.get((host, port))
    if listener is None or self.is_isolated:
        raise ConnectionRefusedError(errno.ECONNREFUSED, "Connection refused")
    near, far = _End(self, (self.host, next(self.ports))), _End(listener.process, (host, port))
    near.peer, near.pipe = far, Pipe(self, listener.process)
    far.peer, far.pipe = near, Pipe(listener.process, self)
    near.pipe.send(listener.arrive, far)
    near.start(protocol := protocol_factory())
    return near, protocol


async def _connect_accepted_socket(self, protocol_factory, end, **_options):
    end.start(protocol := protocol_factory())
    return end, protocol


async def _getaddrinfo(self, host, port, **_options):
    hosts = world.names.get(host, [host or self.host])
    return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", (each, port)) for each in hosts]


def _add_reader(self, listener, callback, *args):
    if isinstance(listener, _Listener):  # The only other reader waits for signals.
        listener.on_readable = lambda: callback(*args)
        self.call_soon(listener.notify)


def _remove_reader(self, listener):
    if isinstance(listener, _Listener):
        listener.on_readable = None


def install():
    channel._is_closed_by_peer = _End.is_closed_by_peer
    socket.create_server = _Listener
    socket.gethostname = socket.getfqdn = lambda: world.running.host
    Process.create_connection = _create_connection
    Process.connect_accepted_socket = _connect_accepted_socket
    Process.getaddrinfo = _getaddrinfo
    Process.add_reader, Process.remove_reader = _add_reader, _remove_reader
