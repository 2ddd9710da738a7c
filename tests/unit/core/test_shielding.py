"""Work outlives a cancelled caller, and its owner alone decides what becomes of a failure."""

import asyncio

import pytest
from aquifer_core.concurrency.shielding import shielded


async def test_a_failure_after_a_cancellation_reaches_the_other_caller_and_is_not_logged():
    loop, reported = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: reported.append(context))
    work = loop.create_future()
    leaving, staying = (asyncio.create_task(shielded(work)) for _ in range(2))
    await asyncio.sleep(0)
    leaving.cancel()
    await asyncio.wait([leaving])

    work.set_exception(OSError("the store hung up"))

    with pytest.raises(OSError, match="hung up"):
        await staying
    assert leaving.cancelled()
    assert not reported
