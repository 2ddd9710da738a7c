"""After a partition's only disk is lost and given up, its log resumes after the remote data, all of
which stays readable.
"""

import asyncio
import shutil
from collections.abc import Sequence
from typing import Any, Final

import pytest
from aquifer.manager.v1 import remote_log_manager_service_pb2 as pb
from fixtures.clients.kafka_traffic import Record, assert_same, consume, produce, records_of
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand
from fixtures.stack.suite import CHAOS_GROUP, RunningSuite
from fixtures.stack.tiered_topic import MakeTopic, TieredTopic
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.xdist_group(CHAOS_GROUP)

WAITING_S: Final = 120.0


async def push(topic: TieredTopic, count: int, seed: int) -> list[Record]:
    """Produce with an idempotent producer, which waits for the leader as long as it takes."""
    return await asyncio.to_thread(
        produce,
        topic.suite.bootstrap,
        topic.name,
        records_of(count, seed=seed),
        enable_idempotence=True,
    )


async def check(topic: TieredTopic, expected: Sequence[Record]) -> None:
    """Assert that a consumer gets exactly these from the first offset on."""
    consumed = await asyncio.to_thread(
        consume, topic.suite.bootstrap, topic.name, len(expected), start=expected[0].offset
    )
    assert_same(consumed, list(expected))


async def give_up(topic: TieredTopic) -> int:
    """Gives up the broker's missing logs once the topic's is among them, and returns where that one resumes."""
    command = AdminCommand(metadata=topic.suite.stack.address("metadata"))

    async def listed() -> dict[str, Any] | None:
        logs = (await command.json("brokers", "accept-loss", "1"))["logs"]
        return next((log for log in logs if log["topic"] == topic.name), None)

    log = await eventually(listed)
    await command.json("brokers", "accept-loss", "1", "--apply")
    return int(max(log["kept_end_offset"], log["known_end_offset"]))


async def test_a_leader_with_an_empty_disk_resumes_after_the_last_remote_record(
    chaos_suite: RunningSuite, chaos_topics: MakeTopic
) -> None:
    """Killed, its whole log dir gone: consumers get all remote records, then the new ones (Kafka's
    TierStateMachine).
    """
    topic = await chaos_topics()
    acked = await push(topic, 300, seed=0)
    before = await topic.until_cold()
    stored = {each.segment_id for each in await topic.segments()}
    async with chaos_suite.down("broker-1"):
        shutil.rmtree(topic.folder().parent)

    resumed = await give_up(topic)
    more = await push(topic, 300, seed=1)

    kept = acked[: before.tiered + 1]
    assert before.tiered < resumed <= len(acked)
    assert [record.offset for record in more] == list(range(resumed, resumed + 300))
    await check(topic, kept + more)
    await topic.until_cold()
    await topic.until_ran(pb.TASK_TYPE_EXPIRATION, times=3)
    await check(topic, kept + more)
    assert stored <= {each.segment_id for each in await topic.segments()}
    assert (await topic.offsets()).log_start == 0


@pytest.mark.wide
async def test_a_leader_with_an_empty_disk_waits_for_remote_storage(
    chaos_suite: RunningSuite, chaos_topics: MakeTopic
) -> None:
    """Until then clients get a retriable error, and topics with intact logs are served."""
    lost, intact = await chaos_topics(), await chaos_topics()
    acked = await push(lost, 300, seed=0)
    before = await lost.until_cold()
    await push(intact, 10, seed=1)
    async with chaos_suite.down("storage"):
        async with chaos_suite.down("broker-1"):
            shutil.rmtree(lost.folder())
        assert (await lost.fetch(0))[0] is ErrorCode.kafka_storage_error
        resumed = await give_up(lost)

        async def is_recovering() -> bool:
            return (await lost.fetch(0))[0] is ErrorCode.not_leader_or_follower

        await eventually(is_recovering)
        with pytest.raises(AssertionError, match="not_leader_or_follower"):
            await lost.offsets()
        assert [each.offset for each in await push(intact, 10, seed=2)] == list(range(10, 20))
        assert (await lost.fetch(before.end))[0] is ErrorCode.not_leader_or_follower

    more = await asyncio.wait_for(push(lost, 100, seed=3), WAITING_S)

    assert more[0].offset == resumed > before.tiered
    await check(lost, acked[: before.tiered + 1] + more)
