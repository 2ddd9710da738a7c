"""What the trash keeps, and for how long."""

import re

import pytest
from aquifer_metadata.domain.trash import DeletedSegment, TrashPolicy, keep_ms, reason_of

HOUR = 3_600_000
DAY = 24 * HOUR
POLICY = TrashPolicy(final_topics=re.compile("private\\..*"))
COMPACTED = {"cleanup.policy": "compact,delete"}


@pytest.mark.parametrize(("grace_ms", "expected"), [(None, DAY), (0, 0), (HOUR, HOUR)])
def test_the_grace_period_is_a_day_unless_it_is_set(grace_ms, expected):
    assert TrashPolicy(grace_ms=grace_ms).rules().grace_ms == expected


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, DAY),
        ({"reason": "RETENTION_TIME", "configs": {}}, DAY),
        ({"reason": "replaced by AAAA", "configs": {}}, 0),
        ({"is_failed_copy": True}, 0),
        ({"is_released": True}, 0),
        ({"topic": "private.users"}, 0),
        ({"topic": "not.private.users"}, DAY),
        ({"configs": {"aquifer.trash.enable": " False"}}, 0),
        ({"configs": COMPACTED}, DAY),
        ({"configs": COMPACTED, "uncompacted_for_ms": 7 * DAY - HOUR}, HOUR),
        ({"configs": COMPACTED | {"max.compaction.lag.ms": str(HOUR)}}, HOUR),
        ({"configs": COMPACTED | {"max.compaction.lag.ms": "1000"}, "uncompacted_for_ms": 5000}, 0),
    ],
)
def test_how_long_a_segment_is_kept(fields, expected):
    assert keep_ms(DeletedSegment(**{"topic": "t", **fields}), POLICY.rules()) == expected


@pytest.mark.parametrize(
    ("reason", "configs", "expected"),
    [
        ("", None, "apache_kafka"),
        ("", {}, "unknown"),
        (None, None, "unknown"),
        ("PARTITION_DELETED", None, "partition_deleted"),
        ("TOPIC_DELETED", None, "partition_deleted"),
        ("TIERING_DISABLED", None, "partition_deleted"),
        ("PARTITION_DELETED", {}, "tiering_disabled"),
        ("scrub: loss accepted", {}, "scrub"),
        ("rebuilt from the object store", {}, "rebuild"),
        ("../any text", {}, "unknown"),
    ],
)
def test_the_reason_that_is_listed(reason, configs, expected):
    assert reason_of(DeletedSegment(topic="t", reason=reason, configs=configs)) == expected
