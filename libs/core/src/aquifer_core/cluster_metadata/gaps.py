"""Offsets whose records are lost."""

from collections import deque
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple


class Gap(NamedTuple):
    """Offsets of a partition whose records are lost, up to the exclusive `end_offset`.

    An operator may have `accepted` the loss.

    A gap hides nothing: readers consult it only for records that they cannot find.
    """

    partition: int
    start_offset: int
    end_offset: int
    accepted: bool = False

    @property
    def offsets(self) -> range:
        """The lost offsets."""
        return range(self.start_offset, self.end_offset)


def offsets_text(offsets: range) -> str:
    """Formats a range with its inclusive end, such as `240-299`."""
    return f"{offsets.start}-{offsets.stop - 1}"


def merged(ranges: Iterable[range]) -> list[range]:
    """Returns the same offsets in the fewest ranges, in order and without empty ranges.

    Takes linear time if the ranges are in order.
    """
    result: list[range] = []
    non_empty = filter(None, ranges)
    for offsets in sorted(non_empty, key=attrgetter("start")):
        if not result or offsets.start > result[-1].stop:
            result.append(offsets)
        elif offsets.stop > result[-1].stop:
            # This range touches or overlaps the previous range, and extends it.
            result[-1] = range(result[-1].start, offsets.stop)
    return result


def without(wanted: Iterable[range], held: Iterable[range]) -> list[range]:
    """Returns the offsets that are in `wanted` but not in `held`, as non-empty ranges in order.

    For example, `range(0, 10)` without `range(3, 5)` gives `range(0, 3)` and `range(5, 10)`.
    """
    missing, held_ranges = [], deque(merged(held))
    for offsets in merged(wanted):
        # `start` is the first offset of this wanted range that has not been examined yet. The
        # offsets from there up to the next held range are missing.
        start = offsets.start
        while held_ranges and held_ranges[0].start < offsets.stop:
            missing.append(range(start, held_ranges[0].start))
            start = max(start, held_ranges[0].stop)
            if start > offsets.stop:
                # This held range may also cover part of the next wanted range, so it stays queued.
                break
            held_ranges.popleft()
        missing.append(range(start, offsets.stop))
    return list(filter(None, missing))  # Drops the empty ranges.
