"""kill -9 of every process, and of all at once, in the middle of producing, copying and reading."""

import asyncio
from functools import partial

import pytest
from fixtures.clients.kafka_traffic import assert_same, consume
from fixtures.clients.steady_traffic import SteadyTraffic
from fixtures.polling import eventually
from fixtures.stack.suite import CHAOS_GROUP, RunningSuite
from fixtures.stack.tiered_topic import MakeTopic

# Late writes to the store are awaited at the end.
pytestmark = [pytest.mark.xdist_group(CHAOS_GROUP), pytest.mark.timeout(420)]

PROCESSES = ("broker-1", "storage", "manager", "metadata", "postgres", "s3")
VICTIMS = (*(pytest.param((each,), marks=pytest.mark.wide) for each in PROCESSES), PROCESSES)
KILLS = 2


@pytest.mark.parametrize("victims", VICTIMS, ids=" ".join)
async def test_no_acknowledged_record_is_lost_doubled_or_changed(
    chaos_suite: RunningSuite, chaos_topics: MakeTopic, victims: tuple[str, ...]
) -> None:
    """Clients recover from any crash, and partial work is cleaned up (SR-16, SR-36)."""
    topic = await chaos_topics()
    with SteadyTraffic(chaos_suite.bootstrap, topic.name) as traffic:
        await eventually(lambda: traffic.progress() >= (100, 1), timeout_s=120)
        for _ in range(KILLS):
            before = traffic.progress()
            await asyncio.gather(*map(chaos_suite.kill, victims))
            await asyncio.gather(*map(chaos_suite.wait_ready, victims))
            await eventually(partial(traffic.has_gone_on, before), timeout_s=120)
    acked = traffic.acked
    assert [record.offset for record in acked] == list(range(len(acked)))
    await topic.until_cold()
    assert_same(
        await asyncio.to_thread(consume, chaos_suite.bootstrap, topic.name, len(acked)), acked
    )
