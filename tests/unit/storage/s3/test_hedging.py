"""Which requests are hedged, and what becomes of both results."""

import asyncio

import pytest
from aquifer_core.errors import RemoteResourceNotFoundError, RemoteStorageUnavailableError
from aquifer_storage.adapters.s3.hedging import Hedger
from aquifer_storage.domain.store_speed import Samples


def late_then(second):
    """A request whose first attempt responds only after the hedge has."""
    hedged, attempts = asyncio.Event(), []

    async def request(timer):
        attempts.append(timer)
        with timer:
            if len(attempts) == 1:
                await hedged.wait()
                return "first"
            hedged.set()
            if isinstance(second, Exception):
                raise second
            return second

    return request


async def test_the_unused_result_is_released():
    hedger, discarded = Hedger(Samples(), 1), []
    used = await hedger.run(late_then("second"), discarded.append)
    await hedger.close()
    assert sorted([used, *discarded]) == ["first", "second"]


async def test_a_failed_hedge_does_not_fail_the_request():
    request = late_then(RemoteStorageUnavailableError("throttled"))
    assert await Hedger(Samples(), 1).run(request) == "first"


async def test_an_error_is_raised():
    async def request(timer):
        raise RemoteResourceNotFoundError("missing")

    with pytest.raises(RemoteResourceNotFoundError):
        await Hedger(Samples(), 1).run(request)


@pytest.mark.parametrize(
    ("ratio", "is_sent", "most"), [(0.04, True, 104), (0, True, 100), (1, False, 100)]
)
async def test_hedges_stay_within_the_budget_and_skip_queued_requests(ratio, is_sent, most):
    hedger, attempts = Hedger(Samples(), ratio), []

    async def request(timer):
        attempts.append(timer)
        await asyncio.sleep(0 if is_sent else 0.2)
        with timer:
            if is_sent:
                await asyncio.sleep(0.2)

    await asyncio.gather(*(hedger.run(request) for _ in range(100)))
    await hedger.close()
    assert 100 <= len(attempts) <= most
