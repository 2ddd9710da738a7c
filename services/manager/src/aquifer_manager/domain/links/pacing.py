"""Sizes a link's reads and segments, so that its quota holds and its cost is bounded."""

from typing import Final

_MIN_DELAY_MS: Final = 30_000
_MAX_DELAY_MS: Final = 600_000
_MS_PER_SEGMENT: Final = 200
_READS_PER_SECOND: Final = 16
_MIN_READ_BYTES: Final = 4 << 10
_SEGMENT_S: Final = 4
_MIN_SEGMENT_BYTES: Final = 256 << 10


def automatic_delay_ms(busy_partitions: int) -> int:
    """Returns the time between two segments of a partition, given how many partitions are behind.

    It lets a link store about five small segments a second, because each costs requests and rows of
    history, whatever its size. The upper limit is the time after which brokers roll a segment.
    """
    return min(_MAX_DELAY_MS, max(_MIN_DELAY_MS, busy_partitions * _MS_PER_SEGMENT))


def read_bytes(bytes_per_second: int, max_bytes: int) -> int:
    """The size of one read at a rate, where 0 means no limit. Concurrent reads together stay near a second's worth."""
    wanted = max(_MIN_READ_BYTES, bytes_per_second // _READS_PER_SECOND)
    return min(max_bytes, wanted) if bytes_per_second else max_bytes


def segment_bytes(bytes_per_second: int, max_bytes: int) -> int:
    """The size of a full segment at a rate. A slow link thus shows progress, and loses little of it in a restart."""
    wanted = max(_MIN_SEGMENT_BYTES, bytes_per_second * _SEGMENT_S)
    return min(max_bytes, wanted) if bytes_per_second else max_bytes
