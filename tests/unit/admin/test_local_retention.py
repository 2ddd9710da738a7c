"""When a tiered topic keeps every record on disk."""

import pytest
from aquifer_admin.topics.local_retention import keeps_all_on_disk


@pytest.mark.parametrize(
    ("configs", "properties", "expected"),
    [
        ({}, {}, True),
        ({"local.retention.ms": "0"}, {}, False),
        ({"local.retention.bytes": "1"}, {}, False),
        ({"local.retention.ms": "-1", "retention.ms": "-1"}, {}, True),
        ({"local.retention.ms": "3600000"}, {"log.retention.hours": "1"}, True),
        ({}, {"log.local.retention.ms": "1000"}, False),
        ({"local.retention.ms": "-2"}, {"log.local.retention.ms": "1000"}, True),
        ({"retention.ms": "60000", "remote.log.retention.minutes": "2"}, {}, False),
        ({"remote.log.retention.minutes": "2"}, {}, True),
    ],
)
def test_only_a_local_limit_below_the_total_frees_disks(configs, properties, expected):
    assert keeps_all_on_disk(configs, properties) is expected
