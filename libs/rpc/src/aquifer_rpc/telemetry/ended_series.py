"""Frees the OpenTelemetry SDK's memory of metric series that are no longer observed.

The SDK stops exporting such a series, but keeps its state until the process ends, and has no public
way to drop it.
"""

from typing import Any

import structlog
from opentelemetry.metrics import Asynchronous
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import MetricsData, PeriodicExportingMetricReader

logger = structlog.get_logger(__name__)


class ForgettingReader(PeriodicExportingMetricReader):
    """A metric reader that drops the state of each observable series that is missing from an export.

    It does so only once `provider` is set.
    """

    provider: MeterProvider | None = None

    def _receive_metrics(
        self, metrics_data: MetricsData, timeout_millis: float = 10_000, **options: Any
    ) -> None:
        """Drops the ended series and exports. Stops dropping for good if the SDK's internals differ."""
        try:
            self._forget_all_but(metrics_data)
        except AttributeError as error:  # another version of the SDK
            logger.warning("ended_metric_series_kept", error=str(error))
            self.provider = None
        super()._receive_metrics(metrics_data, timeout_millis, **options)

    def _forget_all_but(self, exported: MetricsData) -> None:
        """Deletes the SDK's private state of the observable series that are not in `exported`."""
        if self.provider is None:
            return
        # A data point has the same attributes object as the state that it came from, so the
        # object's id identifies the series.
        exported_ids = {
            id(point.attributes)
            for resource in exported.resource_metrics
            for scope in resource.scope_metrics
            for metric in scope.metrics
            for point in metric.data.data_points
        }
        consumer: Any = self.provider._measurement_consumer
        with consumer._lock:
            # The SDK has a "match" for each view of an instrument, which holds the series' states.
            instruments = consumer._reader_storages[self]._instrument_view_instrument_matches
            for instrument, matches in instruments.copy().items():
                if isinstance(instrument, Asynchronous):  # The SDK's term for observable.
                    for match in matches:
                        _drop_others(match._attributes_aggregation, exported_ids)


def _drop_others(states: dict[object, Any], kept: set[int]) -> None:
    for key, state in list(states.items()):
        if id(state._attributes) not in kept:
            del states[key]
