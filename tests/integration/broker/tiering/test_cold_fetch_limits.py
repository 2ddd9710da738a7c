"""Fetch limits apply to remote reads too, and the first batch is always returned (KIP-74)."""

from types import SimpleNamespace
from typing import cast

import pytest
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.handlers.fetch.read import FetchPass, FetchTarget, PartitionRead
from aquifer_broker.handlers.fetch.remote import read_remote
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.log.values import FetchIsolation
from aquifer_broker.protocol.budget import ResponseBudget
from aquifer_core.formats.batches.record_batch import iter_batches
from fixtures.broker.tiered_broker import TieredBroker, fill
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode


@pytest.fixture
async def cold(tiered: TieredBroker) -> Partition:
    """A partition whose first two segments are remote only."""
    hosted = await tiered.create(local_retention_bytes="1")
    await fill(hosted, 3)
    await tiered.copied(hosted, 29)

    async def is_remote_only() -> bool:
        await hosted.log.apply_local_retention()
        return hosted.log.local_log_start_offset == 20

    await eventually(is_remote_only)
    return hosted


async def fetch(
    tiered: TieredBroker,
    hosted: Partition,
    max_bytes: int,
    partition_max_bytes: int,
    throttle_ms: int = 0,
) -> tuple[list[PartitionRead], list[list[int]]]:
    """Fetch offset 0 and offset 10 of the partition in one request; return the reads and what came."""
    services = cast(
        BrokerServices,
        SimpleNamespace(
            view=ClusterView(),
            partitions=tiered.partitions,
            remote=tiered.tiering.remote_log,
            response_budget=ResponseBudget(1 << 30),
            config=SimpleNamespace(remote_fetch_max_wait_ms=60_000),
        ),
    )
    fetch_pass = FetchPass(
        services,
        isolation=FetchIsolation.HIGH_WATERMARK,
        max_bytes=max_bytes,
    )
    reads = [
        await fetch_pass.read(
            FetchTarget(
                topic=hosted.topic_id_partition,
                partition=0,
                fetch_offset=offset,
                max_bytes=partition_max_bytes,
            )
        )
        for offset in (0, 10)
    ]
    assert await read_remote(services, reads) == throttle_ms
    return reads, [
        [batch.base_offset for batch in iter_batches(bytes(b"".join(_pieces(read))))]
        for read in reads
    ]


def _pieces(read: PartitionRead) -> list[bytes | memoryview]:
    records = read.records
    return list(getattr(records, "pieces", [records]))


@pytest.mark.parametrize(
    ("max_bytes", "partition_max_bytes"), [(0, 1 << 20), (1 << 20, 0), (0, 0), (1, 1)]
)
async def test_a_client_that_allows_no_bytes_gets_the_first_cold_batch(
    tiered: TieredBroker, cold: Partition, max_bytes: int, partition_max_bytes: int
) -> None:
    reads, offsets = await fetch(tiered, cold, max_bytes, partition_max_bytes)
    assert {read.error for read in reads} == {ErrorCode.none}
    assert offsets == [[0], []]


async def test_fetch_fills_both_limits(tiered: TieredBroker, cold: Partition) -> None:
    _, offsets = await fetch(tiered, cold, 1 << 20, 1 << 18)
    assert offsets == [[0, 2, 4, 6, 8], [10, 12, 14, 16, 18]]


async def test_fetches_follow_the_dynamic_rate_limit(tiered: TieredBroker, cold: Partition) -> None:
    """KIP-956: the first read is paid off after minutes, unless the limit is removed."""
    key = "remote.log.manager.fetch.max.bytes.per.second"
    tiered.tiering.reconfigure(tiered.config.with_dynamic({key: "1"}))
    _, offsets = await fetch(tiered, cold, 1 << 20, 1 << 18, throttle_ms=500)
    assert [] in offsets
    reads, offsets = await fetch(tiered, cold, 1 << 20, 1 << 18, throttle_ms=500)
    assert [] in offsets
    assert {read.error for read in reads} == {ErrorCode.none}
    tiered.tiering.reconfigure(tiered.config)
    _, offsets = await fetch(tiered, cold, 1 << 20, 1 << 18)
    assert all(offsets)
