"""Offsets whose records are lost."""

from collections import deque
from collections.abc import Iterable
from operator import attrgetter
from typing import NamedTuple


class Gap(NamedTuple):
    """See the message of this name. It hides nothing: readers consult it only for records that they cannot find."""

    partition: int
    start_offset: int
    end_offset: int
    accepted: bool = False

    @property
    def offsets(self) -> range:
        """The lost offsets."""
        return range(self.start_offset, self.end_offset)


def offsets_text(offsets: range) -> str:
    """Such as `240-299`."""
    return f"{offsets.start}-{offsets.stop - 1}"


def merged(ranges: Iterable[range]) -> list[range]:
    """The same offsets in the fewest ranges, in order. Takes linear time if the ranges are in order."""
    result: list[range] = []
    for each in sorted(filter(None, ranges), key=attrgetter("start")):
        if not result or each.start > result[-1].stop:
            result.append(each)
        elif each.stop > result[-1].stop:
            result[-1] = range(result[-1].start, each.stop)
    return result


def without(wanted: Iterable[range], held: Iterable[range]) -> list[range]:
    """The wanted offsets that are not held."""
    missing, remaining = [], deque(merged(held))
    for each in merged(wanted):
        start = each.start
        while remaining and remaining[0].start < each.stop:
            missing.append(range(start, remaining[0].start))
            start = max(start, remaining[0].stop)
            if start > each.stop:
                break
            remaining.popleft()
        missing.append(range(start, each.stop))
    return list(filter(None, missing))
