"""What a topic will store if its write rate lasts. docs/use/cost.md gives the formulas."""

from typing import Final

from aquifer_admin.cluster.retention import Limit
from aquifer_admin.costs.rates import WriteRate

HORIZON_S: Final = 365 * 86_400
"""A topic that has not filled its retention by then is priced at the size that it has then."""


def projected_bytes(rate: WriteRate, limit: Limit, segment: Limit | None = None) -> float:
    """Returns the size of one replica of all of a topic's partitions once they have filled `limit`.

    A partition grows for at most `HORIZON_S`. An idle partition keeps its size, as far as the limit
    allows.

    Args:
        segment: the limit at which segments roll; given only for a log on disk. Such a log is
            deleted in whole segments, so on average it holds half a segment more than `limit`. The
            bucket needs no such addition, because it lacks the active segment.
    """
    total = 0.0
    for bytes_per_s, retained_bytes in rate.partitions:
        if bytes_per_s:
            full_bytes = _filled(bytes_per_s, limit)
            if segment:
                full_bytes += _filled(bytes_per_s, segment) / 2
            total += min(full_bytes, retained_bytes + bytes_per_s * HORIZON_S)
        elif limit.age_ms > (rate.window_ms or 0):
            # The partition is idle. Its records are taken to be as old as the window over which
            # the rate was averaged, so a shorter retention would keep none of them.
            total += min(retained_bytes, limit.size_bytes)
    return total


def _filled(bytes_per_s: float, limit: Limit) -> float:
    return min(bytes_per_s * limit.age_ms / 1000, limit.size_bytes)
