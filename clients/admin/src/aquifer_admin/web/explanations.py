"""The answers of `aquifer why` as a topic's page shows them."""

from collections.abc import Sequence
from dataclasses import replace

from aquifer_admin.output.kinds import Kind
from aquifer_admin.segments.explanations import Explanation, as_diskless


def shown_explanations(
    rows: Sequence[Explanation], kind: Kind, *, has_outage: bool
) -> list[Explanation]:
    """Returns `rows` with the findings reworded that would mislead on the page.

    An offset is not called readable during an outage, because the trial read behind that finding
    may have come from a cache. For a diskless topic, no finding says that records are still on
    local disks.
    """

    def shown(row: Explanation) -> Explanation:
        if row.finding == "readable" and has_outage:
            return replace(row, finding="not_checked", text="something is down, so reads may fail")
        return as_diskless(row) if kind in (Kind.LEADER_BASED, Kind.COORDINATED) else row

    return list(map(shown, rows))
