"""Thousands of requests make a broker send only a few calls at a time."""

import asyncio
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from aquifer_broker.cluster.ports import ProducerIdBlock
from aquifer_broker.coordination.producer_ids import ProducerIdAllocator
from aquifer_broker.quotas.cache import QuotaCache
from aquifer_broker.security.cache import AccessCache
from aquifer_broker.tiering.reads.remote_log import TieredRemoteLog
from aquifer_broker.transactions.coordinator import TransactionCoordinator
from aquifer_core.cluster_metadata.access import AccessState
from aquifer_core.cluster_metadata.quotas import QuotaState
from aquifer_core.cluster_metadata.transactions import ProducerIdentity, Transaction
from aquifer_core.errors import UnavailableError

CLIENTS = 2_500


class Service:
    """Counts calls. Each takes a few iterations of the loop, and has the result from when it began."""

    def __init__(self, result=lambda: None):
        self.result = result
        self.calls = self.running = self.peak = 0

    async def call(self, *_, **__):
        self.calls += 1
        self.running += 1
        self.peak = max(self.peak, self.running)
        try:
            result = self.result()
            for _ in range(5):
                await asyncio.sleep(0)
            return result
        finally:
            self.running -= 1

    async def stream(self, *_, **__):
        for item in await self.call() or ():
            yield item


async def from_all_clients(request, **options):
    return await asyncio.gather(*(request() for _ in range(CLIENTS)), **options)


def access_cache(service):
    cache = AccessCache([], allow_by_default=False)
    cache.store = SimpleNamespace(sync=service.call)
    return cache


@pytest.mark.parametrize(
    ("method", "arguments", "limit"),
    [("offset_for_timestamp", [0], 64), ("max_timestamps", [], 16), ("record_log_start", [0], 64)],
)
async def test_requests_share_the_limits_of_the_remote_log(method, arguments, limit):
    service = Service()
    calls = SimpleNamespace(
        find_offset=service.call,
        list_remote_log_segments=service.stream,
        earliest_log_offset=service.call,
        update_earliest_log_offset=service.call,
    )
    remote = TieredRemoteLog(calls, None, None, None, calls)
    log = SimpleNamespace(
        topic_id_partition=None,
        leader_epochs=SimpleNamespace(as_map=dict),
        log_start_offset=1,
        local_log_start_offset=2,
    )
    await from_all_clients(lambda: getattr(remote, method)(log, *arguments))
    assert service.peak == limit
    assert service.calls >= CLIENTS


async def test_listings_of_transactions_share_a_scan():
    state = Transaction(transactional_id="a", producer=ProducerIdentity(1, 0), timeout_ms=1)
    service = Service(lambda: [[state]])
    coordinator = TransactionCoordinator(
        SimpleNamespace(scan=service.stream),
        None,
        view=None,
        placement=Mock(refusal=lambda _: None),
        producer_ids=None,
        markers=None,
        clock=Mock(),
    )
    assert await from_all_clients(coordinator.describe_all) == [[state]] * CLIENTS
    assert service.calls == 1


async def test_producers_that_wait_for_ids_get_distinct_ones():
    service = Service(lambda: ProducerIdBlock(first_id=1000 * service.calls, count=1000))
    ids = ProducerIdAllocator(SimpleNamespace(allocate_producer_ids=service.call), 1)
    assert len(set(await from_all_clients(ids.allocate))) == CLIENTS
    assert (service.calls, service.peak) == (3, 1)


async def test_producers_that_wait_for_ids_share_a_failure():
    service = Service(Mock(side_effect=UnavailableError("down")))
    ids = ProducerIdAllocator(SimpleNamespace(allocate_producer_ids=service.call), 1)
    results = await from_all_clients(ids.allocate, return_exceptions=True)
    assert all(isinstance(result, UnavailableError) for result in results)
    assert service.calls == 1


async def test_readers_of_acls_share_a_call():
    service = Service(lambda: AccessState(version=7, suspended=False))
    states = await from_all_clients(access_cache(service).latest)
    assert {state.version for state in states} == {7}
    assert service.calls == 1


async def test_a_reader_of_acls_does_not_join_a_call_that_has_begun():
    service = Service(lambda: AccessState(version=service.calls, suspended=False))
    cache = access_cache(service)
    first = asyncio.create_task(cache.refresh())
    while not service.running:  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert (await cache.refresh()).version == 2
    assert (await first).version == 1


async def test_readers_of_quotas_share_a_call():
    service = Service(lambda: QuotaState(version=1, quotas={}))
    cache = QuotaCache(SimpleNamespace(sync_quotas=service.call), Mock(), Mock())
    assert await from_all_clients(cache.latest) == [{}] * CLIENTS
    assert service.calls == 1
