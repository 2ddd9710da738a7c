"""Connections that arrive while a listener closes."""

import asyncio
import socket
from contextlib import suppress

import pytest
from aquifer_broker.protocol.listener.server import KafkaServer
from aquifer_broker.protocol.request_budget import RequestBudget
from aquifer_core.runtime.limits import WeightedSemaphore


@pytest.mark.parametrize("iterations", range(6))
@pytest.mark.usefixtures("no_collection")
async def test_connection_accepted_during_shutdown_is_closed(iterations):
    server = KafkaServer(
        None,
        listener="PLAINTEXT",
        host="127.0.0.1",
        port=0,
        max_request_bytes=100,
        request_budget=RequestBudget(WeightedSemaphore(100)),
    )
    with socket.socket() as client:
        async with server:
            client.connect(("127.0.0.1", server.port))
            for _ in range(iterations):
                await asyncio.sleep(0)
        client.settimeout(30)
        with suppress(ConnectionResetError):
            assert await asyncio.to_thread(client.recv, 1) == b""
