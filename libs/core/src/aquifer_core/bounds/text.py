"""Limits on what reaches logs and telemetry. Past one, the output is cut; no request fails."""

from typing import Final

from aquifer_core.bounds.bound import Bound

_CUT: Final = "The rest is left out."

LOG_VALUE: Final = Bound("Length of a value in the log", 4_096, "characters", _CUT)
LOG_COLLECTION: Final = Bound("Size of a list or map in the log", 256_000, "characters", _CUT)
QUOTED_SETTING: Final = Bound("Length of a setting quoted in an error", 512, "characters", _CUT)
SPAN_ATTRIBUTE: Final = Bound("Length of a span attribute", 4_096, "characters", _CUT)
TRACED_BATCHES: Final = Bound("Batches in the trace of a Produce request", 128, "batches", _CUT)
COLLECTED_SPANS: Final = Bound("Spans of one trace in the embedded collector", 5_000, "spans", _CUT)
COLLECTOR_MEMORY: Final = Bound(
    "Memory for traces in the embedded collector", 64 << 20, "bytes", "Old traces are dropped."
)
COLLECTED_SERIES: Final = Bound(
    "Counter series in the embedded collector", 50_000, "series", "The stalest are dropped."
)
AUDIT_RATE: Final = Bound(
    "Audited refusals or repeats of a principal",
    20,
    "events per second",
    "A later event counts the omitted ones in `suppressed`.",
)
METRIC_TOPICS: Final = Bound(
    "Topics in the counters of a process",
    50_000,
    "topics",
    "Further topics are counted as `(other)`.",
)
CLIENTS_BEHIND: Final = Bound(
    "Producers that a broker names as falling behind",
    1_000,
    "clients",
    "Further client ids are counted as `(other)`.",
)
LAG_SERIES: Final = Bound(
    "Series of a broker's lag gauge", 2_000, "series", "The smallest lags are summed as `(other)`."
)
LAG_GROUP_ID: Final = Bound(
    "Length of a group id in a lag gauge", 255, "bytes", "A hash replaces the rest."
)
