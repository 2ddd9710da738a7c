"""When WAL files close for producers that wait for their window, in virtual time."""

import asyncio
from itertools import pairwise

import pytest
from aquifer_broker.diskless import telemetry
from aquifer_core.errors import InvalidConfigurationError
from aquifer_rpc.telemetry import semconv
from aquifer_rpc.telemetry.named_counters import NamedCounter
from fixtures.broker.logs import NOW_MS
from fixtures.broker.producer_models import Producer, diskless_settings, with_uploader
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

pytestmark = pytest.mark.wide

USUAL, CAP = "diskless.wal.puts.per.second", "diskless.wal.max.puts.per.second"
LIBRDKAFKA = {"batches_per_request": 1, "batch_bytes": 1_000_000, "obeys": False}
TIMESTAMPS = {
    "right clock": lambda s: NOW_MS + int(s * 1000),
    "slow clock": lambda s: NOW_MS + int(s * 1000) - 60_000,
    "fast clock": lambda s: NOW_MS + int(s * 1000) + 60_000,
    "constant": lambda _: NOW_MS,
    "replay": lambda s: int(s * 1_000_000),
    "none": lambda _: -1,
}


def steady(*producers, properties=None, put_s=0.04, warm_up_s=3):
    """Returns the PUTs per second after the warm-up, and who is reported in the end."""

    async def scenario(uploader):
        for each in producers:
            uploader.start(each)
        await asyncio.sleep(warm_up_s)
        return await uploader.puts_per_s(4), uploader.windows.behind()

    return with_uploader(scenario, properties, put_s)


@pytest.mark.parametrize("timestamps", TIMESTAMPS)
@pytest.mark.parametrize("is_idempotent", [False, True])
def test_default_batches_keep_up_with_a_megabyte_a_second(timestamps, is_idempotent):
    producer = Producer(
        rates=[1000], timestamp_ms=TIMESTAMPS[timestamps], is_idempotent=is_idempotent
    )
    puts_per_s, behind = steady(producer)
    assert producer.latency_s < 0.7
    # Five batches of 16 kB need 12.5 files a second.
    assert 11 <= puts_per_s <= 16
    assert behind == []


def test_a_load_just_over_the_window_costs_just_more():
    producer = Producer(rates=[400])
    assert 4.5 <= steady(producer)[0] <= 5.5
    assert producer.latency_s < 0.7


@pytest.mark.parametrize("timestamps", ["right clock", "slow clock", "constant"])
@pytest.mark.parametrize(
    "shape",
    [
        {"rates": [10]},
        {"rates": [40]},
        {"rates": [200]},
        {"rates": [17] * 30},
        {"rates": [1 + n / 200 for n in range(200)]},
        {"rates": [3000], "batch_bytes": 1_000_000},
        {"rates": [100] * 3, "window": 1_000_000, **LIBRDKAFKA},
    ],
    ids=["rare", "slow", "full batches", "keyed", "sparse", "large batches", "wide window"],
)
def test_a_load_that_keeps_up_costs_four_puts_a_second(shape, timestamps):
    producer = Producer(**shape, timestamp_ms=TIMESTAMPS[timestamps])
    assert steady(producer, warm_up_s=1.1) == (4, [])
    assert producer.latency_s < 0.6


@pytest.mark.parametrize(
    "shape",
    [{"rates": [1000], "window": 1}, {"rates": [20] * 5, **LIBRDKAFKA}],
    ids=["one request", "one batch per request"],
)
def test_equal_requests_of_recent_records_are_no_backlog(shape):
    assert steady(Producer(**{"batch_bytes": 1_000_000, **shape})) == (4, [])


@pytest.mark.parametrize("timestamps", ["right clock", "constant"])
@pytest.mark.parametrize(
    ("partitions", "properties", "expected_per_s", "latency_s"),
    [
        (10, {}, 10, 0.5),
        (30, {}, 30, 0.4),
        (100, {}, 40, 0.7),
        (300, {}, 40, 1.6),
        (300, {CAP: "10"}, 10, 6.2),
    ],
)
def test_partitions_that_are_sent_one_by_one_get_their_turn_in_time(
    partitions, properties, expected_per_s, latency_s, timestamps
):
    rates = [200 / partitions * (1 + n / partitions / 100) for n in range(partitions)]
    producer = Producer(rates=rates, timestamp_ms=TIMESTAMPS[timestamps], **LIBRDKAFKA)
    puts_per_s, _ = steady(producer, properties=properties, put_s=0.005, warm_up_s=12)
    # With event times, equal requests also look like a backlog, for which the usual maximum holds.
    most_per_s = max(expected_per_s, 25 if timestamps == "constant" else 0)
    assert 0.85 * expected_per_s <= puts_per_s <= 1.2 * most_per_s
    assert max(producer.latencies_s[-100:]) < latency_s


