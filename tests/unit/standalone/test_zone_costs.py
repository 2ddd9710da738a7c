"""The measurements and the arithmetic behind the diskless demo's table."""

import asyncio
from collections import Counter
from contextlib import closing

import pytest
from aquifer_standalone.demo.costs import Measurement
from aquifer_standalone.demo.digest import PartitionDigest
from aquifer_standalone.demo.traffic import Outcome
from aquifer_standalone.zones.links import StoreLink


def test_costs_scale_to_a_tebibyte():
    measured = Measurement(
        produced=Outcome(digests={0: PartitionDigest(size_bytes=2**30)}, seconds=1),
        traffic=Counter(
            brokers=2**30, clients=2**30, coordinator=2**30, PUT=900, mirror=100, GET=2000
        ),
        latencies_s=[],
    )
    assert measured.network_usd_per_tib == pytest.approx(61.44)
    assert measured.requests_usd_per_tib == pytest.approx(5.9392)


async def test_a_link_counts_bytes_both_ways_and_only_wal_and_mirror_requests():
    targets = (b"PUT /b/wal/1", b"GET /b/wal/1", b"PUT /b/topic/1", b"GET /b?prefix=wal/")
    targets += (b"PUT /b/_aquifer/journal/1", b"DELETE /b/_aquifer/journal/1")
    requests = [each + b" HTTP/1.1\r\n" for each in targets]

    async def echo(reader, writer):
        with closing(writer):
            for _ in requests:
                writer.write((await reader.readline()).lower())

    async with (
        await asyncio.start_server(echo, "127.0.0.1") as server,
        StoreLink(server.sockets[0].getsockname()[1], delay_s=0) as link,
    ):
        reader, writer = await asyncio.open_connection(*link.address.split(":"))
        with closing(writer):
            for request in requests:
                writer.write(request)
                assert await reader.readline() == request.lower()
            assert await reader.read() == b""
    assert link.wal_requests == {"PUT": 1, "GET": 1}
    assert link.mirror_puts == 1
    assert link.size_bytes == 2 * sum(map(len, requests))
