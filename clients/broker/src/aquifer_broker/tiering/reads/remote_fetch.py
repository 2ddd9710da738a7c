"""The request of a remote fetch."""

from dataclasses import dataclass, replace

from aquifer_core.ids import TopicIdPartition
from aquifer_core.leader_epoch import LeaderEpochCache, LeaderEpochEntry
from aquifer_core.segment import IsolationLevel


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteFetch:
    """A remote read. `lineage` has the leader's epochs, and `leader_epoch` is the one that holds `fetch_offset`.

    Attributes:
        local_log_start_offset: start of the local log. A read made with another value may lack
            aborted transactions that are no longer local.
        rest_bytes: a segment with at most this much left is read to its end, even beyond
            `max_bytes`.
    """

    topic_id_partition: TopicIdPartition
    leader_epoch: int
    fetch_offset: int
    max_bytes: int
    min_one_batch: bool
    isolation: IsolationLevel
    lineage: tuple[tuple[int, int], ...]
    local_log_start_offset: int
    rest_bytes: int = 0

    @property
    def max_result_bytes(self) -> int:
        """Maximum size of the result, except for an oversized first batch."""
        return max(self.max_bytes, self.rest_bytes)

    @property
    def epochs(self) -> list[LeaderEpochEntry]:
        return [LeaderEpochEntry(*entry) for entry in self.lineage]


def following(request: RemoteFetch, offset: int) -> RemoteFetch | None:
    """The next sequential read; None at the end of the remote log."""
    epoch = LeaderEpochCache(request.epochs).epoch_for_offset(offset)
    if offset >= request.local_log_start_offset or epoch is None:
        return None
    return replace(request, leader_epoch=epoch, fetch_offset=offset)
