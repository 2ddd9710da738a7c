"""Which topics and settings the clients of some topics need."""

import pytest
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_core.cluster_metadata.links import CLIENT_SETTINGS, LinkPatterns
from aquifer_manager.domain.links.applications import Usage
from aquifer_manager.domain.links.checklist import needed_topics
from aquifer_manager.domain.links.configs import FOREIGN_DEFAULTS, LinkedConfigs, SourceConfig
from aquifer_manager.domain.links.settings import stricter_settings
from fixtures.broker.node import broker_properties

INTERNAL = {
    "app-store-changelog",
    "app-by-user-repartition",
    "app-KTABLE-FK-JOIN-SUBSCRIPTION-REGISTRATION-0000000006-topic",
}
ETL = {"etl.offsets", "etl.configs", "etl.status"}
CONNECT = {"connect-offsets", "connect-configs", "connect-status"}
USAGE = Usage(
    topics={
        "in",
        "side",
        "out",
        "other",
        "app-2-store-changelog",
        "app-notes",
        "eu-connect-offsets",
    }
    | INTERNAL
    | CONNECT
    | ETL
    | {"order-status", "order-config"},
    groups={"app", "app-2", "connect-sink"},
    read={"app": {"in", "side", "deleted"}, "connect-sink": {"other"}},
    producers={"app-store-changelog": {7}, "out": {7, 8}, "other": {9}},
)


@pytest.mark.parametrize(
    ("chosen", "needed"),
    [
        ({"in"}, {"side", *INTERNAL}),
        ({"in", "side", *INTERNAL}, {"out"}),
        ({"in", "side", "out", *INTERNAL}, set()),
        ({"app-by-user-repartition"}, {"in", "side", *INTERNAL} - {"app-by-user-repartition"}),
        ({"other"}, {"eu-connect-offsets", *CONNECT, *ETL}),
        ({"etl.status", "order-status"}, {"etl.offsets", "etl.configs"}),
        ({"other", "connect-configs"}, {"connect-offsets", "connect-status"}),
    ],
)
def test_the_topics_of_moved_clients_are_needed(chosen, needed):
    assert USAGE.needed(chosen).keys() == needed


def test_the_remedy_is_a_pattern_that_adds_only_what_is_missing():
    needed = {"a.b": "group g", "linked": "group g"}

    missing, linked = needed_topics("old", "in|linked", LinkPatterns("in|linked"), needed)

    assert r"`aquifer link alter old --topics 'in|linked|a\.b'`" in missing.remedy
    assert linked.remedy.startswith("promote them too")


@pytest.mark.parametrize(
    ("key", "theirs", "is_stricter"),
    [
        ("transaction.max.timeout.ms", "3600000", True),
        ("transaction.max.timeout.ms", "60000", False),
        ("offsets.retention.minutes", "86400", True),
        ("group.min.session.timeout.ms", "1000", True),
        ("group.min.session.timeout.ms", "9000", False),
        ("auto.create.topics.enable", "false", False),
        (
            "group.consumer.assignors",
            "org.apache.kafka.coordinator.group.assignor.RangeAssignor",
            False,
        ),
        ("group.consumer.assignors", "uniform,com.example.Own", True),
        ("group.share.max.size", "1000", False),
        ("transaction.two.phase.commit.enable", "false", False),
        ("delegation.token.secret.key", "set", True),
    ],
)
def test_a_setting_counts_if_it_is_stricter_here_for_a_client_that_moves(
    tmp_path, key, theirs, is_stricter
):
    ours = BrokerConfig.parse(
        broker_properties(tmp_path) | {"group.min.session.timeout.ms": "6000"}
    ).static_topic_defaults()
    assert ours.keys() >= set(CLIENT_SETTINGS)

    found = list(stricter_settings([ours, ours | {key: theirs}], [ours], {"consumer"}))

    assert [text.split()[0] for text in found] == ([key] if is_stricter else [])


@pytest.mark.parametrize(
    ("values", "minutes", "size_bytes"),
    [
        ({"retention.ms": "-1", "retention.bytes": "-1"}, 2**31 - 1, 2**63 - 1),
        ({"retention.ms": "60001", "retention.bytes": "0"}, 2, 1),
        ({"retention.ms": "1", "remote.log.retention.minutes": "9"}, 9, 2**63 - 1),
    ],
)
def test_a_default_here_never_replaces_the_sources_retention(values, minutes, size_bytes):
    given = {"cleanup.policy": "delete"} | values
    configs = LinkedConfigs.of(SourceConfig(key, text, False) for key, text in given.items())

    assert configs.against(()) == given
    pinned = configs.against(FOREIGN_DEFAULTS)
    assert [int(pinned[key]) for key in FOREIGN_DEFAULTS] == [minutes, size_bytes, 2**31 - 9]
