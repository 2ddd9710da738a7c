"""Subscriptions to the metadata topic are compared only after a change."""

from aquifer_client.topic_metadata.subscriptions import subscription_loop
from aquifer_core.fakes.remote_log_metadata import InMemoryRemoteLogMetadataManager
from fixtures.polling import eventually


async def test_partitions_are_listed_once_for_each_version() -> None:
    versions, listed = iter([1, 1, 1, 2, 2]), []
    seen = []

    def version() -> int:
        seen.append(next(versions, 2))
        return seen[-1]

    def assigned() -> list:
        listed.append(seen[-1])
        return []

    async with subscription_loop(InMemoryRemoteLogMetadataManager(), assigned, version) as loop:
        await eventually(lambda: loop.wake() or len(seen) >= 5)
    assert listed == [1, 2]
