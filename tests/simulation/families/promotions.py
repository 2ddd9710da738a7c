"""A promotion that has last records to copy is disturbed at each of its calls, or runs while
clients write. The operator then repeats it.
"""

import asyncio
from functools import partial

from simulation.operations import links, records, sources  # noqa: F401
from simulation.operations.moments import at_call
from simulation.operations.registry import EVENTS, side_event, side_operation
from simulation.plan import Plan
from simulation.users.client import failure_of

_CALLS = (
    "ReadClientSettings",
    "DescribeSourceRanges",
    "CopyLogSegmentData",
    "FinishLinkedSegments",
    "CopyGroupOffsets",
    "SealLinkedTopics",
    "PutManifest",
    "OpenLinkedTopics",
)
_FAILURES = {
    "crash_manager": _CALLS,
    "lose_database": _CALLS,
    "cut_source_power": ("SealLinkedTopics",),  # It can block the links of all later lives.
}
_OPERATIONS = (links.promote_on_word, links.promote_with_fence)
_UNDER_LOAD = (*_OPERATIONS, links.promote_by_force)

_begun = []


async def _promote_in_time(life, *, operation):
    """Begins once the round's event is waiting."""
    await asyncio.sleep(2.1)
    _begun.append(life)
    await asyncio.sleep(0.02)
    return await operation(life)


async def _fail(site, *, failure, call):
    """The call takes effect, and the manager never hears of that."""
    _begun.clear()
    while not _begun:
        await asyncio.sleep(0.01)
    async with at_call([site.cluster.processes["manager"]], call, is_answered=True):
        if failure == "crash_manager":
            site.cluster.kill("manager")
    if failure == "crash_manager":
        await site.cluster.start("manager", patience_s=0)
    else:
        await EVENTS[failure](site)


async def _write_at_source(life, write):
    """Returns whether the source has taken the write."""
    return life.is_linked and not await failure_of(write(), 1)


def _has_worked(operation, is_promoted):
    """A write breaks the operator's word, so such a promotion is right to fail. The rules judge what it has said."""
    return is_promoted or operation is links.promote_on_word


async def _promote_past_write(life, *, operation, call):
    """A forgotten producer writes once, while the manager is at a call.

    Its records must arrive, or the command must fail.
    """

    async def write():
        async with at_call([life.site.cluster.processes["manager"]], call):
            await _write_at_source(life, life.write)

    writing = asyncio.create_task(write())
    is_promoted = await operation(life)
    await writing
    return _has_worked(operation, is_promoted)


async def _promote_under_load(life, *, operation):
    """Producers write, with and without transactions, until the command ends.

    A fence must let it succeed all the same.
    """
    is_over = False

    async def write():
        while not is_over:
            await _write_at_source(life, life.write)
            await asyncio.sleep(0.4)

    async def transact():
        while life.is_linked and not is_over:
            if await records.begin_transaction(life):
                await asyncio.sleep(0.3)
                await records.end_transaction(life)
            await asyncio.sleep(0.7)

    async with asyncio.TaskGroup() as clients:
        clients.create_task(write())
        clients.create_task(transact())
        await asyncio.sleep(1)
        is_promoted = await operation(life)
        is_over = True
    if operation is links.promote_with_fence and not life.site.is_impaired:
        life.claim(lambda: is_promoted, str(life.outcome))
    return _has_worked(operation, is_promoted)


for _operation in _OPERATIONS:
    _name = _operation.__name__
    side_operation(partial(_promote_in_time, operation=_operation), f"timed_{_name}")
    for _call in _CALLS:
        _run = partial(_promote_past_write, operation=_operation, call=_call)
        side_operation(_run, f"{_name}_past_write_at_{_call}")
for _operation in _UNDER_LOAD:
    _run = partial(_promote_under_load, operation=_operation)
    side_operation(_run, f"{_operation.__name__}_under_load")
for _failure, _calls in _FAILURES.items():
    for _call in _calls:
        side_event(partial(_fail, failure=_failure, call=_call), f"{_failure}_at_{_call}")


def plans(_chance):
    """One life at a time takes the disturbed step, so that the manager's calls are those of that life."""
    names = [each.__name__ for each in _OPERATIONS]
    for failure, calls in _FAILURES.items():
        for name in names:
            scripts = [
                ("linked", *[None] * 2 * n, f"timed_{name}", name) for n in range(len(calls))
            ]
            rounds = [each for call in calls for each in ((f"{failure}_at_{call}",), ())]
            yield Plan(layout="stateless", scripts=scripts, events=rounds, overlaps=True)
    for name in names:
        scripts = [
            ("linked", *(f"{name}_past_write_at_{e}" if e == call else None for e in _CALLS), name)
            for call in _CALLS
        ]
        yield Plan(layout="stateless", scripts=scripts, events=[()] * (len(_CALLS) + 1))
    scripts = [("linked", f"{e.__name__}_under_load", e.__name__) for e in _UNDER_LOAD]
    yield Plan(layout="stateless", scripts=scripts, events=[(), ()])
