"""Offsets by time while local retention moves the boundary between the tiers (SR-26, Kafka's ListOffsets)."""

from pathlib import Path
from typing import Any, cast

import pytest
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.values import TimestampAndOffset
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.reads.remote_log import TieredRemoteLog
from aquifer_broker.tiering.reads.stall_detection import StallDetector
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.channel import connect
from fixtures.broker.logs import NOW_MS, LogWorkshop, client_batch
from fixtures.manager.segments import Segment, batch, put
from fixtures.manager.service import manager_bench


class OvertakenClient(ManagerClient):
    """Applies local retention while the first response is in flight."""

    def __init__(self, log: PartitionLog, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._log = log

    async def find_offset(self, *args: Any, **kwargs: Any) -> TimestampAndOffset | None:
        found = await super().find_offset(*args, **kwargs)
        await self._log.apply_local_retention()
        return found


async def test_a_record_that_leaves_the_local_log_during_the_lookup_is_found(
    workshop: LogWorkshop, tmp_path: Path
) -> None:
    """It was not asked for remotely, because it was local, and it is not local any more."""
    log = await workshop.open(LogConfig(remote_storage_enable=True, local_retention_bytes=1))
    for offset in range(3):
        await log.append(client_batch(timestamp_ms=NOW_MS + offset), leader_epoch=0)
        await log.roll_active()
    async with (
        manager_bench(tmp_path / "manager") as bench,
        connect(f"127.0.0.1:{bench.manager.server.port}") as channel,
    ):
        for offset in range(2):
            segment = Segment(
                tip=log.topic_id_partition, batches=[batch(offset, timestamp_ms=NOW_MS + offset)]
            )
            await put(segment, bench.storage, bench.metadata)
        log.update_highest_offset_in_remote_storage(0)
        assert await log.apply_local_retention() == 1
        log.update_highest_offset_in_remote_storage(1)

        client = OvertakenClient(log, channel, broker_id=1, incarnation=KafkaUuid.random())
        remote = TieredRemoteLog(client, cast(Any, None), cast(Any, None), StallDetector(5.0))
        found = await remote.offset_for_timestamp(log, NOW_MS + 1)
        if found is None:
            found = await log.offset_for_timestamp(NOW_MS + 1)

        assert log.local_log_start_offset == 2
        assert found is not None
        assert (found.offset, found.timestamp_ms) == (1, NOW_MS + 1)


async def test_a_lost_segment_fails_only_its_own_searches_and_is_named(
    workshop: LogWorkshop, tmp_path: Path
) -> None:
    log = await workshop.open(LogConfig(remote_storage_enable=True, local_retention_bytes=1))
    async with (
        manager_bench(tmp_path / "manager") as bench,
        connect(f"127.0.0.1:{bench.manager.server.port}") as channel,
    ):
        for offset in range(3):
            await log.append(client_batch(timestamp_ms=NOW_MS + offset), leader_epoch=0)
            await log.roll_active()
            segment = Segment(
                tip=log.topic_id_partition, batches=[batch(offset, timestamp_ms=NOW_MS + offset)]
            )
            stored = await put(segment, bench.storage, bench.metadata)
            if offset == 1:
                await bench.storage.delete_log_segment_data(stored)
        await log.append(client_batch(timestamp_ms=NOW_MS + 3), leader_epoch=0)
        log.update_highest_offset_in_remote_storage(2)
        assert await log.apply_local_retention() == 3

        client = ManagerClient(channel, broker_id=1, incarnation=KafkaUuid.random())
        remote = TieredRemoteLog(client, cast(Any, None), None, StallDetector(5.0), bench.metadata)
        for offset in (0, 2):
            assert (await remote.offset_for_timestamp(log, NOW_MS + offset)).offset == offset
        assert log.losses.unreadable(0) is None
        with pytest.raises(RemoteResourceNotFoundError):
            await remote.offset_for_timestamp(log, NOW_MS + 1)
        assert log.losses.unreadable(0)[0] == 1
