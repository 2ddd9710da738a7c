"""Tools that reconcile or mirror topic configs."""

import itertools
import json

import pytest
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.config.conversion import conversion_of
from aquifer_core.config.declared import requested_configs
from aquifer_core.config.topic import diskless_mode
from fixtures.apache_kafka.differential import TIMEOUT, new_topic
from fixtures.apache_kafka.mirror_maker import documented_exclusions, sync_changes
from fixtures.broker.cluster_steps import stored_topic, stored_topics
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.kafka_wire import KafkaWire
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

TIERING, PAUSED = "remote.storage.enable", "aquifer.expiration.paused"
TIERED, BARE = {TIERING: "true"}, {"diskless.enable": "true"}
DISKLESS = BARE | {"diskless.mode": "leader"}
DELETES = {"remote.log.delete.on.disable": "true"}
OWN, DEFAULT = 1, 5


class Tool:
    def __init__(self, cluster, wire):
        self.cluster, self.wire = cluster, wire

    async def create(self, topic, configs):
        asked = {"topics": [new_topic(topic, configs)], "timeout": TIMEOUT}
        [created] = (await self.wire.ask(ApiKey.CREATE_TOPICS, 7, asked)).topics
        await self.settle()
        return created

    async def settle(self):
        view, topics = self.cluster.nodes[1].view, await stored_topics(self.cluster.metadata)
        await eventually(
            lambda: all(view.topic(name).configs == each.configs for name, each in topics.items())
        )

    async def store(self, topic, configs):
        """Replaces the stored configs, as an earlier release or a recovery wrote them."""
        await self.cluster.metadata.rewrite(
            "UPDATE topic SET configs = %s WHERE name = %s", (json.dumps(configs), topic)
        )
        await self.settle()

    async def stored(self, topic):
        return (await stored_topic(self.cluster.metadata, topic)).configs

    async def describe(self, topic):
        resource = {"resource_type": 2, "resource_name": topic, "configuration_keys": None}
        asked = {"resources": [resource], "include_synonyms": True}
        return (await self.wire.ask(ApiKey.DESCRIBE_CONFIGS, 4, asked)).results[0].configs

    async def entries(self, topic):
        return entries(await self.describe(topic))

    async def own(self, topic):
        return {name: value for name, value, source in await self.entries(topic) if source == OWN}

    async def alter(self, topic, configs, api=ApiKey.INCREMENTAL_ALTER_CONFIGS):
        resource = {"resource_type": 2, "resource_name": topic, "configs": configs}
        answer = await self.wire.ask(api, 1, {"resources": [resource], "validate_only": False})
        await self.settle()
        return answer.responses[0]

    async def reconcile(self, topic, declared, api):
        configs = [{"name": key, "value": value} for key, value in declared.items()]
        if api is ApiKey.INCREMENTAL_ALTER_CONFIGS:
            actual = await self.own(topic)
            configs = [
                {"name": key, "value": declared.get(key), "config_operation": key not in declared}
                for key in actual | declared
                if actual.get(key) != declared.get(key)
            ]
        return await self.alter(topic, configs, api)


def entries(described):
    return [(each.name, each.value, each.config_source) for each in described]


@pytest.fixture
async def tool(tmp_path, cluster_metadata):
    await cluster_metadata.allow_coordinated_topics()
    async with DisklessBrokers(tmp_path, cluster_metadata) as cluster:
        await cluster.open(brokers=1)
        async with KafkaWire(cluster.nodes[1].port("PLAINTEXT")) as wire:
            yield Tool(cluster, wire)


either_api = pytest.mark.parametrize(
    "api", [ApiKey.INCREMENTAL_ALTER_CONFIGS, ApiKey.ALTER_CONFIGS], ids=lambda api: api.name
)


@either_api
async def test_one_round_leaves_no_difference_and_the_topic_tiered(tool, api):
    declarations = [
        DISKLESS,
        DISKLESS | TIERED,
        {},
        TIERED,
        DELETES,
        {"diskless.enable": "false"},
        {"aquifer.owner": " billing ", PAUSED: "false", "min.cleanable.dirty.ratio": "0.00001"},
    ]
    await tool.create("t", DISKLESS)
    for declared in itertools.chain(*itertools.permutations(declarations, 2)):
        assert not (await tool.reconcile("t", declared, api)).error_code
        assert await tool.own("t") == declared
        assert (await tool.stored("t"))[TIERING] == "true"
    refused = await tool.reconcile("t", {TIERING: "false"} | DELETES, api)
    assert "is or was diskless" in refused.error_message


async def test_creation_and_description_agree_on_implied_tiering(tool):
    for topic, declared, source in (("a", DISKLESS, DEFAULT), ("b", DISKLESS | TIERED, OWN)):
        created = await tool.create(topic, declared)
        assert entries(created.configs) == await tool.entries(topic)
        assert await tool.own(topic) == declared
        [entry] = [each for each in await tool.describe(topic) if each.name == TIERING]
        assert (entry.value, entry.config_source) == ("true", source)
        assert (entry.synonyms[0].value, entry.synonyms[0].source) == ("true", source)