def test_the_pace_for_partitions_that_take_turns_is_uneven():
    """At an even one, librdkafka can skip the same partitions in every round."""

    async def scenario(uploader):
        uploader.start(Producer(rates=[50 + n for n in range(20)], **LIBRDKAFKA))
        await asyncio.sleep(6)
        return [after[0] - before[0] for before, after in pairwise(uploader.puts[-50:])]

    gaps_s = with_uploader(scenario, put_s=0.005)
    assert max(gaps_s) > 2 * min(gaps_s)


def test_many_partitions_cost_no_more_than_their_records_need():
    producer = Producer(rates=[0.05 + n / 10_000 for n in range(100)], **LIBRDKAFKA)
    assert steady(producer, warm_up_s=30)[0] <= 4.25


def test_a_window_of_five_is_found_while_files_close_early_for_another():
    async def scenario(uploader):
        uploader.start(Producer(rates=[10] * 15, **LIBRDKAFKA))
        await asyncio.sleep(3)
        second = uploader.start(Producer(rates=[2] * 100, **LIBRDKAFKA))
        await asyncio.sleep(6)
        return second.latency_s

    assert with_uploader(scenario, put_s=0.005) < 1


@pytest.mark.parametrize("put_s", [0.003, 0.04])
@pytest.mark.parametrize("rate", [10, 100, 1000])
@pytest.mark.parametrize("timestamps", ["slow clock", "constant"])
def test_equal_requests_with_event_times_are_no_backlog(timestamps, rate, put_s):
    producer = Producer(rates=[rate], window=1, timestamp_ms=TIMESTAMPS[timestamps], **LIBRDKAFKA)
    puts_per_s, behind = steady(producer, put_s=put_s)
    assert 4 <= puts_per_s <= 4.25
    assert behind == []


def test_early_uploads_for_event_times_end_with_the_backlog():
    producer = Producer(rates=[1000], timestamp_ms=TIMESTAMPS["slow clock"])
    puts_per_s, behind = steady(producer, put_s=0.003)
    assert 11 <= puts_per_s <= 16
    assert behind == []
    assert producer.latency_s < 0.7


def test_a_lasting_backlog_with_event_times_is_reported():
    producer = Producer(rates=[1e5], window=1, timestamp_ms=TIMESTAMPS["constant"])
    puts_per_s, (found,) = steady(producer, put_s=0.003)
    assert (puts_per_s, found.broker_setting) == (pytest.approx(50, abs=0.25), CAP)
    assert found.puts_per_s == 50


def snapshot(**changes):
    """Kafka Connect's producer with a backlog of rows that each fill a batch."""
    return Producer(**{"rates": [18_000], "batch_bytes": 9000, "window": 1} | changes)


async def rows_in(seconds, producer, uploader):
    uploader.start(producer)
    await asyncio.sleep(seconds)
    return producer.acknowledged_bytes / 9000


@pytest.mark.parametrize("put_s", [0.002, 0.015])
def test_debeziums_default_transaction_ends_within_its_timeout(put_s):
    async def scenario(uploader):
        return await rows_in(60, snapshot(), uploader), uploader.puts

    rows, puts = with_uploader(scenario, put_s=put_s)
    assert rows > 2048
    assert len(puts) <= rows + 1
    assert min(after[0] - before[0] for before, after in pairwise(puts)) > 1 / 50 - 1e-3


@pytest.mark.parametrize("timestamps", TIMESTAMPS)
def test_one_request_in_flight_gets_the_higher_cap_with_any_timestamps(timestamps):
    producer = snapshot(timestamp_ms=TIMESTAMPS[timestamps])
    assert steady(producer, put_s=0.002)[0] == pytest.approx(50, abs=0.25)


@pytest.mark.parametrize("properties", [{CAP: "25"}, {USUAL: "25"}])
def test_an_explicit_cap_holds_for_one_request_in_flight(properties):
    puts_per_s, (found,) = steady(snapshot(), properties=properties, put_s=0.002)
    assert (puts_per_s, found.puts_per_s) == (pytest.approx(25, abs=0.25), 25)


@pytest.mark.parametrize("lag_ms", [0, 300, 60_000])
@pytest.mark.parametrize(
    "shape",
    [
        {"rates": [2]},
        {"rates": [50]},
        {"rates": [150]},
        {"rates": [300]},
        {"rates": [20] * 10},
        {"rates": [2000], "batch_bytes": 1_000_000},
    ],
    ids=str,
)
def test_the_higher_cap_costs_nothing_while_the_usual_one_suffices(shape, lag_ms):
    def stamp(created_s):
        return NOW_MS + int(created_s * 1000) - lag_ms

    default, capped = (
        steady(Producer(**shape, window=1, timestamp_ms=stamp), properties=limit, put_s=0.002)[0]
        for limit in ({}, {CAP: "25"})
    )
    assert default <= capped + 0.25


