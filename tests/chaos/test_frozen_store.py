"""The object store hangs instead of failing: cold readers get an error, and continue when it recovers."""

import asyncio

import pytest
from fixtures.clients.kafka_traffic import assert_same, consume, produce, records_of
from fixtures.polling import eventually
from fixtures.stack.suite import CHAOS_GROUP, RunningSuite
from fixtures.stack.tiered_topic import MakeTopic
from kio.schema.errors import ErrorCode

pytestmark = [pytest.mark.wide, pytest.mark.xdist_group(CHAOS_GROUP)]


async def test_readers_of_a_store_that_hangs_get_a_storage_error(
    chaos_suite: RunningSuite, chaos_topics: MakeTopic
) -> None:
    """Once reads have stalled, every fetch returns KAFKA_STORAGE_ERROR until they recover (SR-19)."""
    topic = await chaos_topics()
    acked = await asyncio.to_thread(produce, chaos_suite.bootstrap, topic.name, records_of(300))
    await topic.until_cold()

    async def told() -> bool:
        return (await topic.fetch(0))[0] is ErrorCode.kafka_storage_error

    with chaos_suite.paused("s3"):
        await eventually(told, timeout_s=60)
        for offset in (0, 0, 1, 60, 0):
            assert await topic.fetch(offset) == (ErrorCode.kafka_storage_error, 0)
    await chaos_suite.wait_ready("s3")

    assert_same(
        await asyncio.to_thread(consume, chaos_suite.bootstrap, topic.name, len(acked)), acked
    )

    async def answered() -> bool:
        error, size_bytes = await topic.fetch(0)
        return error is ErrorCode.none and size_bytes > 0

    await eventually(answered, timeout_s=60)
