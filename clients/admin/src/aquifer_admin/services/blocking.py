"""Runs blocking client calls without delaying an interrupt."""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


async def in_thread(function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Calls a function in a daemon thread.

    Python joins the threads of `asyncio.to_thread` at exit, so an interrupt would wait for the
    call, which may be reading a whole topic.
    """
    answer: Future[T] = Future()
    # From here on the future cannot be cancelled while the thread completes it.
    answer.set_running_or_notify_cancel()

    def run() -> None:
        try:
            result = function(*args, **kwargs)
        except BaseException as error:
            answer.set_exception(error)
        else:
            answer.set_result(result)

    threading.Thread(target=run, daemon=True, name="kafka").start()
    return await asyncio.wrap_future(answer)
