"""How a process shares its loop among callers, and measures its load. Time passes only when the tests say so."""

import asyncio
from functools import partial

import pytest
from aquifer_core.concurrency.intake import Intake, has_backlog
from aquifer_core.runtime.recent_waits import RecentWaits
from aquifer_rpc.process import load_meter
from aquifer_rpc.process.load_meter import LoadMeter


class Time:
    now_s = cpu_s = 0.0

    def perf_counter(self):
        return self.now_s

    monotonic = perf_counter

    def thread_time(self):
        return self.cpu_s


@pytest.fixture
def clock(monkeypatch):
    clock = Time()
    for module in (
        "aquifer_core.concurrency.intake",
        "aquifer_core.runtime.recent_waits",
        "aquifer_rpc.process.load_meter",
    ):
        monkeypatch.setattr(f"{module}.time", clock)
    return clock


async def test_a_flood_leaves_the_loop_to_others_and_a_small_sender_its_turn(clock):
    intake, served, per_iteration = Intake(), [], []

    async def request(sender):
        if not intake.is_open:
            await intake.wait(sender)
        clock.now_s += 0.001
        served.append(sender)

    requests = asyncio.gather(*map(request, ["large"] * 1_000 + ["small"]))
    while not requests.done():
        before = len(served)
        await asyncio.sleep(0)
        per_iteration.append(len(served) - before)
    assert len(served) == 1_001
    assert max(per_iteration) <= 6
    assert served.index("small") < 10


async def test_a_cancelled_request_holds_up_no_other(clock):
    intake = Intake()
    assert intake.is_open
    clock.now_s += 1
    first, second = (asyncio.create_task(intake.wait("sender")) for _ in range(2))
    await asyncio.sleep(0)
    first.cancel()
    await second
    for _ in range(3):
        await asyncio.sleep(0)
    assert intake.is_open


@pytest.mark.parametrize(
    ("samples", "delay_s", "cpu_s", "busy"),
    [(40, 0, 0.1, 0.2), (40, 0.1, 0.1, 1), (15, 0, 0.5, 0.5), (1, 3_600, 0, 0.33)],
    ids=["light", "starved", "just started", "suspended"],
)
async def test_busy_is_the_share_of_time_with_work(
    clock, monkeypatch, *, samples, delay_s, cpu_s, busy
):
    left, done = iter(range(samples)), asyncio.Event()

    async def sleep(seconds):
        if next(left, None) is None:
            done.set()
            await asyncio.Future()
        clock.now_s += seconds + delay_s
        clock.cpu_s += cpu_s

    monkeypatch.setattr(load_meter.asyncio, "sleep", sleep)
    async with LoadMeter("broker") as meter:
        await done.wait()
    assert meter.busy == busy
    assert meter.delay_s == pytest.approx(min(delay_s, 4.5))


async def test_a_loop_with_a_backlog_is_busy_although_its_timers_are_on_time(clock, monkeypatch):
    intake, next_iteration = Intake(), partial(asyncio.sleep, 0)

    async def sleep(seconds):
        await next_iteration()
        clock.now_s += seconds

    monkeypatch.setattr(load_meter.asyncio, "sleep", sleep)
    async with LoadMeter("broker") as meter:
        await asyncio.gather(*(intake.wait("sender") for _ in range(2_000)))
        assert meter.busy > 0.9
        for _ in range(40):
            await next_iteration()
        assert (meter.busy, has_backlog()) == (0, False)


def test_a_wait_counts_once_it_is_usual_and_soon_after_its_end_no_longer(clock):
    waits, medians = RecentWaits(), []
    for wait_s in [0.1] * 15 + [2] * 15 + [0.1] * 4:
        clock.now_s += 1
        waits.note(wait_s)
        medians.append(waits.median_s())
    assert (medians[6], medians[19], medians[29], medians[33]) == (0, 0.1, 2, 0.1)
    clock.now_s += 6
    assert not waits.median_s()
