"""The request of a remote fetch."""

from dataclasses import dataclass

from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_core.segment import IsolationLevel


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchRequest:
    """A broker's remote fetch request.

    Attributes:
        leader_epoch: the epoch of `fetch_offset` in the broker's lineage.
        max_bytes: at least 1.
        lineage: the leader's epochs, for gaps at a segment's end and for aborted transactions.
        reach_bytes: bytes that a reusable plan should cover; 0 for a single-use plan.
        fresh: bypass caches, because an earlier plan named a missing segment.
        local_log_start_offset: the broker looks up offsets from here on itself; None if not
            provided.
        of_read_replica: the broker is a read replica, whose reads must not steer the remote index
            or use the cluster's quota.
    """

    topic_id_partition: TopicIdPartition
    leader_epoch: int
    fetch_offset: int
    max_bytes: int
    min_one_batch: bool = True
    isolation_level: IsolationLevel = IsolationLevel.READ_UNCOMMITTED
    lineage: tuple[LeaderEpochEntry, ...] = ()
    reach_bytes: int = 0
    fresh: bool = False
    local_log_start_offset: int | None = None
    of_read_replica: bool = False

    def epochs(self) -> LeaderEpochCache:
        """The lineage, or just the request's epoch if none was given."""
        return LeaderEpochCache(
            self.lineage or (LeaderEpochEntry(self.leader_epoch, self.fetch_offset),)
        )
