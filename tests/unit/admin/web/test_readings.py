"""When a page waits for a query, in virtual time."""

import asyncio
from contextlib import aclosing

import pytest
from aquifer_admin.web.readings import FRESH_S, SLOW_S, WAIT_S, Readings
from aquifer_core.errors import UnavailableError
from fixtures.virtual_loop import run_virtually


class Query:
    def __init__(self, takes_s):
        self.takes_s, self.runs, self.error = takes_s, 0, None

    async def __call__(self):
        self.runs += 1
        await asyncio.sleep(self.takes_s)
        if self.error:
            raise self.error
        return self.runs


def with_readings(test):
    async def run():
        async with aclosing(Readings()) as readings:
            await test(readings)
        assert len(asyncio.all_tasks()) == 1

    return lambda: run_virtually(run())


@with_readings
async def test_visitors_share_a_quick_query_and_get_no_old_result(readings):
    query = Query(SLOW_S / 2)
    first = await asyncio.gather(*(readings.read("a", query) for _ in range(9)))
    assert {each.value for each in first} == {1}
    assert (await readings.read("a", query)).value == 1
    await asyncio.sleep(60)
    assert (await readings.read("a", query)).value == 2


@with_readings
async def test_a_slow_query_is_repeated_behind_the_page(readings):
    query = Query(2)
    await readings.read("a", query)
    await asyncio.sleep(60)
    old = await readings.read("a", query)
    assert (old.value, old.is_pending, old.age_ms) == (1, True, pytest.approx(60_000, abs=1))
    await asyncio.sleep(3)
    new = await readings.read("a", query)
    assert (new.value, new.is_pending) == (2, False)


@with_readings
async def test_a_page_waits_a_little_longer_instead_of_withholding_a_result(readings):
    query = Query(1)
    await readings.read("a", query)
    await asyncio.sleep(60)
    assert (await readings.read("a", query)).current.value == 2


@with_readings
async def test_a_hanging_query_delays_only_the_first_page(readings):
    query = Query(3600)
    for _ in range(3):
        assert (await readings.read("a", query)).is_missing
    assert asyncio.get_running_loop().time() == pytest.approx(WAIT_S, abs=0.01)
    assert query.runs == 1


@with_readings
async def test_a_failure_replaces_the_result_and_is_not_shown_after_it_ended(readings):
    query = Query(0)
    await readings.read("a", query)
    query.takes_s, query.error = 2, UnavailableError("down")
    await asyncio.sleep(60)
    failed = await readings.read("a", query)
    assert (failed.value, failed.error) == (None, query.error)
    query.error = None
    await asyncio.sleep(2 * FRESH_S)
    assert (await readings.read("a", query)).value == 3


@with_readings
async def test_a_result_is_not_current_once_its_successor_is_overdue(readings):
    query = Query(0)
    await readings.read("a", query)
    query.takes_s = 3600
    await asyncio.sleep(2 * FRESH_S)
    overdue = await readings.read("a", query)
    assert (overdue.value, overdue.is_stale, overdue.current.is_missing) == (1, True, True)


@with_readings
async def test_a_slow_result_is_current_while_pages_keep_asking_but_not_after_a_pause(readings):
    query = Query(20)
    await readings.read("a", query)
    await asyncio.sleep(20)
    for _ in range(100):
        await asyncio.sleep(2)
        assert (await readings.read("a", query)).current.value
    await asyncio.sleep(3600)
    assert (await readings.read("a", query)).current.is_missing
