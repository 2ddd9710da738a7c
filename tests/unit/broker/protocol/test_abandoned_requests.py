"""What becomes of the backlog of a client that hangs up."""

import asyncio
import itertools
import socket
import struct
from collections import Counter
from contextlib import suppress
from datetime import timedelta
from unittest.mock import patch

from aquifer_broker.protocol import client as clients
from aquifer_broker.protocol.budget import ResponseBudget
from aquifer_broker.protocol.dispatch import Dispatcher
from aquifer_broker.protocol.versions import SUPPORTED, ApiKey
from fixtures.broker.listener import tls, under_both_loops, worker_count
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually

WIRE = KafkaWire(0)
HEARTBEAT = WIRE.frame(ApiKey.HEARTBEAT, 0, {"group_id": "g", "generation_id": 1, "member_id": "m"})
LENGTHS = (1, 300)
"""The broker stops reading a connection with the longer backlog."""
ENDINGS = [
    {"is_reset": is_reset, "has_tls": has_tls}
    for is_reset in (False, True)
    for has_tls in (False, True)
]


def produce(acks, transactional_id=None):
    return WIRE.frame(
        ApiKey.PRODUCE,
        3,
        {
            "transactional_id": transactional_id,
            "acks": acks,
            "timeout": timedelta(0),
            "topic_data": [],
        },
    )


def connected(port, has_tls):
    client = socket.create_connection(("127.0.0.1", port))
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if has_tls:
        client = tls()[1].wrap_socket(client, server_hostname="127.0.0.1")
        # Unread session tickets would turn every close into a reset.
        client.settimeout(0.05)
        with suppress(TimeoutError):
            client.recv(1)
        client.settimeout(None)
    return client


async def served_of(net, frames, *, is_reset=False, has_tls=False, grace_s=0):
    """Hangs up while the first of the requests is in progress, and returns those that reached their handlers."""
    served, has_left = [], asyncio.Event()

    async def handle(call):
        is_produce = call.request.api_key is ApiKey.PRODUCE
        served.append(f"acks={call.body.acks}" if is_produce else "heartbeat")
        await has_left.wait()
        if not is_produce:
            return {"error_code": 0}
        return {"responses": [], "throttle_time": 0} if call.body.acks else None

    handlers = dict.fromkeys(SUPPORTED, handle)
    dispatch = Dispatcher(handlers, response_budget=ResponseBudget(1 << 20))
    server = await net.listen(dispatch, ssl_context=tls()[0] if has_tls else None)
    with await asyncio.to_thread(connected, server.port, has_tls) as client:
        client.sendall(b"".join(len(frame).to_bytes(4) + frame for frame in frames))
        await eventually(lambda: served)
        if is_reset:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    [connection] = server._connections or [None]
    await eventually(lambda: connection is None or connection._has_hung_up())
    with patch.object(clients, "BACKLOG_GRACE_S", grace_s):
        has_left.set()
        await eventually(lambda: worker_count(server) == 0)
    assert server.budget.memory.used == 0
    return served


@under_both_loops
async def test_the_backlog_is_dropped_after_the_grace_period(net):
    for length, ending in itertools.product(LENGTHS, ENDINGS):
        backlog = [HEARTBEAT, produce(1), produce(-1)] * length
        assert await served_of(net, backlog, **ending) == ["heartbeat"]
        assert await served_of(net, backlog[1:], **ending) == ["acks=1"]


@under_both_loops
async def test_no_produce_with_acks_0_is_dropped(net):
    for length, ending in itertools.product(LENGTHS, ENDINGS):
        served = await served_of(net, [HEARTBEAT, produce(0)] * length, **ending)
        assert Counter(served) == {"heartbeat": 1, "acks=0": length}, ending
        served = await served_of(net, [produce(0, "x" * 100)] * length, **ending)
        assert Counter(served) == {"acks=0": length}, ending


@under_both_loops
async def test_a_long_backlog_is_not_read_to_its_end(net):
    assert await served_of(net, [*[HEARTBEAT] * 8, produce(0)]) == ["heartbeat", "acks=0"]
    assert await served_of(net, [*[HEARTBEAT] * 9, produce(0)]) == ["heartbeat"]


@under_both_loops
async def test_the_backlog_is_served_during_the_grace_period(net):
    """kafka-python closes a consumer with up to five commits in flight."""
    for length, ending in itertools.product(LENGTHS, ENDINGS):
        served = await served_of(net, [HEARTBEAT, produce(1)] * length, grace_s=3600, **ending)
        assert served == ["heartbeat", "acks=1"] * length, ending
