"""The share of a server that read replicas get."""

import asyncio

from aquifer_rpc.server.replica_limits import ReadReplicaLimits, serves_read_replica
from aquifer_rpc.settings import GrpcServerSettings

FETCH = "/aquifer.storage.v1.RemoteStorageService/FetchRecords"


async def test_calls_beyond_the_limit_wait():
    limits = ReadReplicaLimits(GrpcServerSettings(replica_max_rpcs=2))
    admitted, release = [], asyncio.Event()

    async def call():
        async with limits.admitted(FETCH):
            admitted.append(serves_read_replica())
            await release.wait()

    calls = [asyncio.create_task(call()) for _ in range(3)]
    await asyncio.sleep(0)
    assert (admitted, serves_read_replica()) == ([True] * 2, False)
    release.set()
    await asyncio.gather(*calls)
    assert admitted == [True] * 3


async def test_a_stream_waits_once_the_rate_is_used_up():
    limits = ReadReplicaLimits(GrpcServerSettings(replica_max_bytes_per_second=1 << 10))
    await limits.sending(bytes(1 << 20))
    waiting = asyncio.create_task(limits.sending(b"next"))
    assert not (await asyncio.wait([waiting], timeout=0.05))[0]
    waiting.cancel()
