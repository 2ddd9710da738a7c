"""`diskless.enable` and the configs that it excludes."""

import pytest
from aquifer_broker.config.topic_config import effective_log_config, validate_topic_configs
from aquifer_broker.log.config import LogConfig
from aquifer_core.config.declared import (
    REPLICATION_FACTOR,
    configs_to_store,
    declared_configs,
    declared_factor,
    implied_of,
    with_factor,
    with_implied_mode,
)
from aquifer_core.config.topic import check_topic_configs, diskless_mode, implied_configs
from aquifer_core.errors import InvalidConfigurationError

DISKLESS = {"diskless.enable": "true"}


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("cleanup.policy", "compact,delete"),
        ("remote.storage.enable", "false"),
        ("remote.log.copy.disable", "true"),
        ("unclean.leader.election.enable", "true"),
    ],
)
def test_constraints_hold_for_a_topic_that_is_or_was_diskless(key, value):
    """DL-43."""
    check_topic_configs({"diskless.enable": "false", key: value})
    switched_back = implied_configs({}, DISKLESS)
    for configs, before in ((DISKLESS, None), ({}, DISKLESS), ({}, switched_back)):
        with pytest.raises(InvalidConfigurationError, match=f"{key}.*diskless"):
            check_topic_configs({**configs, key: value}, before=before)


def test_a_coordinated_topic_is_compacted_only_by_a_policy_of_its_own():
    """DL-43."""
    coordinated, compacting = (
        DISKLESS | {"diskless.mode": "coordinator"},
        LogConfig(cleanup_policy=frozenset({"compact"})),
    )
    own = coordinated | {"cleanup.policy": "compact"}
    check_topic_configs(own)
    config = effective_log_config(own, LogConfig())
    assert (config.compact, config.tiered, config.aquifer_expiration_paused) == (True, True, False)
    with pytest.raises(InvalidConfigurationError, match=r"a cleanup\.policy of its own"):
        validate_topic_configs(coordinated, defaults=compacting, remote_storage_available=True)
    inherited = effective_log_config(coordinated, compacting)
    assert (inherited.compact, inherited.aquifer_expiration_paused) == (False, True)


@pytest.mark.parametrize(
    ("tiering", "remedy"),
    [(False, "remote.log.storage.enable"), (True, "diskless.storage.endpoints")],
)
def test_broker_without_storage_refuses_diskless_topics(tiering, remedy):
    with pytest.raises(InvalidConfigurationError, match=f"diskless.enable.*{remedy}"):
        validate_topic_configs(
            DISKLESS, defaults=LogConfig(), remote_storage_available=tiering, wal_available=False
        )


def test_a_mode_that_the_cluster_chose_is_a_default_until_it_is_set():
    stored = configs_to_store(with_implied_mode({"retention.ms": "1"}))
    assert diskless_mode(stored) == "coordinator"
    assert declared_configs(stored) == {"retention.ms": "1"}
    assert implied_of(stored).keys() == {
        "diskless.enable",
        "diskless.mode",
        "remote.storage.enable",
    }

    # AlterConfigs deletes every stored key that it omits.
    assert configs_to_store({"retention.ms": "1"}, stored, stored.keys()) == stored
    declared = configs_to_store(stored, stored, {"diskless.mode"})
    assert declared_configs(declared) == {"retention.ms": "1", "diskless.mode": "coordinator"}
    for key, value in (("diskless.mode", "leader"), ("diskless.enable", "false")):
        with pytest.raises(InvalidConfigurationError, match=key):
            check_topic_configs(
                configs_to_store(stored | {key: value}, stored, {key}), before=stored
            )


def test_a_value_without_effect_is_declared_and_the_one_in_force_is_implied():
    declared = {"remote.storage.enable": "false", "remote.log.copy.disable": "true"}
    stored = configs_to_store(with_implied_mode(declared))
    assert declared_configs(stored) == declared
    assert implied_of(stored)["remote.storage.enable"] == "true"
    assert effective_log_config(stored, LogConfig()).copied_to_remote
    asked = DISKLESS | {"diskless.mode": "coordinator"} | declared
    with pytest.raises(InvalidConfigurationError, match="is or was diskless"):
        check_topic_configs(configs_to_store(asked))


def test_the_replication_factor_must_be_valid_and_goes_with_a_cancelled_conversion():
    asked = DISKLESS | {"diskless.mode": "coordinator"}
    converting = with_factor(configs_to_store(asked, {}, asked), 3)
    assert (declared_factor(converting), declared_configs(converting)) == (3, asked)
    assert REPLICATION_FACTOR not in configs_to_store({}, converting, converting)
    for text in ("0", "101", "x", "9" * 5000):
        with pytest.raises(InvalidConfigurationError, match="between 1 and 100"):
            configs_to_store(converting | {REPLICATION_FACTOR: text}, converting)


def test_compaction_lags_that_contradict_each_other_do_not_block_other_changes():
    lags = {"min.compaction.lag.ms": "2", "max.compaction.lag.ms": "1"}
    check_topic_configs(lags | {"retention.ms": "1"}, before=lags)
    for before in (None, {"min.compaction.lag.ms": "2"}):
        with pytest.raises(InvalidConfigurationError, match=r"must not exceed max\.compaction"):
            check_topic_configs(lags, before=before)
