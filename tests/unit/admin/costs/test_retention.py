"""The advice to tier is accepted, and frees disks, whatever the topic's settings."""

import shlex

import pytest
from aquifer_admin.cluster.retention import retention_of
from aquifer_admin.terminal.units import topic_config_value
from aquifer_broker.log.config import parse_log_config
from aquifer_core.config.topic import check_topic_configs

TIERED = {"remote.storage.enable": "true"}
HOUR_MS = 3_600_000


@pytest.mark.parametrize(
    ("configs", "local_ms"),
    [
        ({}, HOUR_MS),
        (TIERED, HOUR_MS),
        ({"retention.ms": "-1"}, HOUR_MS),
        ({"retention.bytes": "1000", "local.retention.bytes": "2000"}, HOUR_MS),
        ({"local.retention.ms": "-1"}, HOUR_MS),
        ({"local.retention.ms": "60000", "segment.ms": "1000"}, 60_000),
        (TIERED | {"remote.log.copy.disable": "true"}, HOUR_MS),
    ],
)
def test_the_advised_settings_free_disks(configs, local_ms):
    words = shlex.split(retention_of(configs, {}).advice("t").split("`")[1])
    pairs = (each.split("=") for each in words if "=" in each)
    after = configs | {key: topic_config_value(key, text) for key, text in pairs}
    check_topic_configs(after, before=configs, defaults={"retention.ms": 168 * HOUR_MS})
    log = parse_log_config(after)
    assert log.effective_local_retention_ms == local_ms
    assert log.segment_ms <= local_ms
    assert retention_of(after, {}).advice("t") is None


@pytest.mark.parametrize(
    ("configs", "defaults", "reason"),
    [
        ({"cleanup.policy": "compact,delete"}, {}, "is compacted"),
        ({}, {"cleanup.policy": ("compact",)}, "is compacted"),
        ({"retention.ms": "600000"}, {}, "an hour or less"),
        (TIERED, {"retention.ms": HOUR_MS}, "an hour or less"),
    ],
)
def test_no_command_is_advised_that_would_be_refused_or_useless(configs, defaults, reason):
    advice = retention_of(configs, defaults).advice("t")
    assert reason in advice
    assert "`" not in advice


def test_a_topic_that_frees_its_disks_needs_no_advice():
    assert retention_of(TIERED, {"local.retention.bytes": 1}).advice("t") is None
    assert retention_of(TIERED | {"diskless.enable": "true"}, {}).advice("t") is None
