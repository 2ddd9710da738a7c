"""Log stream that drops and counts unwritable lines instead of failing."""

from collections.abc import Callable
from typing import TextIO


class LogStream:
    """A text file for structlog, which writes a whole line and then flushes, under a lock.

    A full disk or broken pipe must not fail the logged operation, or stop the loops that free
    space. The first successful write reports how many lines were lost.
    """

    def __init__(self, inner: TextIO, notice: Callable[[int], str]) -> None:
        """`notice` formats the message that reports lost lines."""
        self._inner = inner
        self._notice = notice
        self._lost_lines = 0

    def write(self, text: str) -> int:
        """Writes and flushes one line, after a notice of any lost lines. A failure is only counted."""
        try:
            if self._lost_lines:
                self._inner.write(self._notice(self._lost_lines) + "\n")
                self._inner.flush()
                self._lost_lines = 0
            self._inner.write(text)
            self._inner.flush()
        except OSError:
            self._lost_lines += 1
        return len(text)

    def flush(self) -> None:
        """No-op: `write` flushes."""
