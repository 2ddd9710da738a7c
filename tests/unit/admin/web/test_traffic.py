"""Write rates from successive readings of a topic."""

from dataclasses import replace

import pytest
from aquifer.broker.v1.broker_log_service_pb2 import LogUsage
from aquifer_admin.costs.extents import combine
from aquifer_admin.costs.sources import BrokerUsage
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.views.lookup import Clusters
from aquifer_admin.web.traffic import Rate, TrafficMeter
from aquifer_core.cluster_metadata.topology import PartitionInfo, TopicInfo
from aquifer_core.ids import KafkaUuid

PARTITION = PartitionInfo(partition=0, replicas=(1,), isr=(1,), leader=1)
TOPIC = TopicInfo(topic_id=KafkaUuid.random(), name="t", partitions=(PARTITION,))
TOPIC_ID = str(TOPIC.topic_id)


def reading(end=None, size_bytes=0, *, start=0, since_s=0):
    """The topic with one log, which no broker reports without an `end`."""
    growth = {"since_ms": since_s * 1000, "start_offset": start, "size_bytes": size_bytes}
    log = LogUsage(log_start_offset=start, log_end_offset=end, growth=growth)
    broker = BrokerUsage(broker_id=1, logs={} if end is None else {(TOPIC_ID, 0): log})
    clusters = Clusters(None, Snapshot(version=0, topics=(TOPIC,)))
    return combine(clusters, [TOPIC], [], [broker], {}).topics


def last_of(*readings):
    """Takes the second of each reading, and its topics."""
    meter = TrafficMeter()
    return [meter.measure(topics, at_s * 1000, {}) for at_s, topics in readings][-1]


def test_the_second_reading_gives_a_rate():
    assert last_of((100, reading(50, 500))).is_pending
    traffic = last_of((100, reading(50, 500)), (102, reading(60, 10_500)))
    assert traffic.total == Rate(records_per_s=5, bytes_per_s=5_000, window_ms=2_000)


def test_retention_does_not_lower_the_rate():
    traffic = last_of((100, reading(50, 5_000)), (102, reading(60, 2_000, start=40)))
    assert (traffic.total.records_per_s, traffic.total.bytes_per_s) == (5, 500)


def test_a_new_topic_has_a_rate_at_once():
    assert last_of((100, []), (110, reading(50, 500, since_s=105))).total.records_per_s == 5


@pytest.mark.parametrize("before", [[], reading()], ids=["restored", "its broker was down"])
def test_old_records_that_appear_are_no_traffic(before):
    appeared = reading(10**9, 10**12, since_s=1)
    assert last_of((90, before), (100, before), (110, appeared)).is_pending
    assert last_of((100, before), (110, appeared), (112, appeared)).total.bytes_per_s == 0


def test_an_unreported_log_has_no_rate_and_awaits_none():
    traffic = last_of((100, reading(50, 500)), (102, reading()))
    assert (traffic.total, traffic.is_pending) == (None, False)


def test_a_reading_from_an_earlier_visit_is_not_current():
    assert last_of((100, reading(50, 500)), (3_700, reading(60, 600))).is_pending


def test_a_burst_leaves_the_window_and_few_samples_are_kept():
    meter = TrafficMeter()
    meter.measure(reading(0), 0, {})
    rates = [meter.measure(reading(50, 500), at_s * 1000, {}).total for at_s in range(1, 600)]
    assert (rates[49].records_per_s, rates[80].records_per_s) == (1, 0)
    assert 60_000 <= rates[-1].window_ms <= 75_000
    assert len(meter._samples[TOPIC_ID]) <= 6


def test_offsets_from_a_report_count_from_its_time():
    meter = TrafficMeter()

    def measure(at_s, end, age_s):
        topics = [replace(topic, cluster=None) for topic in reading(end, 10 * end)]
        return meter.measure(topics, at_s * 1000, {None: {1: age_s * 1000}})

    measure(101, 50, age_s=1)
    assert measure(104, 50, age_s=4).is_pending
    assert measure(106, 100, age_s=1).total.records_per_s == 10
