"""Which connections a broker keeps."""

import asyncio
import resource
import time
import tracemalloc
from contextlib import ExitStack
from socket import create_connection

import pytest
from aquifer_broker.protocol.listener.admission import Admission, ConnectionLimits, Slot
from aquifer_core.bounds.connections import LOGINS_IN_PROGRESS, REQUESTS_BEFORE_LOGIN
from fixtures.broker.listener import (
    Listeners,
    connection_count,
    require_login,
    tls,
    under_both_loops,
)
from fixtures.polling import eventually


@under_both_loops
async def test_connections_that_never_log_in_make_room_for_those_that_do(net: Listeners) -> None:
    server_tls, client_tls = tls()
    server = await net.listen(
        ssl_context=server_tls,
        identify=require_login,
        admission=Admission(ConnectionLimits(connections=3)),
    )
    silent, in_handshake = await net.connect(server), await net.connect(server)
    in_handshake.writer.write(b"\x16")
    without_login = await net.connect(server, tls=client_tls)
    assert await without_login.is_served()
    assert connection_count(server) == 3
    users = []
    for _ in range(3):
        users.append(await net.connect(server, tls=client_tls))
        assert await users[-1].is_served(b"login")
    for each in (silent, in_handshake, without_login, await net.connect(server)):
        await each.closed()
    assert [await each.is_served() for each in users] == [True] * 3


@under_both_loops
async def test_a_failed_or_late_handshake_frees_its_place(net: Listeners) -> None:
    server = await net.listen(ssl_context=tls()[0], login_timeout_s=0.1)
    peers = [await net.connect(server) for _ in range(4)]
    peers[0].writer.write(b"\x16")
    peers[1].writer.write(b"GET / HTTP/1.0\r\n\r\n")
    peers[2].writer.write_eof()
    for each in peers:
        await each.closed()
    await eventually(lambda: connection_count(server) == 0)


@under_both_loops
async def test_connections_before_tls_take_little_memory_and_end_with_the_listener(
    net: Listeners,
) -> None:
    server = await net.listen(ssl_context=tls()[0], login_timeout_s=3600)
    with ExitStack() as sockets:
        tracemalloc.start()
        try:
            for _ in range(100):
                sockets.enter_context(create_connection(("127.0.0.1", server.port)))
            await eventually(lambda: connection_count(server) == 100)
            held_bytes, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert held_bytes < 100 * 10_000
        (await net.connect(server)).writer.write(b"\x16")
        await eventually(lambda: connection_count(server) == 101)
        await asyncio.sleep(0.01)
        await server.__aexit__()
        assert connection_count(server) == 0


@under_both_loops
async def test_requests_before_login_are_limited(net: Listeners) -> None:
    peer = await net.connect(await net.listen(identify=require_login))
    for _ in range(REQUESTS_BEFORE_LOGIN.most):
        assert await peer.is_served()
    assert not await peer.is_served()


@under_both_loops
async def test_connections_over_the_creation_rate_wait_and_are_served(net: Listeners) -> None:
    started_s = time.monotonic()
    server = await net.listen(admission=Admission(ConnectionLimits(rate=50)))
    peers = [await net.connect(server) for _ in range(61)]
    assert all([await each.is_served() for each in peers])
    assert time.monotonic() - started_s >= 0.2


class Connection:
    """An occupant without a socket."""

    def __init__(
        self,
        admission: Admission,
        listener: str = "A",
        host: str = "10.0.0.1",
        *,
        logs_in: bool = True,
        descriptor: int = 10,
    ) -> None:
        self.last_active_s = time.monotonic()
        self.slot = Slot(listener, host, self)
        self.is_open = admission.admit(self.slot, descriptor)
        if self.is_open and logs_in:
            admission.logged_in(self.slot)

    def abort(self) -> None:
        self.is_open = False


def open_ones(connections: list[Connection]) -> list[int]:
    return [number for number, each in enumerate(connections) if each.is_open]