def test_the_higher_cap_ends_with_the_backlog():
    async def scenario(uploader):
        producer = uploader.start(snapshot(rates=[360]))
        await asyncio.sleep(4)
        assert await uploader.puts_per_s(4) == pytest.approx(40, abs=1)
        producer.rates[0] = 10
        await asyncio.sleep(2)
        assert await uploader.puts_per_s(4) == 4

    with_uploader(scenario, put_s=0.002)


def test_a_window_of_one_is_found_while_files_close_early_for_another():
    async def scenario(uploader):
        uploader.start(Producer(rates=[1e5], client_id="first"))
        await asyncio.sleep(3)
        rows = await rows_in(10, snapshot(client_id="second"), uploader)
        return rows, sorted(found.client_id for found in uploader.windows.behind())

    rows, names = with_uploader(scenario, put_s=0.002)
    assert rows > 2048 / 6
    assert names == ["first", "second"]


def test_a_burst_of_small_batches_is_a_backlog_after_one_fresh_request():
    """Compression makes Connect's first batches small, and the first has to wait for the open file."""

    async def scenario(uploader):
        uploader.start(Producer(rates=[50], window=1000, batch_bytes=1_000_000))
        await asyncio.sleep(1.02)
        uploader.start(snapshot(rates=[2000], batch_bytes=2000))
        await asyncio.sleep(2)
        return await uploader.puts_per_s(2)

    assert with_uploader(scenario) > 15


def test_a_distant_store_leaves_a_connector_only_its_batch_size():
    (found,) = steady(snapshot(), put_s=0.04)[1]
    assert (found.client_setting, found.broker_setting) == ("batch.size", "")
    assert found.requests_per_s == pytest.approx(1 / 0.051, abs=1)


def test_a_lost_transaction_is_reported_until_the_producer_returns():
    async def scenario(uploader):
        windows, producer = uploader.windows, uploader.start(snapshot())
        in_time = uploader.start(Producer(rates=[10], client_id="in time"))
        await asyncio.sleep(4)
        windows.check()
        for client in (producer.client, in_time.client):
            windows.transaction_failed(client)
        await uploader.tasks.cancel()
        producer.client.leave()
        await asyncio.sleep(3000)
        (found,) = windows.behind()
        assert (found.client_id, found.has_lost_transaction) == ("app", True)
        uploader.start(snapshot(rates=[10]))
        await asyncio.sleep(1)
        assert windows.behind() == []

    with_uploader(scenario)


@pytest.mark.parametrize(
    "shape",
    [
        {"rates": [1000] + [20] * 29},
        {"rates": [8000], "window": 1, **LIBRDKAFKA},
        {"rates": [1500] + [20] * 29, **LIBRDKAFKA},
        {"rates": [100] * 8, "batches_per_request": 1, "is_idempotent": False},
    ],
    ids=["hot key", "idempotent librdkafka", "librdkafka with a hot key", "small batches in turn"],
)
def test_other_windows_catch_up(shape):
    producer = Producer(**shape)
    steady(producer, warm_up_s=8)
    assert producer.acknowledged_bytes > 1000 * sum(producer.rates) * (12 - 1.5)


def test_a_producer_that_keeps_sending_does_not_hold_back_one_that_waits():
    waiting = Producer(rates=[1000])
    steady(waiting, Producer(rates=[50], window=1_000_000, **LIBRDKAFKA))
    assert waiting.latency_s < 0.7


@pytest.mark.parametrize("put_s", [0.001, 0.04, 0.06, 0.1, 0.3])
def test_a_backlog_moves_a_window_per_round_trip(put_s):
    async def scenario(uploader):
        producer = uploader.start(Producer(rates=[1e5]))
        await asyncio.sleep(2)
        before_bytes = producer.acknowledged_bytes
        await asyncio.sleep(3)
        return (producer.acknowledged_bytes - before_bytes) / 3

    round_trip_s = max(1 / 25, put_s + 0.015)
    assert with_uploader(scenario, put_s=put_s) > 0.9 * 80_000 / round_trip_s


def test_halves_of_a_window_overlap_when_large_files_take_longer():
    async def scenario(uploader):
        uploader.put_s_per_mb = 1
        producer = uploader.start(Producer(rates=[1e5]))
        await asyncio.sleep(2)
        before_bytes = producer.acknowledged_bytes
        return await uploader.puts_per_s(3), (producer.acknowledged_bytes - before_bytes) / 3

    puts_per_s, bytes_per_s = with_uploader(scenario)
    assert bytes_per_s > 1.25 * 80_000 / (0.04 + 0.08 + 0.015)
    assert puts_per_s <= 25


