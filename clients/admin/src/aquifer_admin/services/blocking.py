"""Runs blocking client calls without delaying an interrupt."""

import asyncio
import signal
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress


async def in_thread[**P, T](function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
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


@contextmanager
def waking_on_signals() -> Iterator[None]:
    """Makes every signal wake the running event loop, which `asyncio.run` does not ensure.

    Without this, a signal that reaches another thread, or arrives just as the loop starts to wait,
    is not handled before the loop's next timer.
    """
    loop = asyncio.get_running_loop()
    with ExitStack() as stack:
        receiver, sender = map(stack.enter_context, socket.socketpair())
        sender.setblocking(False)
        # Python writes a byte to `sender` for each signal, which wakes the loop to read it.
        loop.add_reader(receiver, receiver.recv, 4096)
        stack.callback(loop.remove_reader, receiver)
        with suppress(ValueError):  # Only the main thread may set the descriptor.
            previous_fd = signal.set_wakeup_fd(sender.fileno())
            stack.callback(signal.set_wakeup_fd, previous_fd)
        yield
