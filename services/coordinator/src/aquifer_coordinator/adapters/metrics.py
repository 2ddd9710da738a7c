"""Gauges of a coordinator's state."""

from collections.abc import Iterable
from typing import Final

from aquifer_rpc.telemetry import semconv
from opentelemetry import metrics

from aquifer_coordinator.adapters.ownership import Ownership

_METER: Final = metrics.get_meter("aquifer_coordinator")


class Gauges:
    """They are set from the event loop, because the exporter's thread must not read its state."""

    def __init__(self, ownership: Ownership, meter: metrics.Meter = _METER) -> None:
        self._ownership = ownership
        self._gauges = {each: meter.create_gauge(**each.arguments) for each, _, _ in self._read()}

    async def record(self) -> None:
        """Updates the gauges."""
        for metric, value, attributes in self._read():
            self._gauges[metric].set(value, attributes)

    def _read(self) -> Iterable[tuple[semconv.Metric, float, dict[str, str]]]:
        served, followed = self._ownership.served, self._ownership.followed
        role = semconv.COORDINATOR_ROLE.key
        yield semconv.COORDINATOR_SHARDS, len(served), {role: "owner"}
        yield semconv.COORDINATOR_SHARDS, len(followed), {role: "standby"}
        yield semconv.COORDINATOR_LOGS, sum(len(each.sequencer.logs) for each in served), {}
        yield semconv.COORDINATOR_BACKLOG, sum(each.journal.unsaved_bytes for each in served), {}
        age_s = max((each.journal.unmirrored_s for each in served), default=0)
        yield semconv.COORDINATOR_MIRROR_AGE, age_s, {}
        results = [each.sequencer.results for each in served] + [each.results for each in followed]
        yield semconv.COORDINATOR_RESULTS, sum(each.size_bytes for each in results), {}