@either_api
async def test_topics_of_earlier_releases_converge(tool, api):
    await tool.create("t", DISKLESS)
    for stored in (BARE | TIERED, {"aquifer.diskless.used": "true"} | TIERED):
        for declared in (DISKLESS, DISKLESS | TIERED, TIERED, {}):
            await tool.store("t", stored)
            assert not (await tool.reconcile("t", declared, api)).error_code
            assert await tool.own("t") == declared
            assert (await tool.stored("t"))[TIERING] == "true"


@either_api
async def test_configs_that_are_sent_again_convert_no_topic_of_an_earlier_release(tool, api):
    await tool.create("t", DISKLESS)
    await tool.store("t", BARE | TIERED)
    assert ("diskless.mode", "leader", DEFAULT) in await tool.entries("t")
    shown = {name: value for name, value, _ in await tool.entries("t") if "diskless" in name}
    for declared in (BARE, BARE | {"retention.ms": "1"}, shown, BARE):
        sent = [{"name": key, "value": value} for key, value in declared.items()]
        if api is ApiKey.INCREMENTAL_ALTER_CONFIGS:
            sent = [each | {"config_operation": 0} for each in sent]
        assert not (await tool.alter("t", sent, api)).error_code
        assert diskless_mode(requested_configs(await tool.stored("t"))) == "leader"


@either_api
async def test_a_topic_that_becomes_diskless_is_coordinated_and_shows_no_difference(tool, api):
    await tool.create("new", BARE | {"cleanup.policy": "compact"})
    await tool.create("old", {})
    assert ("diskless.mode", None, DEFAULT) in await tool.entries("old")
    for topic in ("new", "old", "old"):
        declared = await tool.own(topic) | BARE
        assert not (await tool.reconcile(topic, declared, api)).error_code
        assert await tool.own(topic) == declared
        assert ("diskless.mode", "coordinator", DEFAULT) in await tool.entries(topic)
    assert diskless_mode(await tool.stored("new")) == "coordinator"
    assert conversion_of(await tool.stored("old")) is not None


@either_api
async def test_a_tool_neither_sees_nor_ends_the_pause_after_a_recovery(tool, api):
    await tool.create("t", {})
    await tool.store("t", {PAUSED: "true", "retention.ms": "1"})
    assert not (await tool.reconcile("t", {"segment.ms": "60000"}, api)).error_code
    assert await tool.own("t") == {"segment.ms": "60000"}
    assert (PAUSED, "true", DEFAULT) in await tool.entries("t")
    await tool.create("source", {})
    refused = await tool.alter("t", sync_changes(await tool.entries("source")))
    assert refused.error_message.startswith(PAUSED)


async def test_keys_of_the_cluster_cannot_be_declared(tool):
    await tool.create("t", {})
    for key in ("aquifer.diskless.used", f"aquifer.declared.{TIERING}"):
        for answer in (
            await tool.create("new", {key: "true"}),
            await tool.reconcile("t", {key: "true"}, ApiKey.ALTER_CONFIGS),
        ):
            assert answer.error_code is ErrorCode.invalid_config
            assert "the cluster manages this config" in answer.error_message


async def test_a_sync_never_switches_tiering_or_diskless_writes_off(tool):
    targets = {"tiered": TIERED, "diskless": DISKLESS}
    sources = {"classic": {}, "once-tiered": {TIERING: "false"} | DELETES}
    for topic, configs in (targets | sources).items():
        await tool.create(topic, configs)
    for source, target, defaults_from in itertools.product(sources, targets, ("target", "source")):
        described = [each for each in await tool.entries(source) if each[1] is not None]
        answer = await tool.alter(target, sync_changes(described, defaults_from=defaults_from))
        assert answer.error_code is ErrorCode.invalid_config
        assert "config.properties.exclude" in answer.error_message
        assert await tool.own(target) == targets[target]
    off = await tool.reconcile("tiered", sources["once-tiered"], ApiKey.INCREMENTAL_ALTER_CONFIGS)
    assert not off.error_code


async def test_a_sync_never_converts_a_topic(tool):
    await tool.create("source", DISKLESS | {"diskless.mode": "coordinator"})
    await tool.create("target", DISKLESS)
    answer = await tool.alter("target", sync_changes(await tool.entries("source")))
    assert answer.error_code is ErrorCode.invalid_config
    assert "diskless.mode" in answer.error_message
    assert await tool.own("target") == DISKLESS


async def test_syncs_that_keep_the_storage_configs_are_applied(tool):
    synced = {"segment.ms": "60000", "max.decompressed.message.bytes": "131072"}
    tiered = TIERED | {"local.retention.ms": "1000"}
    for topic, configs in {"source": synced, "a": tiered, "b": DISKLESS, "c": DISKLESS}.items():
        await tool.create(topic, configs)
    source = await tool.entries("source")
    # Apache Kafka has no `diskless.enable`, so its topics need no exclusion.
    of_kafka = [each for each in source if each[0] not in DISKLESS]
    for topic, kept, changes in (
        ("a", tiered, sync_changes(source, documented_exclusions())),
        ("b", DISKLESS, sync_changes(source, documented_exclusions())),
        ("c", DISKLESS, sync_changes(of_kafka)),
    ):
        assert not (await tool.alter(topic, changes)).error_code
        assert await tool.own(topic) == kept | synced
        assert (await tool.stored(topic))[TIERING] == "true"
