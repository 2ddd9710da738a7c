"""A page measures the lag in a bounded number of partitions."""

import pytest
from aquifer_admin.kafka.groups import Group, PartitionLag
from aquifer_admin.views.groups import MeasuredGroup
from aquifer_admin.web.group_rows import assignment_text, read_detail, read_rows


class CountingGroups:
    """Groups with as many partitions as their ids say. The lag in a partition is its number."""

    def __init__(self):
        self.measured = 0

    async def read(self, ids, choose):
        groups = [
            Group(
                group_id=key,
                kind="classic",
                state="Empty",
                members=(),
                offsets={(f"t{key}", number): 0 for number in range(int(key))},
            )
            for key in ids
        ]
        chosen = set(choose(groups))
        self.measured += len(chosen)
        return {
            group.group_id: MeasuredGroup(
                group=group, lags=[lag(*key) for key in group.partitions if key in chosen]
            )
            for group in groups
        }


def lag(topic, number):
    offsets = {"offset": 0, "log_start_offset": 0, "log_end_offset": number}
    return PartitionLag(topic=topic, partition=number, lag=number, error=None, **offsets)


async def test_a_huge_group_takes_nothing_from_the_others_in_the_list():
    groups = CountingGroups()
    rows = await read_rows(groups, ["100000", "6000", "5000", "3"])
    assert [(row.lag, row.is_too_large) for row in rows] == [
        (None, True),
        (None, True),
        (sum(range(5000)), False),
        (3, False),
    ]
    assert groups.measured == 5003


@pytest.mark.parametrize(
    ("group", "page", "measured", "first"),
    [("10000", 1, 10_000, 9_999), ("100000", 3, 50, 100), ("100000", 10**9, 50, 99_950)],
)
async def test_a_group_is_ordered_by_lag_unless_it_is_measured_by_page(
    group, page, measured, first
):
    groups = CountingGroups()
    detail = await read_detail(groups, group, "", page)
    assert (groups.measured, detail.partitions.rows[0].place.lag) == (measured, first)
    assert (detail.summary.lag is None) == (measured == 50)


def test_an_assignment_is_abridged():
    assert assignment_text([("b", 7), ("a", 1), *(("b", n) for n in range(4))]) == "a 1; b 0-3, 7"
    huge = [(f"t{topic}", 2 * number) for topic in range(100) for number in range(100)]
    assert assignment_text(huge).endswith("t10 0, 2, 4, 6, 8, 10, 12, 14, ...; ...")
