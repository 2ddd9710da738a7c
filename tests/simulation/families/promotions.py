"""The manager crashes, or the database is lost, at each call of a promotion that has last records to copy. The operator then repeats it."""

import asyncio
from contextlib import suppress
from functools import partial
from unittest import mock

from aquifer_core.concurrency.shielding import shielded

from simulation.operations import links
from simulation.operations.registry import EVENTS, side_event, side_operation
from simulation.plan import Plan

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
_FAILURES = ("crash_manager", "lose_database")
_OPERATIONS = (links.promote_on_word, links.promote_with_fence)
_PATIENCE_S = 40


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
    answered = asyncio.get_running_loop().create_future()
    wake = partial(answered.get_loop().call_soon, lambda: answered.done() or answered.set_result(1))

    def calling(method):
        return wake if str(method).endswith(f"/{call}") else None

    with (
        mock.patch.object(site.cluster.processes["manager"], "calling", calling),
        suppress(TimeoutError),
    ):
        await asyncio.wait_for(shielded(answered), _PATIENCE_S)
    assert answered.done(), f"no promotion has called {call}"
    if failure == "lose_database":
        await EVENTS[failure](site)
    else:
        site.cluster.kill("manager")
        await site.cluster.start("manager", patience_s=0)


for _operation in _OPERATIONS:
    side_operation(partial(_promote_in_time, operation=_operation), f"timed_{_operation.__name__}")
for _failure in _FAILURES:
    for _call in _CALLS:
        side_event(partial(_fail, failure=_failure, call=_call), f"{_failure}_at_{_call}")


def plans(_chance):
    for failure in _FAILURES:
        for operation in (each.__name__ for each in _OPERATIONS):
            scripts = [
                ("linked", *[None] * 2 * number, f"timed_{operation}", operation)
                for number in range(len(_CALLS))
            ]
            rounds = [each for call in _CALLS for each in ((f"{failure}_at_{call}",), ())]
            yield Plan(layout="stateless", scripts=scripts, events=rounds, overlaps=True)
