"""Keeps a manager's subscriptions equal to a process's partitions."""

from collections.abc import Callable, Iterable

from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_rpc.process.supervised import SupervisedLoop


def subscription_loop(
    metadata: RemoteLogMetadataManager, assigned: Callable[[], Iterable[TopicIdPartition]]
) -> SupervisedLoop:
    """A loop that reports added and removed partitions. Fencing is left to the leaders' tasks."""
    reported: set[TopicIdPartition] = set()

    async def report() -> None:
        nonlocal reported
        current = set(assigned())
        await metadata.on_partition_leadership_changes({}, current - reported)
        await metadata.on_stop_partitions(reported - current)
        reported = current

    return SupervisedLoop("metadata subscriptions", report, interval_s=1.0)
