"""Which tiered offsets a read replica may serve."""

import pytest
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_metadata.domain.read_replica.ranges import TieredEpoch, served_range


def epoch(number, first, end):
    return TieredEpoch(number, end - 1, first, None)


@pytest.mark.parametrize(
    ("tiered", "start", "leader_epochs", "expected"),
    [
        pytest.param([], 0, {}, (0, 0, -1, -1), id="nothing is tiered"),
        pytest.param([epoch(0, 0, 10)], 0, {0: 0}, (0, 10, 0, -1), id="one epoch"),
        pytest.param([epoch(0, 0, 10)], 0, {0: 0, 1: 12}, (0, 10, 0, -1), id="a clean election"),
        pytest.param([epoch(0, 0, 10)], 0, {0: 0, 1: 6}, (0, 6, 0, 1), id="an unclean election"),
        pytest.param(
            [epoch(1, 6, 8), epoch(0, 0, 10)],
            0,
            {0: 0, 1: 6},
            (0, 8, 1, -1),
            id="a shorter lineage",
        ),
        pytest.param(
            [epoch(1, 6, 20), epoch(0, 0, 10)],
            0,
            {0: 0, 2: 12},
            (0, 10, 0, -1),
            id="the first leader returns",
        ),
        pytest.param([epoch(0, 0, 10)], 0, {1: 0}, (0, 0, -1, 1), id="an empty leader"),
        pytest.param([epoch(0, 0, 10)], 15, {0: 0}, (15, 15, 0, -1), id="deleted beyond the end"),
        pytest.param([epoch(0, None, 10)], 10, {0: 0}, (10, 10, 0, -1), id="all has expired"),
        pytest.param([epoch(0, None, 10)], 6, {0: 0}, (6, 6, -1, 0), id="tiering was turned off"),
        pytest.param(
            [epoch(1, None, 20), epoch(0, 0, 10)],
            0,
            {0: 0, 1: 10},
            (0, 10, 0, -1),
            id="the newest copies are deleted first",
        ),
        pytest.param(
            [epoch(2, None, 30), epoch(1, 10, 20)],
            10,
            {2: 15},
            (10, 10, -1, -1),
            id="a given-up epoch outlasts the newest copies",
        ),
    ],
)
def test_start_end_last_epoch_and_next_epoch(tiered, start, leader_epochs, expected):
    found = served_range(tiered, start_offset=start, leader_epochs=leader_epochs, is_lineage=True)
    assert found[:4] == expected


def test_an_accepted_loss_of_the_newest_epoch_keeps_the_records_before_it():
    tiered = [TieredEpoch(1, 39, None, None), TieredEpoch(0, 29, 0, 5)]
    gaps = [Gap(0, 30, 40, accepted=True)]
    served = served_range(tiered, start_offset=0, leader_epochs={}, is_lineage=False, gaps=gaps)
    assert served[:3] == (0, 40, 1)
