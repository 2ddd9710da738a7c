"""Ctrl-C while a program loads. This module imports next to nothing, so that it can be the first."""

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

INTERRUPTED = 130
"""The exit code."""


@contextmanager
def exiting_on_interrupt(program: str) -> Iterator[None]:
    """Ends the process with one line at Ctrl-C, without cleaning up.

    Catching KeyboardInterrupt is not enough: imports turn it into other errors, or print and ignore it.
    """

    def leave(*_: object) -> None:
        with suppress(OSError):
            os.write(2, f"{program}: interrupted\n".encode())
        os._exit(INTERRUPTED)

    with ExitStack() as stack:
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            with suppress(ValueError):  # not the main thread
                stack.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, leave))
        yield
