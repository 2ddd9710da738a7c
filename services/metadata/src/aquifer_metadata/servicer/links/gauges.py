"""The metrics of links."""

import weakref
from collections.abc import Sequence
from typing import Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.findings import FindingsGauge
from opentelemetry import metrics
from opentelemetry.metrics import CallbackOptions, Observation

from aquifer_metadata.servicer.links.findings import link_findings

_GAUGES: Final[weakref.WeakSet[LinkGauges]] = weakref.WeakSet()


class LinkGauges:
    """Reports the links' findings and lag as metrics, for as long as this object exists.

    Attributes:
        lag: By link, the source's offsets that are missing in the topics that it still copies.
        behind_s: By link, the longest time since one of those topics had all of the source's
            records.
    """

    def __init__(self) -> None:
        self.lag: dict[str, int] = {}
        self.behind_s: dict[str, float] = {}
        self._findings = FindingsGauge()
        _GAUGES.add(self)

    def record(self, statuses: Sequence[tuple[pb.ListLinksResponse, int]]) -> None:
        """Replaces the values with those of all links, each given with the time of its last report."""
        self._findings.record(finding for status in statuses for finding in link_findings(*status))
        lag, behind_s = {}, {}
        for status, _ in statuses:
            if not status.HasField("link"):
                continue  # This status lists copies whose link was deleted.
            copying = {topic.topic_id for topic in status.topics if not topic.sealed}
            rows = [row for row in status.report.topics if row.topic_id in copying]
            lag[status.link.name] = sum(row.lag for row in rows)
            # `complete_ms` is when a topic last had all of the source's records; 0 if unknown.
            ages_ms = (status.now_ms - row.complete_ms for row in rows if row.complete_ms)
            behind_s[status.link.name] = max([0, *ages_ms]) / 1000
        self.lag, self.behind_s = lag, behind_s


def _observe_lag(_options: CallbackOptions) -> list[Observation]:
    return [
        Observation(value, {semconv.LINK.key: name})
        for gauges in list(_GAUGES)
        for name, value in gauges.lag.items()
    ]


def _observe_behind(_options: CallbackOptions) -> list[Observation]:
    return [
        Observation(value, {semconv.LINK.key: name})
        for gauges in list(_GAUGES)
        for name, value in gauges.behind_s.items()
    ]


_METER: Final = metrics.get_meter("aquifer_metadata")
_METER.create_observable_gauge(**semconv.LINK_LAG.arguments, callbacks=[_observe_lag])
_METER.create_observable_gauge(**semconv.LINK_BEHIND.arguments, callbacks=[_observe_behind])
