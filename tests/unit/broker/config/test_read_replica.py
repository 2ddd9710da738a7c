"""The settings of a read replica."""

import pytest
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_core.errors import InvalidConfigurationError

REPLICA = {
    "aquifer.read.replica.of": "auto",
    "aquifer.metadata.endpoints": "own:7200",
    "remote.log.metadata.endpoints": "source:7200",
    "remote.log.storage.endpoints": "source:7100",
    "aquifer.manager.endpoints": "source:7300",
}


def test_a_replica_is_stateless_and_reads_remote_segments():
    config = BrokerConfig.parse(REPLICA | {"aquifer.read.replica.topics": "a{1,2}|b.*"})
    assert (config.values["broker.stateless"], config.remote_storage_enabled) == (True, True)


@pytest.mark.parametrize(
    ("change", "remedy"),
    [
        ({"aquifer.read.replica.of": ""}, "the source's cluster id"),
        ({"broker.stateless": "false"}, "remove the line"),
        ({"auto.create.topics.enable": "true"}, "remove the line"),
        ({"remote.log.metadata.endpoints": "own:7200"}, "two metadata services"),
        *(
            ({"aquifer.read.replica.topics": each}, "regular expression")
            for each in ("", "*", "(", "a,b", "a b")
        ),
    ],
)
def test_a_contradiction_is_refused(change, remedy):
    with pytest.raises(InvalidConfigurationError, match=remedy):
        BrokerConfig.parse(REPLICA | change)


def test_a_pattern_needs_a_source():
    with pytest.raises(InvalidConfigurationError, match=r"also set aquifer\.read\.replica\.of"):
        BrokerConfig.parse({"aquifer.read.replica.topics": "a"})
