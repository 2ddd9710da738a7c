"""Series of deleted topics and groups leave the exports, the limits and the SDK's memory."""

import gc
import math

import pytest
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.ended_series import ForgettingReader
from aquifer_rpc.telemetry.named_counters import IDLE_S, NamedCounter, end_topic_series
from opentelemetry.metrics import Observation
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import MetricExporter, MetricExportResult


class Exports(MetricExporter):
    def __init__(self):
        super().__init__()
        self.points, self.now_s = [], 0.0
        self.reader = ForgettingReader(self, math.inf)
        self.reader.provider = MeterProvider([self.reader], shutdown_on_exit=False)
        self.meter = self.reader.provider.get_meter("test")

    def export(self, metrics_data, **_):
        [scope] = metrics_data.resource_metrics[0].scope_metrics
        self.points = [point for metric in scope.metrics for point in metric.data.data_points]
        return MetricExportResult.SUCCESS

    def force_flush(self, *_, **__):
        return True

    def shutdown(self, *_, **__):
        pass

    def next(self):
        self.points = []
        self.reader.collect()
        return {next(iter(point.attributes.values())): point.value for point in self.points}


@pytest.fixture
def exports():
    return Exports()


@pytest.fixture
def counter(exports):
    return NamedCounter(
        exports.meter, semconv.COPY_BYTES, max_series=3, now_s=lambda: exports.now_s
    )


def test_a_deleted_topic_leaves_only_what_it_had_not_exported(exports, counter):
    counter.add(5, "job")
    counter.add(1, "lasting")
    assert exports.next() == {"job": 5, "lasting": 1}
    started = exports.points[-1].start_time_unix_nano
    counter.add(2, "job")
    end_topic_series("job")
    assert exports.next() == {"lasting": 1, "(deleted)": 2}
    assert exports.points[0].start_time_unix_nano == started


def test_topics_past_the_limit_share_a_series_until_others_end(exports, counter):
    for topic in "abcde":
        counter.add(1, topic)
    assert exports.next() == {"a": 1, "b": 1, "c": 1, "(other)": 2}
    exports.now_s += IDLE_S
    counter.add(1, "a")
    assert exports.next() == {"a": 2}
    counter.add(1, "e")
    assert exports.next() == {"a": 2, "e": 1}


def test_the_sdk_keeps_nothing_of_ended_series(exports, counter):
    name = ""
    exports.meter.create_observable_gauge("lag", [lambda _: [Observation(1, {"group": name})]])

    def states():
        gc.collect()
        return sum(
            type(item).__name__ in ("_SumAggregation", "_LastValueAggregation")
            for item in gc.get_objects()
        )

    before = states()
    for number in range(50):
        counter.add(1, name := f"job-{number}")
        assert exports.next() == {name: 1}
        end_topic_series(name)
    assert states() - before <= 4  # the last series of each instrument, and its template
