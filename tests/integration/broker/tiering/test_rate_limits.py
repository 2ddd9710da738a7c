"""The rate limits of copies and remote reads follow the broker's dynamic settings (KIP-956)."""

from functools import partial
from pathlib import Path

import pytest
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.reads.admission.admission import ReadAdmission
from aquifer_broker.tiering.reads.admission.budget import ReadBudget
from aquifer_broker.tiering.reads.fetch_paths import DirectFetchPath, ManagerFetchPath
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch
from aquifer_core.errors import ErrorReason, QuotaExceededError
from aquifer_core.segment import IsolationLevel
from aquifer_manager.domain.scheduling.tasks import Deferral
from fixtures.broker.tiered_broker import TieredBroker, fill, partition_of
from fixtures.manager.segments import Segment, batch, put
from fixtures.manager.world import SteppedClock
from fixtures.polling import eventually

COPY = "remote.log.manager.copy.max.bytes.per.second"
TIP = partition_of("events")
BATCH = batch(0, 3)
READ = RemoteFetch(
    topic_id_partition=TIP,
    leader_epoch=0,
    fetch_offset=0,
    max_bytes=1 << 20,
    min_one_batch=True,
    isolation=IsolationLevel.READ_UNCOMMITTED,
    lineage=((0, 0),),
    local_log_start_offset=3,
)


async def waits_for_quota(tiered: TieredBroker) -> None:
    await eventually(
        lambda: any(
            each.deferred is Deferral.COPY_QUOTA and each.next_run_in_ms > 100_000
            for each in tiered.manager.task_states()
        )
    )


@pytest.mark.parametrize("afterwards", [{COPY: "1000000000"}, {}], ids=["raised", "deleted"])
async def test_waiting_copies_go_on_when_the_limit_changes(
    tiered: TieredBroker, afterwards: dict[str, str]
) -> None:
    tiered.tiering.reconfigure(tiered.config.with_dynamic({COPY: "1"}))
    hosted = await tiered.create()
    await fill(hosted, 3)
    await waits_for_quota(tiered)
    assert hosted.log.highest_offset_in_remote_storage == 9
    tiered.tiering.reconfigure(tiered.config.with_dynamic(afterwards))
    await tiered.copied(hosted, 29)


async def test_a_new_manager_learns_the_limit_before_it_copies(tmp_path: Path) -> None:
    tiered = TieredBroker(tmp_path)
    tiered.properties[COPY] = "1"
    await tiered.start_manager()
    await tiered.start()
    try:
        await eventually(lambda: tiered.tiering.registered)
        await tiered.stop_manager()
        hosted = await tiered.create()
        await fill(hosted, 3)
        await tiered.start_manager()
        await waits_for_quota(tiered)
        assert hosted.log.highest_offset_in_remote_storage == 9
    finally:
        await tiered.stop()
        await tiered.stop_manager()


@pytest.mark.parametrize("direct", [True, False], ids=["direct", "manager"])
async def test_remote_reads_keep_to_the_current_rate(tiered: TieredBroker, direct: bool) -> None:
    await put(Segment(tip=TIP, batches=(BATCH,)), tiered.storage, tiered.metadata)
    manager: ManagerClient = tiered.tiering.manager
    clock = SteppedClock()
    path = DirectFetchPath(manager, tiered.storage) if direct else ManagerFetchPath(manager)
    budget = ReadBudget(max_reads=10, budget_bytes=1 << 40)
    admission = ReadAdmission(budget, now_s=clock.monotonic_s)
    refusals: list[QuotaExceededError] = []

    async def reads_in_four_seconds(rate: int | None) -> int:
        admission.set_rate(rate)
        refusals.clear()
        for _ in range(32):
            await clock.advance(1 / 8)
            ticket = admission.admit("reader", READ.max_bytes)
            try:
                await admission.run(ticket, partial(path.fetch, READ, 30))
            except QuotaExceededError as error:
                refusals.append(error)
            admission.release(ticket)
        return 32 - len(refusals)

    assert await reads_in_four_seconds(len(BATCH)) == 4
    assert await reads_in_four_seconds(4 * len(BATCH)) == 16
    assert await reads_in_four_seconds(1) == 1
    assert {(each.reason, each.retry_after_ms) for each in refusals} == {
        (ErrorReason.FETCH_QUOTA, 500)
    }
    assert not admission.allows_read_ahead("reader", 1)
    assert await reads_in_four_seconds(None) == 32
    assert admission.allows_read_ahead("reader", 1 << 30)
