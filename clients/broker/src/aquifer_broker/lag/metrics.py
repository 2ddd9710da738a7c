"""The lag gauges, and the loops that keep them current."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Final

from aquifer_core.cluster_metadata.lag import LagKind
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.setup import exports_metrics
from opentelemetry.metrics import CallbackOptions, Observation, get_meter

from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.lag.monitor import LagMonitor

INTERVAL_S: Final = 10.0

_METER: Final = get_meter("aquifer_broker")
_OBSERVED: Final[list[LagMonitor]] = []


def _observe(kind: LagKind, _options: CallbackOptions) -> list[Observation]:
    """Returns a gauge's observations: the latest lag of each group and topic of one kind."""
    return [
        Observation(lag, {semconv.GROUP.key: series.group, semconv.TOPIC.key: series.topic})
        for monitor in tuple(_OBSERVED)
        if monitor.kind is kind
        for series, lag in monitor.lags().items()
    ]


_METER.create_observable_gauge(
    callbacks=[partial(_observe, LagKind.CONSUMER)], **semconv.CONSUMER_GROUP_LAG.arguments
)
_METER.create_observable_gauge(
    callbacks=[partial(_observe, LagKind.SHARE)], **semconv.SHARE_GROUP_LAG.arguments
)


@asynccontextmanager
async def reporting_lag(
    node_id: int, partitions: HostedPartitions, metadata: ClusterMetadata
) -> AsyncIterator[None]:
    """Reports a broker's lag gauges while the context is open. Measures nothing unless metrics are exported."""
    async with AsyncExitStack() as running:
        if exports_metrics():
            for kind in LagKind:
                monitor = LagMonitor(
                    kind, node_id=node_id, partitions=partitions, metadata=metadata
                )
                _OBSERVED.append(monitor)
                running.callback(_OBSERVED.remove, monitor)
                # The backoff keeps failing runs from adding to the load of a slow database.
                loop = SupervisedLoop(
                    f"{kind.value} group lag",
                    monitor.measure,
                    interval_s=INTERVAL_S,
                    backoff_min_s=INTERVAL_S,
                )
                await running.enter_async_context(loop)
        yield
