"""Parsing of members' subscriptions."""

import struct
import subprocess
import sys

from aquifer_broker.coordination.classic.subscriptions import topics_of

TOPICS = struct.pack(">hi", 1, 2) + b"\0\1a\0\2bc" + struct.pack(">i", -1)
HUGE = struct.pack(">hi", 0, 2**31 - 1)
MEMORY_BYTES = 4 << 30


def test_the_topics_are_unknown_if_one_subscription_is_unreadable() -> None:
    assert topics_of([TOPICS, TOPICS]) == {"a", "bc"}
    for unreadable in (b"", b"\0", HUGE):
        assert topics_of([TOPICS, unreadable]) is None


def in_little_memory() -> None:
    """Runs in a subprocess, because a failed allocation would abort it."""
    import resource  # noqa: PLC0415

    resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES, MEMORY_BYTES))
    assert topics_of([HUGE]) is None


def test_a_subscription_that_announces_more_topics_than_it_has_takes_no_memory() -> None:
    call = f"import runpy; runpy.run_path({__file__!r})['in_little_memory']()"
    done = subprocess.run(
        [sys.executable, "-c", call], capture_output=True, timeout=120, check=False
    )
    assert done.returncode == 0, done.stderr.decode()
