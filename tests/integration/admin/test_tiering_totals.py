"""`status` lists partitions briefly, and still counts every one that needs attention."""

from dataclasses import replace

import pytest
from aquifer.manager.v1 import remote_log_manager_service_pb2 as pb
from aquifer_rpc.convert import tip_to_pb
from fixtures.manager.service import manager_bench
from fixtures.manager.world import Fault, SimulatedLog, partition
from fixtures.polling import eventually

pytestmark = pytest.mark.wide

TIPS = [partition(number=number) for number in range(3)]


@pytest.fixture
def admin(admin_suite):
    return admin_suite.admin


async def lead(bench, epoch=0):
    logs = [bench.broker.add(SimulatedLog(each, leader_epoch=epoch)) for each in TIPS]
    await bench.register()
    await bench.lead(*TIPS, epoch=epoch)
    return logs


async def totals(admin, *benches):
    managers = ",".join(f"127.0.0.1:{each.manager.server.port}" for each in benches)
    return (await replace(admin, manager=managers).run("status", "--json")).document["partitions"]


async def test_paused_and_lagging_partitions_are_listed_in_full(admin, tmp_path):
    async with manager_bench(tmp_path) as bench:
        await bench.stub.PauseTasks(pb.PauseTasksRequest(partitions=[tip_to_pb(TIPS[1])]))
        *_, lagging = await lead(bench)
        lagging.roll(1, records=3, size_bytes=1000)
        lagging.last_stable_offset = 0  # holds the copy back without a failure
        await bench.describe(TIPS[2])

        brief, full = [
            page async for page in bench.stub.ListPartitions(pb.ListPartitionsRequest(brief=True))
        ]
        found = await totals(admin, bench)

    assert [(each.partition, each.leader) for each in brief.up_to_date] == [(0, True)]
    assert [each.topic_id_partition.partition for each in full.partitions] == [1, 2]
    assert (found["managed_partitions"], found["paused_partitions"]) == (3, 1)
    assert (found["copy_lag_bytes"], found["failing_partitions"]) == (1000, 0)


async def test_a_failing_task_counts_without_copy_lag(admin, tmp_path):
    async with manager_bench(tmp_path) as bench:
        bench.broker.faults.inject("describe_logs", Fault(times=10**6))
        await lead(bench)

        async def are_failing():
            found = await totals(admin, bench)
            return (found["failing_partitions"], found["copy_lag_bytes"]) == (3, 0)

        await eventually(are_failing)


@pytest.mark.parametrize(("epoch", "paused"), [(0, 0), (2, 3)])
async def test_a_partition_counts_once_as_its_latest_manager_has_it(admin, tmp_path, epoch, paused):
    async with manager_bench(tmp_path / "a") as one, manager_bench(tmp_path / "b") as other:
        await one.stub.PauseTasks(pb.PauseTasksRequest(topics=[TIPS[0].topic]))
        await lead(one, epoch)
        await lead(other, 1)

        found = await totals(admin, one, other)

    assert (found["managed_partitions"], found["paused_partitions"]) == (3, paused)
