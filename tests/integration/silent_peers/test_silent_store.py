"""A store falls silent. All kinds of store share these connections, whose own timeouts are too long
here to be what helps.
"""

import asyncio
import socket

import pytest
from aquifer_storage.adapters.s3.client import S3Options
from aquifer_storage.adapters.s3.connections import FAILED_ADDRESSES
from aquifer_storage.adapters.s3.store import S3ObjectStore
from fixtures.network import TcpProxy


@pytest.fixture
async def proxy(s3_server):
    async with TcpProxy(int(s3_server.endpoint.rpartition(":")[2])) as proxy:
        yield proxy


@pytest.fixture
def addresses(proxy, monkeypatch):
    """The addresses of the name `store.test`."""
    found, resolve = [("127.0.0.1", proxy.port)], socket.getaddrinfo

    def getaddrinfo(host, *arguments, **options):
        if host != "store.test":
            return resolve(host, *arguments, **options)
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", address) for address in found]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(FAILED_ADDRESSES, "_failed_s", {})
    return found


@pytest.fixture
def options(s3_server, bucket, addresses):
    return S3Options(
        endpoint="http://store.test:9000",
        bucket=bucket,
        access_key=s3_server.access_key,
        secret_key=s3_server.secret_key,
        connect_timeout_s=100,
        read_timeout_s=100,
        hedge_ratio=0,
    )


@pytest.fixture
async def store(options):
    store = S3ObjectStore(options)
    yield store
    await store.close()


async def test_a_read_outlasts_a_pool_of_forgotten_connections(store, proxy):
    await asyncio.gather(*(store.put(f"key{number}", b"value") for number in range(16)))
    assert proxy.connections > 1
    await proxy.forget()
    assert await asyncio.wait_for(store.get("key0"), 60) == b"value"


@pytest.mark.parametrize("write", ["put", "create"])
async def test_a_silent_address_is_passed_over_and_then_tried_last(store, addresses, write):
    async with TcpProxy(0) as silent, asyncio.timeout(60):
        await silent.vanish()
        addresses.insert(0, ("127.0.0.1", silent.port))
        assert await getattr(store, write)("key", b"value")
        assert store.totals.requests["put_object"] == 1
        assert FAILED_ADDRESSES.ordered(addresses) == addresses[::-1]


@pytest.mark.wide
async def test_a_store_that_is_too_busy_to_read_gets_an_upload_on_a_new_connection(store, proxy):
    proxy.pause()
    asyncio.get_running_loop().call_later(7, proxy.resume)
    await store.put("key", bytes(16 << 20))
    assert store.totals.requests["put_object"] == 1
