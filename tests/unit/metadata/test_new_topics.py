"""The cluster's default partition count and replication factor."""

import pytest
from aquifer_core.cluster_metadata.topology import STATELESS_FEATURE, BrokerInfo
from aquifer_metadata.domain.broker_defaults import BrokerDefaults
from aquifer_metadata.domain.new_topics import default_counts

KEYS = ("num.partitions", "default.replication.factor")


def both(value):
    return dict.fromkeys(KEYS, str(value))


@pytest.mark.parametrize(
    ("disks", "stateless", "overrides", "values", "certain"),
    [
        pytest.param([both(1), both(3), both(2)], [], {}, [3, 3], [True, True], id="disagreement"),
        pytest.param([both(2)], [both(5)], {}, [5, 2], [True, True], id="mixed"),
        pytest.param([], [both(5)], {}, [5, 5], [True, True], id="stateless"),
        pytest.param([both(3), {}, None], [], {}, [3, 3], [False, False], id="older"),
        pytest.param([both(3)], [{}], {}, [3, 3], [False, True], id="older stateless"),
        pytest.param([both("x"), both(0)], [], {}, [1, 1], [False, False], id="invalid"),
        pytest.param([], [], {}, [1, 1], [False, False], id="no broker"),
        pytest.param([both(3), {}], [], {KEYS[1]: 2}, [3, 2], [False, True], id="override"),
    ],
)
def test_the_highest_value_counts_unless_overridden(disks, stateless, overrides, values, certain):
    files = dict(enumerate(disks + stateless))
    brokers = [
        BrokerInfo(broker_id=n, incarnation="", features=(STATELESS_FEATURE,) * (n >= len(disks)))
        for n in files
    ]
    counts = default_counts(brokers, BrokerDefaults(files, {}), overrides)
    assert [counts[key].value for key in KEYS] == values
    assert [counts[key].is_certain for key in KEYS] == certain
