"""Names the series of a lag gauge."""

import hashlib
from collections import Counter
from collections.abc import Mapping
from typing import Final, NamedTuple

from aquifer_core.bounds.text import LAG_GROUP_ID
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
    """Returns the metric attribute for a group: its id, unless that is long or unprintable.

    Such an id is escaped and shortened, and gets a hash that keeps it apart from similar ids.
    """
    encoded = group_id.encode()
    if group_id.isprintable() and len(encoded) <= LAG_GROUP_ID.most:
        return group_id
    suffix = f"#{hashlib.sha256(encoded).hexdigest()[:12]}"
    printable = escaped(group_id[: LAG_GROUP_ID.most])
    # The limit is in bytes, so the cut may split a character, which the decoding then drops.
    start = printable.encode()[: LAG_GROUP_ID.most - len(suffix)]
    return start.decode(errors="ignore") + suffix


def lags_by_series(summary: LagSummary, topics: Mapping[KafkaUuid, str]) -> dict[Series, int]:
    """Returns the lag of each series in a summary. `topics` maps topic ids to names.

    The largest lags get a series of their own, and the rest are summed under `OTHER`.
    """
    lags: Counter[Series] = Counter()
    for group_lag in summary.largest:
        lags[Series(group_label(group_lag.group_id), topics[group_lag.topic_id])] += group_lag.lag
    if summary.other_lag is not None:
        lags[OTHER] += summary.other_lag
    return dict(lags)
