"""A topic that becomes diskless is coordinated unless `leader` is named, and no other change converts one."""

import pytest
from aquifer_core.config.conversion import CONVERSION, conversion_of
from aquifer_core.config.declared import configs_to_store, declared_configs, requested_configs
from aquifer_core.config.topic import check_topic_configs, diskless_mode
from aquifer_core.errors import InvalidConfigurationError

ENABLE, MODE = "diskless.enable", "diskless.mode"
BARE = {ENABLE: "true"}
TIERED = {"remote.storage.enable": "true"}
CONVERTING = configs_to_store(BARE, {}, BARE)


def altered(before, change):
    applied = {key: value for key, value in (before | change).items() if value}
    stored = configs_to_store(applied, before, change)
    check_topic_configs(stored, before=before)
    return stored


def replaced(before, configs):
    return altered(before, dict.fromkeys(before) | configs)


@pytest.mark.parametrize("spelling", ["true", " TRUE "])
def test_a_new_topic_is_coordinated(spelling):
    stored = configs_to_store({ENABLE: spelling})
    assert (diskless_mode(stored), declared_configs(stored)) == ("coordinator", {ENABLE: spelling})
    assert replaced(stored, {ENABLE: spelling}) == stored


def test_a_named_mode_stays():
    led = BARE | {MODE: "leader"}
    for stored in (configs_to_store(led), altered({}, led), altered({MODE: "leader"}, BARE)):
        assert diskless_mode(requested_configs(stored)) == "leader"


@pytest.mark.parametrize(
    "before",
    [{}, TIERED, {"cleanup.policy": "compact"}, TIERED | {"aquifer.diskless.used": "true"}],
)
def test_an_existing_topic_is_converted(before):
    stored = altered(before, BARE)
    assert conversion_of(stored) is not None
    completed = requested_configs(stored)
    assert diskless_mode(completed) == "coordinator"
    assert MODE not in declared_configs(stored) | declared_configs(completed)
    assert diskless_mode(altered(completed, BARE)) == "coordinator"


def test_a_stored_topic_without_a_mode_stays_leader_based():
    before = BARE | TIERED
    for stored in (altered(before, BARE), altered(before, {MODE: None}), replaced(before, BARE)):
        assert diskless_mode(requested_configs(stored)) == "leader"


def test_configs_that_are_sent_again_neither_end_nor_skip_a_conversion():
    before = CONVERTING | {CONVERSION: "sealed,0,waiting,7"}
    for stored in (altered(before, BARE), altered(before, {MODE: None}), replaced(before, BARE)):
        assert stored == before
    named = altered(before, {MODE: "coordinator"})
    assert (named[CONVERSION], declared_configs(named)[MODE]) == (before[CONVERSION], "coordinator")


@pytest.mark.parametrize(("change", "mode"), [({ENABLE: None}, None), ({MODE: "leader"}, "leader")])
def test_a_conversion_is_cancelled(change, mode):
    assert diskless_mode(requested_configs(altered(CONVERTING, change))) == mode


def test_a_cancellation_leaves_no_leader_based_topic_unless_that_is_named():
    before = altered({}, BARE | {MODE: "coordinator"})
    for change in ({MODE: None}, {CONVERSION: None}):
        with pytest.raises(InvalidConfigurationError, match=r"also unset diskless\.enable"):
            altered(before, change)
    assert diskless_mode(altered(before, {MODE: None, ENABLE: None})) is None


def test_a_coordinated_topic_can_stop_naming_its_mode():
    stored = replaced(configs_to_store(BARE | {MODE: "coordinator"}), BARE)
    assert (diskless_mode(stored), declared_configs(stored)) == ("coordinator", BARE)


def test_a_contradicting_config_is_refused():
    with pytest.raises(InvalidConfigurationError, match="is or was diskless"):
        check_topic_configs(configs_to_store(BARE | {"unclean.leader.election.enable": "true"}))
