"""The geometry of a partition's bar. Its axis is offsets, and positions are percentages."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final

from aquifer_admin.costs.extents import Extent, PartitionExtents
from aquifer_admin.kafka.positions import GroupOffset

_MAX_MARKERS: Final = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class Stretch:
    """Offsets that are in the same places; `end_offset` is exclusive."""

    start_offset: int
    end_offset: int
    places: tuple[str, ...]
    left: float
    width: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Marker:
    """A group's position. `lag` is None while the end of the log is unknown."""

    position: GroupOffset
    lag: int | None
    left: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Bar:
    """A partition's bar, without stretches if it is empty. `groups` has those furthest behind first."""

    extents: PartitionExtents
    stretches: Sequence[Stretch]
    groups: Sequence[Marker]

    @property
    def markers(self) -> Sequence[Marker]:
        """The groups that are drawn."""
        return self.groups[:_MAX_MARKERS]


def bar_of(partition: PartitionExtents, positions: Sequence[GroupOffset]) -> Bar:
    """Lays out a partition's bar: where its offsets are stored, and how far each group has read.

    The bar is cut into stretches wherever the range of offsets in the bucket, the WAL or on disk
    begins or ends. Whatever lies outside the log, such as an expired segment or position, is drawn
    at the log's edge.
    """
    start, end = partition.start_offset, max(partition.start_offset, partition.end_offset)

    def within(offset: int) -> int:
        return min(max(offset, start), end)

    def percent(offset: int) -> float:
        return 100 * (within(offset) - start) / (end - start) if end > start else 100

    extents_by_place: dict[str, Extent | None] = {
        "bucket": partition.bucket,
        "wal": partition.wal,
        "disk": partition.disk,
    }
    ranges = {
        place: (within(extent.start_offset), within(extent.next_offset))
        for place, extent in extents_by_place.items()
        # A diskless log has offsets on a broker even when no byte of it is there.
        if extent and extent.next_offset > extent.start_offset and extent.size_bytes != 0
    }
    edges = sorted({edge for pair in ranges.values() for edge in pair})
    stretches = []
    for low, high in pairwise(edges):
        places = tuple(place for place, (first, stop) in ranges.items() if first <= low < stop)
        if places:
            stretches.append(
                Stretch(
                    start_offset=low,
                    end_offset=high,
                    places=places,
                    left=round(percent(low), 2),
                    width=round(percent(high) - percent(low), 2),
                )
            )
    groups = [
        Marker(
            position=position,
            lag=None if partition.log is None else position.lag(end),
            left=round(percent(position.offset), 2),
        )
        for position in sorted(positions, key=lambda position: (position.offset, position.group))
    ]
    return Bar(extents=partition, stretches=stretches, groups=groups)
