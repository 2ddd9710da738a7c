"""From a broker's counts to the overview's plots and the measured rate of PUTs."""

import pytest
from aquifer.broker.v1.broker_log_service_pb2 import RecentTraffic
from aquifer_admin.costs.rates import wal_puts_per_s
from aquifer_admin.web.history import HOUR_MS, TrafficHistory
from aquifer_admin.web.plots import HEIGHT, WIDTH, plots_of
from aquifer_broker.protocol import recent_traffic
from aquifer_broker.protocol.recent_traffic import PERIOD_MS

START_MS = 1_800_000_000_000


def traffic(*periods, since_ms=START_MS):
    """Each period has its number and its fields."""
    listed = [{"start_ms": START_MS + PERIOD_MS * at, **fields} for at, fields in periods]
    return RecentTraffic(since_ms=since_ms, period_ms=PERIOD_MS, periods=listed)


def test_a_broker_keeps_one_hour_even_if_its_clock_goes_back(monkeypatch):
    now_ms = START_MS
    monkeypatch.setattr(recent_traffic, "_now_ms", lambda: now_ms)
    recent = recent_traffic.RecentTraffic()
    for _ in range(1000):
        now_ms += PERIOD_MS
        recent.current().wal_puts += 1
    assert recent.last_hour()[0].start_ms == now_ms - HOUR_MS
    now_ms -= HOUR_MS // 2
    assert recent.last_hour()[-1].start_ms == now_ms
    now_ms += 2 * HOUR_MS
    assert [period.wal_puts for period in recent.last_hour()] == [0]


@pytest.mark.parametrize("seconds", [0.0001, 0.0123, 0.25, 30])
def test_a_duration_is_rounded_up_by_at_most_nine_percent(seconds):
    period = recent_traffic.Period(START_MS)
    period.acknowledged(seconds)
    (microseconds,) = period.acknowledgements
    assert seconds <= microseconds / 1e6 <= 1.1 * seconds


def test_brokers_are_added_up_and_a_stopped_one_keeps_its_past():
    first = traffic((0, {"written_bytes": 15_000, "acknowledgements": {2000: 98}}), (2, {}))
    second = traffic((0, {"read_bytes": 300, "wal_puts": 60, "acknowledgements": {90_000: 2}}))
    history = TrafficHistory()
    history.add({1: first, 2: second}, START_MS + PERIOD_MS)
    busy, idle = history.add({1: first}, START_MS + 2 * PERIOD_MS)
    assert busy == (START_MS + PERIOD_MS, 1000, 20, 4, 2, 90)
    assert idle == (START_MS + 2 * PERIOD_MS, 0, 0, 0, None, None)

    throughput, times, puts = plots_of([busy, idle])
    assert (times.highest, puts.highest) == ("90 ms", "4.0/s")
    assert throughput.lines[0].path == f"M456.0,0.0 {WIDTH}.0,{HEIGHT}.0h0"
    assert (times.lines[1].path, times.lines[1].latest) == ("M456.0,0.0h0", "-")


def test_the_history_forgets_what_is_older_than_an_hour():
    history = TrafficHistory()
    for number in range(0, 1000, 10):
        points = history.add({1: traffic((number, {}))}, START_MS + PERIOD_MS * (number + 1))
    assert len(points) == len(history._periods) == HOUR_MS // PERIOD_MS


def test_without_a_report_there_is_no_plot():
    assert plots_of(TrafficHistory().add({}, START_MS)) == []


def test_the_rate_of_puts_is_that_of_the_last_five_minutes():
    old = traffic((0, {"wal_puts": 10**6}), (30, {"wal_puts": 600}), (40, {"wal_puts": 7}))
    young = traffic((0, {"wal_puts": 150}), (1, {}))
    assert wal_puts_per_s([old, young, RecentTraffic()]) == 2 + 10
