"""Gauges of a coordinator's state."""

from collections.abc import Iterable
from typing import Final

from aquifer_rpc.telemetry import semconv
from opentelemetry import metrics

from aquifer_coordinator.adapters.ownership import Ownership

_METER: Final = metrics.get_meter("aquifer_coordinator")


class Gauges:
    """The coordinator's gauges.

    The event loop sets them, because the exporter's thread must not read the shards' state.
    """

    def __init__(self, ownership: Ownership, meter: metrics.Meter = _METER) -> None:
        self._ownership = ownership
        known = {metric for metric, _, _ in self._read()}
        self._gauges = {metric: meter.create_gauge(**metric.arguments) for metric in known}
        # An observed series ends when its shard moves. One that is set would be exported for ever.
        self._loads: list[metrics.Observation] = []
        meter.create_observable_gauge(
            **semconv.SHARD_LOAD.arguments, callbacks=[lambda _: self._loads]
        )

    async def record(self) -> None:
        """Updates the gauges."""
        for metric, value, attributes in self._read():
            self._gauges[metric].set(value, attributes)
        self._loads = [
            metrics.Observation(
                self._ownership.meter.load(number), {semconv.COORDINATOR_SHARD.key: str(number)}
            )
            for number in (shard.lease.shard for shard in self._ownership.served)
        ]

    def _read(self) -> Iterable[tuple[semconv.Metric, float, dict[str, str]]]:
        served, followed = self._ownership.served, self._ownership.followed
        role = semconv.COORDINATOR_ROLE.key
        yield semconv.COORDINATOR_SHARDS, len(served), {role: "owner"}
        yield semconv.COORDINATOR_SHARDS, len(followed), {role: "standby"}
        yield semconv.COORDINATOR_LOGS, sum(len(shard.sequencer.logs) for shard in served), {}
        yield (
            semconv.COORDINATOR_BACKLOG,
            max((shard.journal.unsaved_bytes for shard in served), default=0),
            {},
        )
        age_s = max((shard.journal.mirror.unmirrored_s for shard in served), default=0)
        yield semconv.COORDINATOR_MIRROR_AGE, age_s, {}
        results = [shard.sequencer.results for shard in served]
        results += [tail.results for tail in followed]
        yield semconv.COORDINATOR_RESULTS, max((kept.size_bytes for kept in results), default=0), {}
