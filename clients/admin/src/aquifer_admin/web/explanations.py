"""The answers of `aquifer why` as a topic's page shows them."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from aquifer_admin.costs.extents import Kind
from aquifer_admin.segments.explanations import Explanation

_COPIED: Final = ("BROKER_NOT_TOLD", "LOCAL_RETENTION_DUE", "LOCAL_RETENTION_NOT_REACHED")


def shown_explanations(
    rows: Sequence[Explanation], kind: Kind, *, has_outage: bool
) -> list[Explanation]:
    """Rewords the findings that would mislead.

    A trial read can be served from a cache while the store is down. Diskless records are in WAL files, not on disks, until they are tiered.
    """

    def shown(row: Explanation) -> Explanation:
        if row.finding == "readable" and has_outage:
            return replace(row, finding="not_checked", text="a service is down, so reads may fail")
        if row.finding == "still_local" and kind in (Kind.DISKLESS, Kind.COORDINATED):
            return replace(row, finding="tiered" if row.reason in _COPIED else "not_yet_tiered")
        return row

    return list(map(shown, rows))
