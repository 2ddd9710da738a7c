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
        # The load is an observable gauge, so that a shard's series ends when the shard moves away.
        # A series of an ordinary gauge would be exported for ever.
        self._loads: list[metrics.Observation] = []
        meter.create_observable_gauge(
            **semconv.SHARD_LOAD.arguments, callbacks=[lambda _: self._loads]
        )

    async def record(self) -> None:
        """Updates the gauges."""
        for metric, value, attributes in self._read():
            self._gauges[metric].set(value, attributes)
        shard_numbers = [shard.lease.shard for shard in self._ownership.served]
        self._loads = [
            metrics.Observation(
                self._ownership.meter.load(number), {semconv.COORDINATOR_SHARD.key: str(number)}
            )
            for number in shard_numbers
        ]

    def _read(self) -> Iterable[tuple[semconv.Metric, float, dict[str, str]]]:
        """Yields the metric, current value and attributes of each ordinary gauge."""
        owned_shards, standby_tails = self._ownership.served, self._ownership.followed
        role = semconv.COORDINATOR_ROLE.key
        yield semconv.COORDINATOR_SHARDS, len(owned_shards), {role: "owner"}
        yield semconv.COORDINATOR_SHARDS, len(standby_tails), {role: "standby"}
        yield semconv.COORDINATOR_LOGS, sum(len(shard.sequencer.logs) for shard in owned_shards), {}
        yield (
            semconv.COORDINATOR_BACKLOG,
            max((shard.journal.unsaved_bytes for shard in owned_shards), default=0),
            {},
        )
        age_s = max((shard.journal.mirror.unmirrored_s for shard in owned_shards), default=0)
        yield semconv.COORDINATOR_MIRROR_AGE, age_s, {}
        result_stores = [shard.sequencer.results for shard in owned_shards]
        result_stores += [tail.results for tail in standby_tails]
        yield (
            semconv.COORDINATOR_RESULTS,
            max((store.size_bytes for store in result_stores), default=0),
            {},
        )
