"""Opens tails for the requests that need them, and waits until those tails are current.

A *tail* is the in-memory log of a partition that has no replicas on disk.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable

from aquifer_core.ids import TopicIdPartition

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting.backlog import Backlog
from aquifer_broker.hosting.partition import LogKind, Partition
from aquifer_broker.log.presence import LIVE

CatchUp = Callable[[Collection[TopicIdPartition]], Awaitable[Collection[TopicIdPartition]]]
"""Waits until tails have all that their origin had at the call, and returns the partitions that do not."""


class Demand:
    """The coordinated partitions that must get a tail on this broker, wherever their homes are.

    A partition is *demanded* from the first request for it until its tail is open. The components
    that fill tails start after the partitions are hosted, so they register their `CatchUp` here.
    """

    def __init__(
        self, view: ClusterView, backlog: Backlog, hosted: Callable[[str, int], Partition | None]
    ) -> None:
        """`hosted` looks up a partition by its topic's name and its number."""
        self._view = view
        self._backlog = backlog
        self._hosted = hosted
        self._demanded: set[TopicIdPartition] = set()
        self._catch_up_followed: CatchUp | None = None
        self._catch_up_linked: CatchUp | None = None

    def __contains__(self, partition: TopicIdPartition) -> bool:
        return partition in self._demanded

    def add(self, partition: TopicIdPartition) -> None:
        """Demands a partition, without making it due. Idempotent."""
        self._demanded.add(partition)

    def discard(self, partition: TopicIdPartition) -> None:
        """Ends the demand for a partition. Idempotent."""
        self._demanded.discard(partition)

    def register_follower(self, catch_up: CatchUp) -> None:
        """Registers the component that follows the journal or, in a read replica, the source."""
        self._catch_up_followed = catch_up

    def register_link_follower(self, catch_up: CatchUp) -> None:
        """Registers the component that follows the segments which links copy."""
        self._catch_up_linked = catch_up

    async def catch_up(self, topics: Iterable[tuple[str, Iterable[int]]]) -> set[tuple[str, int]]:
        """Waits until the tails of the partitions have all that was acknowledged before the call.

        A coordinated partition without a tail is demanded, so that it gets one. Unknown partitions
        and topics with replicas on disk are skipped.

        Args:
            topics: Pairs of a topic name and partition numbers.

        Returns:
            The topic name and number of each partition whose tail did not catch up.
        """
        if self._catch_up_followed is None:
            return set()
        # The tails of linked partitions follow the segments that a link copies. The other tails
        # follow the journal or, in a read replica, the source cluster.
        followed: set[TopicIdPartition] = set()
        linked: set[TopicIdPartition] = set()
        for name, numbers in topics:
            topic = self._view.topic(name)
            if topic is None or (kind := LogKind.of_topic(topic.configs)) is LogKind.REPLICA:
                continue
            partitions = [topic.id_of(number) for number in set(numbers) if topic.partition(number)]
            if kind is LogKind.LINKED:
                linked.update(partitions)
            else:
                followed.update(partitions)
            if kind is not LogKind.READ_ONLY:  # A read replica's follower opens its own tails.
                for partition in partitions:
                    self._keep_or_open(partition)
        behind = list(await self._catch_up_followed(followed)) if followed else []
        if linked:
            # Until their follower has registered, all linked partitions count as behind.
            behind += await self._catch_up_linked(linked) if self._catch_up_linked else linked
        return {(partition.topic, partition.partition) for partition in behind}

    def _keep_or_open(self, partition: TopicIdPartition) -> None:
        """Marks a partition's tail as in use, or has the reconciler open one if there is none."""
        if (hosted := self._hosted(partition.topic, partition.partition)) is not None:
            hosted.was_read = True
        elif partition not in self._demanded:
            self._demanded.add(partition)
            self._backlog.retry(partition, LIVE)
