"""The manager's plan for a remote fetch."""

from dataclasses import dataclass

from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.segment import RemoteLogSegmentMetadata


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchPlan:
    """Plan to read at most `max_bytes` of `segment` from `fetch_offset`.

    Attributes:
        segment: None when no batch at or after the offset is remote.
        fetch_offset: differs from the request's after a gap.
        aborted: aborted transactions of remote segments in the range. Their `last_stable_offset`
            is not sent, so a broker sees -1.
        next_segment: for read-ahead, when the offset is near the segment's end.
        reusable: whether `segment` and `following` may be read without another plan.
        following: the contiguous segments after this one.
    """

    segment: RemoteLogSegmentMetadata | None
    fetch_offset: int
    max_bytes: int
    aborted: tuple[AbortedTransaction, ...] = ()
    next_segment: RemoteLogSegmentMetadata | None = None
    reusable: bool = False
    following: tuple[RemoteLogSegmentMetadata, ...] = ()
