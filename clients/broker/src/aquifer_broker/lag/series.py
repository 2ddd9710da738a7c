"""Names the series of a lag gauge, and limits how many there are."""

import hashlib
from collections import Counter
from collections.abc import Mapping
from typing import Final, NamedTuple

from aquifer_core.bounds.text import LAG_GROUP_ID, LAG_SERIES_EVER
from aquifer_core.cluster_metadata.lag import LagSummary
from aquifer_core.ids import KafkaUuid
from aquifer_core.text.escaping import escaped


class Series(NamedTuple):
    """The attribute values of a lag."""

    group: str
    topic: str


OTHER: Final = Series("(other)", "(other)")
"""Sums the lags without a series of their own. No topic can have this name."""


def group_label(group_id: str) -> str:
    """The attribute value for a group: its id, unless that is long or unprintable. A hash then keeps it apart from similar ids."""
    encoded = group_id.encode()
    if group_id.isprintable() and len(encoded) <= LAG_GROUP_ID.most:
        return group_id
    suffix = f"#{hashlib.sha256(encoded).hexdigest()[:12]}"
    start = escaped(group_id[: LAG_GROUP_ID.most]).encode()[: LAG_GROUP_ID.most - len(suffix)]
    return start.decode(errors="ignore") + suffix


class KnownSeries:
    """The series that a gauge has had.

    The SDK stops exporting a series that is no longer observed, but keeps its memory until the process
    ends. Short-lived groups would add to it without end.
    """

    def __init__(self, max_series: int = LAG_SERIES_EVER.most) -> None:
        self._max_series = max_series
        self._known: set[Series] = set()

    def label(self, summary: LagSummary, topics: Mapping[KafkaUuid, str]) -> dict[Series, int]:
        """The lags by series, given the names of the topics."""
        lags: Counter[Series] = Counter()
        for group_lag in summary.largest:
            series = Series(group_label(group_lag.group_id), topics[group_lag.topic_id])
            # The second half is kept for groups that lag.
            if len(self._known) < (self._max_series if group_lag.lag else self._max_series // 2):
                self._known.add(series)
            lags[series if series in self._known else OTHER] += group_lag.lag
        if summary.other_lag is not None:
            lags[OTHER] += summary.other_lag
        return dict(lags)
