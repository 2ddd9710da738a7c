"""Keeps a RemoteLogMetadataManager subscribed to exactly the partitions that a process is assigned."""

from collections.abc import Callable, Iterable

from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_rpc.process.supervised import SupervisedLoop


def subscription_loop(
    metadata: RemoteLogMetadataManager,
    assigned: Callable[[], Iterable[TopicIdPartition]],
    version: Callable[[], object] = object,
) -> SupervisedLoop:
    """Returns a loop that keeps `metadata` subscribed to the partitions that `assigned` returns.

    The loop reports this process as a follower of each new partition. Reporting it as the leader
    would also fence older leaders, which is left to the leader's own tasks.

    Args:
        version: returns a value that changes whenever the assignment changes. While the value stays
            the same, the loop skips its work. The default, `object`, returns a new value each time.
    """
    reported: set[TopicIdPartition] = set()
    reported_version = object()

    async def report() -> None:
        nonlocal reported, reported_version
        if (current_version := version()) == reported_version:
            return
        current = set(assigned())
        await metadata.on_partition_leadership_changes({}, current - reported)
        await metadata.on_stop_partitions(reported - current)
        reported, reported_version = current, current_version

    return SupervisedLoop("metadata subscriptions", report, interval_s=1.0)
