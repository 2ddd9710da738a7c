"""Rate limit for repeated failure lines, so that an outage does not flood the log."""

import logging
import threading
import time
from collections.abc import Callable
from typing import Any, Final

import structlog
from aquifer_core.runtime.limits import TokenBucket

_BURST_LINES: Final = 20
_INTERVAL_S: Final = 5.0
_KIND_FIELDS: Final = ("event", "method", "code", "loop")


class FailureLogLimit:
    """A structlog processor that passes a burst of each kind of failure, and then one line per interval.

    A failure is a line with `error` or `exc_info`, or a line about a `client`, who can provoke it
    at will. Lines are of one kind if their `_KIND_FIELDS` are equal. The next line that passes has
    the number of dropped lines in `suppressed`. Other lines, such as records of deletions, are
    never dropped. Audit events have a limit of their own.
    """

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        self._now_s = now_s
        self._lock = threading.Lock()
        self._buckets: dict[tuple[str, ...], TokenBucket] = {}
        self._suppressed: dict[tuple[str, ...], int] = {}

    def __call__(
        self, _logger: Any, level: str, event: structlog.typing.EventDict
    ) -> structlog.typing.EventDict:
        """Returns the event if it may be written, and otherwise counts it and raises `DropEvent`."""
        is_failure = event.get("error") or event.get("exc_info") or event.get("client")
        is_exempt = level == "critical" or event.get("event") == "audit"
        if is_exempt or not is_failure:
            return event
        kind = tuple(str(event.get(field)) for field in _KIND_FIELDS)
        with self._lock:
            if kind not in self._buckets:
                self._buckets[kind] = TokenBucket(
                    1 / _INTERVAL_S, burst_s=_BURST_LINES * _INTERVAL_S, now_s=self._now_s
                )
            if self._buckets[kind].delay_s():  # This kind has used up its lines for the moment.
                self._suppressed[kind] = self._suppressed.get(kind, 0) + 1
                raise structlog.DropEvent
            self._buckets[kind].take(1)
            if suppressed := self._suppressed.pop(kind, 0):
                event["suppressed"] = suppressed
        return event


class LibraryLogLimit(logging.Filter):
    """Applies `FailureLogLimit` to libraries' warnings and errors, separately for each line of source.

    A caller can provoke some of these with every request, for example with an invalid `tracestate`.
    """

    def __init__(self, now_s: Callable[[], float] = time.monotonic) -> None:
        super().__init__()
        self._limit = FailureLogLimit(now_s)

    def filter(self, record: logging.LogRecord) -> bool:
        """Returns whether to write the record. If so, it gets the number of records dropped before it."""
        if record.levelno < logging.WARNING:
            return True
        # The limit takes structlog events, so make a failure whose kind is the line of source.
        stand_in_event = {"event": f"{record.pathname}:{record.lineno}", "error": True}
        try:
            event = self._limit(None, record.levelname.lower(), stand_in_event)
        except structlog.DropEvent:
            return False
        if "suppressed" in event:
            record.suppressed = event["suppressed"]
        return True
