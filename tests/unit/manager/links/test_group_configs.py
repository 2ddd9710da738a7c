"""The configs of groups that have never run, at a source that cannot list them."""

from types import SimpleNamespace as Row

import pytest
from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_client.kafka.brokers import UnsupportedError
from aquifer_core.cluster_metadata.links import CLIENT_SETTINGS, LinkPatterns
from aquifer_manager.adapters.links import settings as of_settings
from aquifer_manager.adapters.links.source import Source


class OlderKafka:
    configured_groups = Source.configured_groups

    def __init__(self, protocols):
        self.brokers, self._protocols = {1: None}, protocols

    async def ask(self, *_, **__):
        raise UnsupportedError("it does not support ListConfigResources")

    async def broker_configs(self, _broker_id, keys):
        return {key: self._protocols for key in keys if key.endswith("rebalance.protocols")}

    async def group_configs(self, names):
        return {name: {"consumer.session.timeout.ms": "50000"} for name in names}


@pytest.mark.parametrize(
    ("protocols", "groups", "items", "notes"),
    [("classic,consumer", "", 0, 1), ("classic,consumer", "unborn", 1, 0), ("classic", "", 0, 0)],
)
async def test_they_are_compared_by_name_or_are_said_to_be_unchecked(
    protocols, groups, items, notes
):
    async def read(**_):
        own = pb.ClientSettings(values={CLIENT_SETTINGS[0]: "1"})
        return pb.ReadClientSettingsResponse(brokers={1: own})

    context = Row(
        link=pb.Link(groups=groups),
        patterns=LinkPatterns("t", groups=groups),
        run=pb.LinkRun(name="old"),
        service=Row(read_client_settings=read),
        overridden=set(),
    )
    settings = of_settings.Settings(context)
    await settings.read_own()

    await settings.compare(OlderKafka(protocols), {}, ())

    assert ["50000 of unborn" in item.text for item in settings.items(["t"], {})] == [True] * items
    assert ["never run" in note for note in settings.unchecked] == [True] * notes
