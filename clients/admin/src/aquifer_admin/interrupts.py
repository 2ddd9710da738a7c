"""Ctrl-C while a program loads. This module imports next to nothing, so that it can be the first."""

import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

INTERRUPTED = 130
"""The exit code."""


@contextmanager
def exiting_on_interrupt(program: str) -> Iterator[None]:
    """Within this context, Ctrl-C prints one line and ends the process, without cleaning up.

    Catching KeyboardInterrupt is not enough: imports turn it into other errors, or print and ignore
    it. A SIGINT handler other than Python's default is left in place.
    """

    def leave(*_: object) -> None:
        with suppress(OSError):
            os.write(2, f"{program}: interrupted\n".encode())
        os._exit(INTERRUPTED)

    with ExitStack() as stack:
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            with suppress(ValueError):  # not the main thread
                # The inner call installs `leave`, and returns the handler to restore on exit.
                stack.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, leave))
        yield
