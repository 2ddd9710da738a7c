"""The console's bound on connections."""

import asyncio
from dataclasses import replace
from urllib.parse import urlsplit

from aquifer_admin.web import server
from aquifer_standalone.ports import hold_port
from fixtures.stack.console import running_console


async def is_served(reader, writer):
    writer.write(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
    return (await reader.readuntil(b"ok\n")).startswith(b"HTTP/1.1 200")


async def test_the_oldest_connection_makes_room_for_a_visitor(monkeypatch):
    monkeypatch.setattr(server, "CONSOLE_CONNECTIONS", replace(server.CONSOLE_CONNECTIONS, most=2))
    with hold_port() as port:
        endpoints = dict.fromkeys(("metadata", "manager", "storage"), f"127.0.0.1:{port.number}")
        async with running_console(endpoints) as visitor:
            idle = []
            for _ in range(2):
                idle.append(await asyncio.open_connection("127.0.0.1", urlsplit(visitor.url).port))
                assert await is_served(*idle[-1])

            assert (await visitor.open("/healthz")).text == "ok"

            assert await idle[0][0].read() == b""
            assert await is_served(*idle[1])
            for _, writer in idle:
                writer.close()
