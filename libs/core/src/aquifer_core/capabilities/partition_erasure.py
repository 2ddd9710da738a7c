"""Optional RemoteStorageManager capability: deleting the objects of a partition that metadata does not list."""

from typing import Protocol, runtime_checkable

from aquifer_core.ids import TopicIdPartition


@runtime_checkable
class PartitionErasure(Protocol):
    """Finds a partition's objects by listing the store."""

    async def delete_remains(
        self, topic_id_partition: TopicIdPartition, *, superseded: bool = False
    ) -> None:
        """Erases every segment that the store still has of a partition, whole or not, if its topic
        is deleted for good. Idempotent.

        With `superseded`, it erases a live partition's data that has no manifest and whose offsets
        are in other segments.
        """
        ...
