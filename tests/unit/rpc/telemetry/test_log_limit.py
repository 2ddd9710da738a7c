"""The rate limit of failure lines."""

import structlog
from aquifer_rpc.telemetry.log_limit import FailureLogLimit
from structlog.testing import LogCapture


def test_repeated_failures_are_counted_and_other_lines_pass():
    now, captured = 0, LogCapture()
    logger = structlog.BoundLogger(None, [FailureLogLimit(lambda: now), captured], {})
    for _ in range(100):
        logger.warning("read_failed", error="unavailable")
        logger.warning("segment_dropped")
    logger.warning("copy_failed", error="unavailable")
    events = [line["event"] for line in captured.entries]
    assert [*map(events.count, ("read_failed", "segment_dropped", "copy_failed"))] == [20, 100, 1]
    now = 5
    logger.warning("read_failed", error="unavailable")
    assert captured.entries[-1]["suppressed"] == 80
