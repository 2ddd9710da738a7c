"""When a default that deletes records changes for the cluster."""

import itertools

import pytest
from aquifer_broker.config.topic_config import effective_log_config
from aquifer_broker.log.config import parse_server_defaults
from aquifer_core.cluster_metadata.defaults import DELETING_KEYS, ClusterDefault
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_metadata.domain.agreement import Trigger, agree
from aquifer_metadata.domain.broker_defaults import BrokerDefaults

HOUR, WEEK, MONTH = (str(hours * 3_600_000) for hours in (1, 168, 720))
WAITED = Trigger(is_awaited=True, has_waited=True)


def brokers(*hours, dynamic=None):
    return BrokerDefaults(
        {
            number: {} if each is None else {"log.retention.hours": str(each)}
            for number, each in enumerate(hours)
        },
        dynamic or {},
    )


@pytest.mark.parametrize(
    ("registered", "trigger", "value", "is_disputed"),
    [
        pytest.param(brokers(720, None), WAITED, MONTH, True, id="an added broker omits it"),
        pytest.param(brokers(720, -1), WAITED, MONTH, True, id="an added broker keeps more"),
        pytest.param(
            brokers(720, 1), Trigger(edited=["retention.ms"]), MONTH, True, id="half a rollout"
        ),
        pytest.param(brokers(None), WAITED, MONTH, True, id="only a file from a template is left"),
        pytest.param(brokers(1), Trigger(), MONTH, True, id="the others have crashed"),
        pytest.param(
            brokers(1), Trigger(is_awaited=True), MONTH, True, id="the others may be restarting"
        ),
        pytest.param(brokers(), WAITED, MONTH, False, id="none is left"),
        pytest.param(brokers(1, 1), WAITED, HOUR, False, id="a rollout of stateless brokers"),
        pytest.param(
            brokers(None), Trigger(edited=["retention.ms"]), WEEK, False, id="an edited file"
        ),
        pytest.param(
            brokers(720, None, dynamic={"": {"log.retention.ms": HOUR}}),
            Trigger(),
            HOUR,
            False,
            id="a dynamic setting",
        ),
        pytest.param(
            brokers(720, 1, dynamic={"1": {"log.retention.ms": MONTH}}),
            Trigger(),
            MONTH,
            False,
            id="two spellings",
        ),
        pytest.param(brokers(-1), Trigger(), "-1", False, id="all keep more"),
    ],
)
def test_a_change_must_be_unanimous_and_either_deliberate_or_harmless(
    registered, trigger, value, is_disputed
):
    found = agree(
        "retention.ms",
        ClusterDefault(key="retention.ms", value=MONTH),
        registered,
        trigger,
        is_relied_on=True,
    )

    assert (found.value, bool(found.dispute)) == (value, is_disputed)


def test_brokers_that_disagree_at_the_upgrade_start_from_the_value_that_keeps_most():
    assert (
        agree("retention.ms", None, brokers(1, 720, None), Trigger(), is_relied_on=True).value
        == MONTH
    )


@pytest.mark.parametrize("key", DELETING_KEYS)
def test_a_broker_and_the_service_read_the_same_default_from_a_file(key):
    name = TOPIC_DEFINITIONS[key].synonyms[-1]
    files = [{}, {name: "compact, delete" if key == "cleanup.policy" else "5"}]
    topic = (
        {"cleanup.policy": "compact"}
        if key.startswith(("delete", "min"))
        else {"remote.storage.enable": str("remote" in key)}
    )
    for agreed, own in itertools.product(files, files):
        default = agree(key, None, BrokerDefaults({1: agreed}, {}), Trigger(), is_relied_on=True)

        assert effective_log_config(
            topic, parse_server_defaults(own), [default]
        ).aquifer_expiration_paused is (agreed != own)
        assert not effective_log_config(
            topic | {key: files[1][name]}, parse_server_defaults(own), [default]
        ).aquifer_expiration_paused
