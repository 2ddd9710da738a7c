"""The series that a coordinator exports."""

from types import SimpleNamespace

from aquifer_coordinator.adapters.metrics import Gauges
from aquifer_rpc.telemetry import semconv
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader


def idle_shard(number):
    return SimpleNamespace(
        lease=SimpleNamespace(shard=number),
        journal=SimpleNamespace(unsaved_bytes=0, mirror=SimpleNamespace(unmirrored_s=0)),
        sequencer=SimpleNamespace(logs=(), results=SimpleNamespace(size_bytes=0)),
    )


async def test_the_load_of_a_shard_leaves_with_it():
    """Otherwise the alert would go on after the operator has added a coordinator."""
    reader = InMemoryMetricReader()
    meter = MeterProvider(metric_readers=[reader], shutdown_on_exit=False).get_meter("test")
    loads = SimpleNamespace(load={0: 0.5, 1: 0.25}.get)
    ownership = SimpleNamespace(served=[idle_shard(0), idle_shard(1)], followed=[], meter=loads)
    gauges = Gauges(ownership, meter)

    async def exported():
        await gauges.record()
        return {
            point.attributes[semconv.COORDINATOR_SHARD.key]: point.value
            for metric in reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
            if metric.name == semconv.SHARD_LOAD.name
            for point in metric.data.data_points
        }

    assert await exported() == {"0": 0.5, "1": 0.25}
    ownership.served.pop()
    assert await exported() == {"0": 0.5}
    ownership.served.pop()
    assert await exported() == {}