def test_a_wide_window_at_full_load_fills_its_files():
    async def scenario(uploader):
        uploader.start(Producer(rates=[1e6], window=12, batch_bytes=100_000))
        await asyncio.sleep(3)
        return [size_bytes for _, size_bytes in uploader.puts[1:]]

    sizes = with_uploader(scenario, {"diskless.wal.file.bytes": "1000000"})
    assert len(sizes) > 20
    assert min(sizes) > 900_000


def test_the_cost_returns_to_four_puts_and_the_report_ends():
    async def scenario(uploader):
        producer = uploader.start(Producer(rates=[5000]))
        assert await uploader.puts_per_s(4) > 15
        assert len(uploader.windows.behind()) == 1
        producer.rates[0] = 10
        await asyncio.sleep(2)
        uploader.windows.check()
        assert await uploader.puts_per_s(11) == pytest.approx(4, abs=0.1)
        assert uploader.windows.behind() == []

    with_uploader(scenario)


@pytest.mark.parametrize(
    ("properties", "cap", "key"),
    [
        ({}, 25, CAP),
        ({USUAL: "4"}, 4, USUAL),
        ({USUAL: "10"}, 10, USUAL),
        ({USUAL: "2", CAP: "12"}, 12, CAP),
        ({CAP: "2"}, 2, CAP),
    ],
)
def test_the_cap_holds_for_any_number_of_producers_and_is_named(properties, cap, key):
    async def scenario(uploader):
        for number in range(3):
            uploader.start(Producer(rates=[5000], client_id=f"app-{number}"))
            await asyncio.sleep(0.013)
        await asyncio.sleep(5)
        return uploader.puts, uploader.windows.behind()

    puts, behind = with_uploader(scenario, properties, put_s=0.001)
    gaps_s = [after[0] - before[0] for before, after in pairwise(puts)]
    assert min(gaps_s) == pytest.approx(1 / cap, abs=1e-3)
    assert gaps_s[-1] == pytest.approx(1 / cap, abs=1e-3)
    assert sorted((each.client_id, each.broker_setting, each.puts_per_s) for each in behind) == [
        (f"app-{number}", key, cap) for number in range(3)
    ]


def test_both_limits_change_while_running():
    async def scenario(uploader):
        uploader.start(Producer(rates=[5000]))
        rates = []
        for properties in ({USUAL: "2"}, {USUAL: "2", CAP: "10"}, {}):
            uploader.windows.reconfigure(diskless_settings(properties))
            await asyncio.sleep(1.01)
            rates.append(await uploader.puts_per_s(2))
        return rates

    assert with_uploader(scenario, put_s=0.001) == [2, 10, 25]


@pytest.mark.parametrize(
    ("shape", "setting"),
    [
        ({"rates": [5000]}, "batch.size"),
        ({"rates": [1e5] * 10, "batch_bytes": 100_000}, "max.request.size"),
        (
            {"rates": [2] * 900, "is_idempotent": False, **LIBRDKAFKA},
            "max.in.flight.requests.per.connection",
        ),
        ({"rates": [2] * 900, **LIBRDKAFKA}, ""),
    ],
)
def test_a_slow_store_leaves_only_the_producers_setting(shape, setting):
    (found,) = steady(Producer(**shape), put_s=0.3, warm_up_s=2)[1]
    assert (found.client_setting, found.broker_setting, found.window_requests) == (setting, "", 5)


def test_the_metric_names_client_and_settings_for_a_limited_number_of_clients(monkeypatch):
    reader = InMemoryMetricReader()
    meter = MeterProvider([reader]).get_meter("test")
    counter = NamedCounter(meter, semconv.DISKLESS_BEHIND_TIME, max_series=1)
    monkeypatch.setattr(telemetry, "BEHIND_TIME", counter)
    producers = [Producer(rates=[1000], client_id=name) for name in ("billing", "second")]
    steady(*producers, properties={USUAL: "4"})
    (metric,) = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
    points = {tuple(each.attributes.values()): each.value for each in metric.data.data_points}
    assert points == {
        (name, "batch.size", USUAL): pytest.approx(6, abs=0.8) for name in ("billing", "(other)")
    }


def test_a_closed_connection_is_forgotten():
    async def scenario(uploader):
        producer = uploader.start(Producer(rates=[100]))
        await asyncio.sleep(1)
        assert uploader.windows.sent(producer.client, "app", [])
        producer.client.leave()
        uploader.windows.check()
        assert not uploader.windows.sent(producer.client, "app", [])

    with_uploader(scenario)


@pytest.mark.parametrize("value", ["0", "1001", "nan", "many", ""])
def test_an_invalid_cap_is_refused(value):
    with pytest.raises(InvalidConfigurationError, match=CAP):
        diskless_settings({CAP: value})
