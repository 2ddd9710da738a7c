"""How a level travels, also through processes of the previous release."""

import re

import pytest
from aquifer_core.cluster_metadata.topology import CONVERSION_FEATURE, STATELESS_FEATURE
from aquifer_core.upgrade import previous_release
from aquifer_core.upgrade.level import LATEST_LEVEL, LEVEL_USER_AGENT, ClusterLevel
from aquifer_core.upgrade.previous_release import level_of_caller, split_level, with_level
from fixtures.deployment.members import ROOT
from fixtures.deployment.previous_release import PREVIOUS_VERSION

# What a broker of 0.7.0 with tiering and no authorizer registers.
REGISTERED = [
    "replication",
    "transactions",
    "leader-recovery",
    "checked-markers",
    "transaction-topic-ids",
    "yields-groups",
    "reassignment-throttle",
    "departure",
    "coordinated-compaction",
    "journal-shards",
    "declared-starts",
    "declared-factor",
    "linked-topics",
    "hidden-topics",
    "coordinated-topics",
    "topic-conversion",
    "verified-conversion",
]


def test_a_broker_of_the_previous_release_has_its_level_and_keeps_its_features():
    own, level = split_level(REGISTERED)
    assert (own, level) == (("coordinated-topics", CONVERSION_FEATURE), previous_release.LEVEL)
    assert sorted(with_level(own, level)) == sorted(REGISTERED)
    assert set(with_level(own, LATEST_LEVEL)) > set(REGISTERED)


def test_a_broker_that_lacks_one_of_those_features_is_unsupported():
    older = tuple(name for name in REGISTERED if name != "yields-groups")
    assert split_level(older) == (older, ClusterLevel.UNSUPPORTED)
    assert with_level(older, ClusterLevel.UNSUPPORTED) == older


@pytest.mark.parametrize("level", [1, LATEST_LEVEL, LATEST_LEVEL + 1])
def test_a_level_survives_the_features(level):
    assert split_level(with_level([STATELESS_FEATURE], level)) == ((STATELESS_FEATURE,), level)


@pytest.mark.parametrize(
    ("user_agent", "level"),
    [
        (f"{LEVEL_USER_AGENT} {previous_release.USER_AGENT} grpc-python/1.0", LATEST_LEVEL),
        ("aquifer-rewrites aquifer-shards grpc-python/1.0", 1),
        ("aquifer-level/17 grpc-java-netty/1.0", 17),
        ("aquifer-level/² aquifer-level/ aquifer-level/" + "9" * 5000, None),
        ("grpcurl/1.9", None),
    ],
)
def test_a_caller_states_its_level_in_its_user_agent(user_agent, level):
    assert level_of_caller(user_agent) == level


def test_the_plugin_and_the_tests_agree_with_the_source():
    [java] = ROOT.glob("clients/kafka-plugin/src/main/**/ClusterLevel.java")
    assert re.findall(r"LATEST = (\d+);", java.read_text()) == [f"{LATEST_LEVEL:d}"]
    assert previous_release.VERSION == PREVIOUS_VERSION
