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
    """Returns a loop that tells `metadata` about the partitions that `assigned` gains and loses.

    New partitions are reported as followed, because fencing is left to the leaders' tasks.

    The partitions are compared only when the result of `version` changes. The default returns a new
    object each time, so they are always compared.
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
