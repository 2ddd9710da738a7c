"""The record of a source's protection among a topic's configs."""

from types import SimpleNamespace as Row

import pytest
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_OF
from aquifer_core.config.declared import configs_to_store, declared_configs
from aquifer_core.config.linked import LINKED
from aquifer_core.config.protection import PROTECTED, is_protected, with_protection
from aquifer_core.config.withholding import Guard, withheld_findings
from aquifer_core.errors import InvalidConfigurationError

COPIES = [{LINKED: "old,id,copying"}, {READ_REPLICA_OF: "source"}]


@pytest.mark.parametrize("configs", COPIES)
def test_a_copy_is_protected_until_its_source_says_otherwise_and_for_good_once_it_says_so(configs):
    states = []
    for said in (None, False, None, True, False, None):
        configs = with_protection(configs, said)
        states.append(is_protected(configs))
    assert states == [True, False, False, True, True, True]


def test_no_request_changes_it():
    before = {PROTECTED: "true"}
    assert is_protected(configs_to_store({}, before, given=before))
    assert not declared_configs(before)
    for earlier in (before, None):
        with pytest.raises(InvalidConfigurationError, match="manages"):
            configs_to_store({PROTECTED: "false"}, earlier)


def test_the_finding_names_the_live_brokers_without_an_authorizer_and_the_protected_topics():
    guards = [
        (Guard.NOBODY, True),
        (Guard.NOBODY, False),
        (Guard.ACLS, True),
        (Guard.ACCEPTED, True),
    ]
    brokers = [Row(broker_id=n, features=[g], alive=alive) for n, (g, alive) in enumerate(guards)]
    topics = [Row(name="own", configs={}), Row(name="salaries", configs={PROTECTED: "true"})]

    [finding] = withheld_findings(brokers, topics)

    assert finding.cause.startswith("brokers [0] ")
    assert finding.cause.endswith(": salaries")
    assert not withheld_findings(brokers[1:], topics)
    [unknown] = withheld_findings(brokers, [Row(name="copy", configs=COPIES[0])])
    assert "has not said" in unknown.cause
