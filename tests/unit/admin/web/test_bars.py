"""The geometry of a partition's bar."""

from aquifer.broker.v1.broker_log_service_pb2 import LogUsage
from aquifer_admin.costs.extents import Extent, PartitionExtents
from aquifer_admin.kafka.positions import GroupOffset
from aquifer_admin.web.bars import bar_of

UNKNOWN = PartitionExtents(**dict.fromkeys(PartitionExtents._fields))


def bar(start, end, *offsets, **fields):
    partition = UNKNOWN._replace(start_offset=start, end_offset=end, **fields)
    return bar_of(
        partition, [GroupOffset(group="g", topic="t", partition=0, offset=n) for n in offsets]
    )


def test_overlaps_are_shared_and_expired_segments_cut_off():
    drawn = bar(
        100, 300, bucket=Extent(0, 200, 1), wal=Extent(200, 300, 1), disk=Extent(150, 300, 1)
    )
    assert [(each.left, each.width, each.places) for each in drawn.stretches] == [
        (0, 25, ("bucket",)),
        (25, 25, ("bucket", "disk")),
        (50, 50, ("wal", "disk")),
    ]


def test_offsets_that_are_nowhere_stay_blank():
    drawn = bar(0, 100, bucket=Extent(0, 10, None), disk=Extent(90, 100, 1), wal=Extent(0, 0, 0))
    assert [(each.left, each.width) for each in drawn.stretches] == [(0, 10), (90, 10)]


def test_positions_outside_the_log_are_at_its_edges():
    markers = bar(100, 200, 500, 150, 0, log=LogUsage()).markers
    assert [(each.left, each.lag) for each in markers] == [(0, 200), (50, 50), (100, 0)]


def test_lag_is_unknown_while_no_broker_reports_the_log():
    drawn = bar(0, 0, 7)
    assert (drawn.stretches, drawn.markers[0].lag) == ([], None)
