"""Retention passes that meet future timestamps or a deleted log."""

import os

import pytest
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.manager import LogManager
from aquifer_core.ids import TopicIdPartition
from fixtures.broker.logs import NOW_MS, TOPIC_ID, client_batch
from structlog.testing import capture_logs


@pytest.mark.parametrize(
    ("tiered", "copied", "deleted"), [(True, 0, 1), (True, -1, 0), (False, -1, 0)]
)
async def test_future_timestamp_keeps_only_the_sole_copy(workshop, tiered, copied, deleted):
    log = await workshop.open(LogConfig(remote_storage_enable=tiered, retention_ms=1000))
    await log.append(client_batch(timestamp_ms=NOW_MS + 3_000_000), leader_epoch=0)
    await log.roll_active()
    os.utime(min(log.directory.glob("*.log")), (NOW_MS / 1000,) * 2)
    log.update_highest_offset_in_remote_storage(copied)
    assert await log.apply_local_retention() == 0
    workshop.clock.now += 1001
    assert await log.apply_local_retention() == deleted
    assert log.log_start_offset == 0


async def test_log_deleted_during_a_pass_is_not_an_error(tmp_path):
    async with LogManager([tmp_path], broker_id=1, cluster_id="c") as logs:
        log = await logs.open_log(TopicIdPartition(TOPIC_ID, "t", 0))
        await log.retire()
        with capture_logs() as lines:
            assert await logs._maintenance.run_retention() == 0
    assert not [line for line in lines if line["log_level"] != "debug"]


async def test_retention_pass_keeps_the_state_of_a_producer_with_old_timestamps(tmp_path):
    async with LogManager([tmp_path], broker_id=1, cluster_id="c") as logs:
        log = await logs.open_log(TopicIdPartition(TOPIC_ID, "t", 0), LogConfig(retention_ms=-1))
        batch = client_batch(producer_id=1, epoch=0, sequence=0)
        await log.append(batch, leader_epoch=0)
        await logs._maintenance.run_retention()
        assert (await log.append(batch, leader_epoch=0)).duplicate
