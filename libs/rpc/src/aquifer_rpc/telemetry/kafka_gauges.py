"""Gauges of Apache Kafka's tiering.

They come from the reports that Aquifer's plugin in each broker has stored in the metadata service.
The brokers therefore need no telemetry, and may all be down.
"""

import asyncio
import weakref
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Final

from aquifer.metadata.v1 import kafka_cluster_service_pb2 as pb
from aquifer_core.health.audit import ranges_text
from aquifer_core.health.findings import Finding
from aquifer_core.health.roster import Replica
from aquifer_core.upgrade import previous_release
from opentelemetry import metrics
from opentelemetry.metrics import CallbackOptions, Observation

from aquifer_rpc import kafka_reports as reports
from aquifer_rpc.convert.health import callees_from_pb
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.findings import FindingsGauge

_Values = dict[semconv.Metric, Counter[tuple[str, str]]]

_METRICS: Final = (
    semconv.KAFKA_COPY_LAG_BYTES,
    semconv.KAFKA_COPY_LAG_AGE,
    semconv.KAFKA_TASKS_FAILING,
)
_TASKS: Final = {pb.KAFKA_TASK_COPY: "copy", pb.KAFKA_TASK_EXPIRATION: "expiration"}
_GAUGES: Final[weakref.WeakSet[KafkaGauges]] = weakref.WeakSet()


class KafkaGauges:
    """Exports the values of the last `record` call, for as long as this object exists.

    Attributes:
        callers: The running brokers, each with the service replicas that it cannot reach.
        levels: By cluster id and broker id, the highest cluster level that each plugin supports.
    """

    def __init__(
        self,
        brokers: Callable[[], AsyncIterator[reports.ReportedBroker]],
        *,
        revisions: Callable[[int], Awaitable[object]] | None = None,
        watch_refusal: Callable[[], str] = str,
    ) -> None:
        """Creates the gauges without any I/O.

        Args:
            brokers: Yields each broker's last report.
            revisions: Returns a fingerprint of the stored reports, so that unchanged reports are
                not read again. The fingerprint changes when a report changes, and when a report's
                age passes the argument, in milliseconds.
            watch_refusal: Returns why this process refuses watches, or an empty string.
        """
        self._revisions = revisions
        self._watch_refusal = watch_refusal
        self._last_revisions: object = None
        self._broker_findings: set[Finding] = set()
        self._brokers = brokers
        self._findings = FindingsGauge()
        self.values: _Values = {}
        self.callers: list[Replica] = []
        self.levels: dict[tuple[str, int], int] = {}
        _GAUGES.add(self)

    async def record(self) -> None:
        """Updates the gauges. The reports are read again only if one has changed."""
        # Without a way to detect changes, a new object forces a read, since it equals nothing.
        revisions = await self._revisions(reports.SILENT_MS) if self._revisions else object()
        if revisions != self._last_revisions:
            await self._read_reports()
            self._last_revisions = revisions
        self._findings.record(
            [*self._broker_findings, *reports.refusal_findings(self._watch_refusal())]
        )

    async def _read_reports(self) -> None:
        """Reads all brokers' reports, and recomputes the values, findings, levels and callers."""
        clusters = defaultdict(list)
        async for broker in self._brokers():
            clusters[broker.report.cluster_id].append(broker)
        values: _Values = {metric: Counter() for metric in _METRICS}
        # A thread does the summing, so that calls are served meanwhile even for a large cluster.
        self._broker_findings = await asyncio.to_thread(
            lambda: {
                finding for brokers in clusters.values() for finding in _measure(brokers, values)
            }
        )
        self.values = values
        # A plugin that reports no level is taken to be of the previous release.
        self.levels = {
            (cluster_id, broker.report.broker_id): broker.report.level or previous_release.LEVEL
            for cluster_id, brokers in clusters.items()
            for broker in brokers
        }
        self.callers = [
            Replica(
                "broker",
                reports.broker_name(cluster_id, broker.report.broker_id),
                unreachable=callees_from_pb(broker.report.unreachable),
            )
            for cluster_id, brokers in clusters.items()
            for broker in filter(reports.is_reporting, brokers)
        ]


def _measure(brokers: Sequence[reports.ReportedBroker], values: _Values) -> Iterator[Finding]:
    """Adds one cluster's copy lag and failing tasks to `values`, and yields the cluster's findings."""
    cluster_id = brokers[0].report.cluster_id
    lag_bytes, lag_ms, failing = (values[metric] for metric in _METRICS)
    yield from map(reports.silence_finding, reports.missed_brokers(brokers))
    # Each task has a series even without failures. `Counter.update` adds to the counts.
    failing.update({(cluster_id, task): 0 for task in _TASKS.values()})
    for broker in filter(reports.is_reporting, brokers):
        yield from reports.plugin_findings(broker)
        if broker.report.deletion_error:
            failing[cluster_id, "expiration"] += broker.report.pending_deletions
    for leader in reports.leaders_of(brokers).values():
        key, log = (cluster_id, leader.topic.name), leader.state.led
        lag_bytes[key] += log.copy_lag_bytes
        lag_ms[key] = max(lag_ms[key], log.copy_lag_ms)
        failing.update(
            (cluster_id, _TASKS[failure.task])
            for failure in leader.state.failures
            if failure.task in _TASKS
        )
        if gaps := reports.reported_gaps(leader):
            yield reports.gap_finding(*leader.name, ranges_text(gaps))


def _observe(metric: semconv.Metric, _options: CallbackOptions) -> list[Observation]:
    keys = [attribute.key for attribute in metric.attributes]
    return [
        Observation(value, dict(zip(keys, labels, strict=True)))
        for gauges in list(_GAUGES)
        for labels, value in gauges.values.get(metric, {}).items()
    ]


for _metric in _METRICS:
    metrics.get_meter("aquifer_rpc").create_observable_gauge(
        **_metric.arguments, callbacks=[partial(_observe, _metric)]
    )
