"""Lets something happen at a chosen call of a process."""

import asyncio
from contextlib import ExitStack, asynccontextmanager
from unittest import mock

_PATIENCE_S = 40


@asynccontextmanager
async def at_call(processes, call, *, is_answered=False):
    """Waits until one of some processes makes a gRPC call, and freezes that process during the
    block.

    Args:
        is_answered: The block begins once the call has taken effect, and its answer is lost.
            Otherwise the request is under way.
    """
    reached = asyncio.get_running_loop().create_future()

    def freeze(process):
        if not reached.done():
            process.pause()
            reached.set_result(process)

    def watch(process):
        def calling(method):
            if not str(method).endswith(f"/{call}"):
                return None
            return (lambda: freeze(process)) if is_answered else freeze(process)

        return mock.patch.object(process, "calling", calling)

    with ExitStack() as watches:
        for process in processes:
            watches.enter_context(watch(process))
        await asyncio.wait([reached], timeout=_PATIENCE_S)
    assert reached.done(), f"no process has called {call}"
    try:
        yield
    finally:
        reached.result().resume()
