"""A cold read that ends in a gap continues at the next record, even during local retention."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from pathlib import Path
from typing import Any, cast

import pytest
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.values import FetchIsolation
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.reads.admission.admission import ReadAdmission
from aquifer_broker.tiering.reads.admission.budget import ReadBudget
from aquifer_broker.tiering.reads.fetch_paths import ManagerFetchPath
from aquifer_broker.tiering.reads.interface import RemoteReadRequest
from aquifer_broker.tiering.reads.purgatory import RemoteReads
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch
from aquifer_broker.tiering.reads.remote_log import TieredRemoteLog
from aquifer_broker.tiering.reads.stall_detection import StallDetector
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.ids import KafkaUuid
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_rpc.channel import connect
from fixtures.broker.logs import LogWorkshop, client_batch
from fixtures.manager.segments import Segment, batch, put
from fixtures.manager.service import manager_bench


class OvertakenClient(ManagerClient):
    """Runs a hook between the first response and its delivery to the broker."""

    meanwhile: Callable[[], Awaitable[None]] | None = None

    async def fetch(
        self, request: RemoteFetch, deadline_s: float
    ) -> AsyncGenerator[FetchPlan | bytes | memoryview]:
        async with aclosing(super().fetch(request, deadline_s)) as answers:
            async for answer in answers:
                yield answer
        meanwhile, self.meanwhile = self.meanwhile, None
        if meanwhile is not None:
            await meanwhile()


@pytest.mark.parametrize("isolation", [FetchIsolation.HIGH_WATERMARK, FetchIsolation.TXN_COMMITTED])
async def test_the_record_after_a_gap_is_not_skipped_when_it_leaves_the_local_log(
    workshop: LogWorkshop, tmp_path: Path, isolation: FetchIsolation
) -> None:
    log = await workshop.open(LogConfig(remote_storage_enable=True, local_retention_bytes=1))
    for _ in range(4):
        await log.append(client_batch(), leader_epoch=0)
        await log.roll_active()
    async with (
        manager_bench(tmp_path / "manager") as bench,
        connect(f"127.0.0.1:{bench.manager.server.port}") as channel,
    ):
        client = OvertakenClient(channel, broker_id=1, incarnation=KafkaUuid.random())
        admission = ReadAdmission(ReadBudget(max_reads=10, budget_bytes=1 << 20))
        reads = RemoteReads(ManagerFetchPath(client), admission, deadline_s=60.0)
        remote = TieredRemoteLog(client, reads, cast(Any, None), StallDetector(60.0))
        tip = log.topic_id_partition

        async def copied(segment: Segment) -> None:
            metadata = await put(segment, bench.storage, bench.metadata)
            log.update_highest_offset_in_remote_storage(metadata.end_offset)
            await log.apply_local_retention()

        await copied(Segment(tip=tip, batches=[batch(0)], end_offset=1))
        client.meanwhile = lambda: copied(Segment(tip=tip, batches=[batch(2)]))
        read = await remote.read(
            RemoteReadRequest(
                log=log,
                leader_epoch=0,
                fetch_offset=1,
                max_bytes=1000,
                min_one_batch=True,
                isolation=isolation,
            )
        )
        await reads.close()
        assert log.local_log_start_offset == 3
        records = read.records
        assert not hasattr(records, "pieces")
        assert next(iter_batches(bytes(cast(bytes, records)))).base_offset == 2
