"""The stub that stands in for a large producer snapshot of a stored log, and states its size.

It is not a valid snapshot, so a reader that misses it refuses the log instead of serving it without producers.
"""

from typing import Final

STUB_PREFIX: Final = b"\xff\xff"
STUB_BYTES: Final = len(STUB_PREFIX) + 8
INVALID_SNAPSHOT: Final = STUB_PREFIX
"""Stands for producers that are lost. It is not a stub, and every reader refuses it."""
SMALL_SNAPSHOT_BYTES: Final = 1024
"""A snapshot of up to this size is stored and read together with its log."""


def stub(size_bytes: int) -> bytes:
    """Returns the stub for a snapshot of this size."""
    return STUB_PREFIX + size_bytes.to_bytes(STUB_BYTES - len(STUB_PREFIX))


def stub_size(producers: bytes) -> int | None:
    """Returns the size that a stub states; None if `producers` is not a stub."""
    if len(producers) != STUB_BYTES or not producers.startswith(STUB_PREFIX):
        return None
    return int.from_bytes(producers[len(STUB_PREFIX) :])