def test_limits_of_the_broker_and_of_one_listener() -> None:
    admission = Admission(ConnectionLimits(connections=3, listener_connections={"A": 1}))
    connections = [Connection(admission, name) for name in "AABCB"]
    assert open_ones(connections) == [0, 2, 3]
    admission.release(connections[0].slot)
    admission.release(connections[0].slot)
    assert open_ones([Connection(admission, "B") for _ in range(2)]) == [0]


def test_the_limit_per_address_spans_listeners_and_has_overrides() -> None:
    admission = Admission(ConnectionLimits(per_address=1), protected="BROKERS")
    admission.override({"::1": 2, "10.0.0.9": 0})
    for host, expected in {"10.0.0.1": [0], "::1": [0, 1], "10.0.0.9": []}.items():
        connections = [Connection(admission, name, host) for name in ("A", "BROKERS", "B")]
        assert open_ones(connections) == expected


def test_a_broker_displaces_the_least_recently_used_client_once_it_has_logged_in() -> None:
    admission = Admission(ConnectionLimits(connections=2), protected="BROKERS")
    clients = [Connection(admission), Connection(admission)]
    clients[0].last_active_s += 100
    strangers = [Connection(admission, "BROKERS", logs_in=False) for _ in range(100)]
    assert open_ones(strangers) == list(range(68, 100))
    assert not Connection(admission).is_open
    assert open_ones(clients) == [0, 1]
    assert Connection(admission, "BROKERS").is_open
    assert open_ones(clients) == [0]


@pytest.mark.parametrize(("host", "flood_sends"), [("10.0.0.2", True), ("10.0.0.1", False)])
def test_a_flood_replaces_itself_rather_than_a_login(host: str, flood_sends: bool) -> None:
    admission = Admission(ConnectionLimits(connections=10))
    client = Connection(admission, logs_in=False)
    admission.heard_from(client.slot)
    for _ in range(100):
        flood = Connection(admission, host=host, logs_in=False)
        if flood_sends:
            admission.heard_from(flood.slot)
    assert client.is_open
    assert admission.count("A") == 10


def test_logins_in_progress_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (2**20, 2**20))
    admission = Admission(ConnectionLimits())
    connections = [Connection(admission, logs_in=False) for _ in range(LOGINS_IN_PROGRESS.most + 1)]
    assert open_ones(connections) == list(range(1, len(connections)))


def test_connections_leave_descriptors_for_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (1024, 1024))
    for in_use, expected in {0: 512, 800: 96, 950: 32}.items():
        admission = Admission(ConnectionLimits(), protected="BROKERS")
        for _ in range(600):
            Connection(admission, descriptor=in_use + admission.count("A"))
        assert admission.count("A") == expected
        assert len(open_ones([Connection(admission, "BROKERS") for _ in range(600)])) == 256
        assert admission.count("A") <= 256


def test_only_a_lower_broker_wide_limit_closes_connections() -> None:
    admission = Admission(ConnectionLimits())
    connections = [Connection(admission, logs_in=number != 2) for number in range(4)]
    admission.configure(ConnectionLimits(per_address=1, listener_connections={"A": 1}))
    assert open_ones(connections) == [0, 1, 2, 3]
    admission.configure(ConnectionLimits(connections=2))
    assert open_ones(connections) == [1, 3]


def test_the_protected_listener_obeys_only_its_own_rate() -> None:
    admission = Admission(ConnectionLimits(rate=0), protected="BROKERS")
    for name in ("A", "BROKERS") * 100:
        Connection(admission, name)
    assert [admission.delay_s(name) for name in ("A", "B", "BROKERS")] == [1, 1, 0]
    admission.configure(ConnectionLimits(listener_rates={"BROKERS": 1}))
    for _ in range(100):
        Connection(admission, "BROKERS")
    assert [admission.delay_s(name) for name in ("A", "BROKERS")] == [0, 1]
