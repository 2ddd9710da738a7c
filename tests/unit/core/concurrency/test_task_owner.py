import asyncio

from aquifer_core.concurrency.task_owner import TaskOwner


async def test_a_failure_is_reported_and_the_other_tasks_continue():
    failures, error = [], ValueError()
    owner = TaskOwner(failures.append)

    async def fail():
        raise error

    other = owner.start(asyncio.Event().wait())
    await asyncio.wait([owner.start(fail())])
    await owner.drain(0)

    assert (failures, len(owner), other.done()) == ([error], 1, False)
    await owner.close()
    assert (failures, len(owner), other.cancelled()) == ([error], 0, True)


async def test_cancel_reports_a_task_that_never_started_and_allows_later_ones():
    owner, cancelled = TaskOwner(), asyncio.Event()
    owner.start(asyncio.sleep(0), cancelled.set)

    await owner.cancel()

    assert cancelled.is_set()
    assert await owner.start(asyncio.sleep(0, "ran")) == "ran"


async def test_close_also_cancels_a_task_that_a_cleanup_starts():
    owner, successors = TaskOwner(), []

    async def work():
        try:
            await asyncio.Event().wait()
        finally:
            successors.append(owner.start(asyncio.Event().wait()))

    owner.start(work())
    await asyncio.sleep(0)
    await owner.close()

    assert [task.cancelled() for task in successors] == [True]
