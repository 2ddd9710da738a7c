"""The answers of `aquifer why` as a topic's page shows them."""

from collections.abc import Sequence
from dataclasses import replace

from aquifer_admin.output.kinds import Kind
from aquifer_admin.segments.explanations import Explanation, as_diskless


def shown_explanations(
    rows: Sequence[Explanation], kind: Kind, *, has_outage: bool
) -> list[Explanation]:
    """Rewords the findings that would mislead. A trial read can be served from a cache while the store is down."""

    def shown(row: Explanation) -> Explanation:
        if row.finding == "readable" and has_outage:
            return replace(row, finding="not_checked", text="something is down, so reads may fail")
        return as_diskless(row) if kind in (Kind.LEADER_BASED, Kind.COORDINATED) else row

    return list(map(shown, rows))
