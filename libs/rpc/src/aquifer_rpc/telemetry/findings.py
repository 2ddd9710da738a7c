"""The gauge of findings."""

import weakref
from collections import Counter
from collections.abc import Iterable
from typing import Final

from aquifer_core.health.findings import Finding, FindingCode, Severity
from opentelemetry import metrics
from opentelemetry.metrics import CallbackOptions, Observation

from aquifer_rpc.telemetry import semconv

_GAUGES: Final[weakref.WeakSet[FindingsGauge]] = weakref.WeakSet()


class FindingsGauge:
    """Reports the number of findings by kind while it exists.

    A kind that has occurred stays at 0, so that its alert ends at once.
    """

    def __init__(self) -> None:
        self.counts = {(FindingCode.OFFSETS_MISSING.value, Severity.ERROR): 0}
        _GAUGES.add(self)

    def record(self, findings: Iterable[Finding]) -> None:
        """Replaces the counts with those of all current findings."""
        self.counts = dict.fromkeys(self.counts, 0) | Counter(
            (finding.code, finding.severity) for finding in findings
        )


def _observe(_options: CallbackOptions) -> list[Observation]:
    """Returns the number of findings by code and severity, summed over this process's gauges.

    Without the sum, the SDK would keep only the last of two observations with equal attributes.
    """
    totals = Counter[tuple[str, Severity]]()
    for gauge in list(_GAUGES):
        totals.update(gauge.counts)
    return [
        Observation(
            count, {semconv.FINDING_CODE.key: code, semconv.FINDING_SEVERITY.key: severity.value}
        )
        for (code, severity), count in totals.items()
    ]


metrics.get_meter("aquifer_rpc").create_observable_gauge(
    **semconv.HEALTH_FINDINGS.arguments, callbacks=[_observe]
)
