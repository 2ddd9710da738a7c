"""What administration tools and UIs ask: API versions, features, the quorum, loggers and transaction listings."""

import re
from pathlib import Path

import pytest
from aquifer_broker.protocol.versions import DISABLED_FEATURES, FEATURES, SUPPORTED, ApiKey
from fixtures.api_requests import values_of
from fixtures.clients.wire_loggers import APPEND, DELETE, LOGGER, SET, SUBTRACT, logger_changes
from fixtures.clients.wire_transactions import WireProducer
from fixtures.kafka_wire import KafkaWire

pytestmark = pytest.mark.xdist_group("differential")

SOFTWARE = values_of(ApiKey.API_VERSIONS, None)
REQUESTS = "kafka.request.logger"


def versions_of(api):
    return range(SUPPORTED[api].lowest, SUPPORTED[api].highest + 1)


async def test_the_docs_list_every_version_that_only_kafka_advertises(probes):
    kafka, ours = [
        {
            (each.api_key, version)
            for each in (await probe.ask(None, ApiKey.API_VERSIONS, 4, **SOFTWARE)).api_keys
            for version in range(each.min_version, each.max_version + 1)
        }
        for probe in probes
    ]
    page = (Path(__file__).parents[2] / "docs/reference/compatibility.md").read_text()
    rows = re.findall(r"^\| \w+ \((\d+)\) \| (\d+)(?:-(\d+))? \|", page, re.M)
    assert ours <= kafka
    assert kafka - ours == {
        (int(key), version)
        for key, low, high in rows
        for version in range(int(low), int(high or low) + 1)
    }


async def test_every_feature_of_kafka_is_disabled_or_at_a_level_that_kafka_supports(probes):
    kafka, ours = [await probe.ask(None, ApiKey.API_VERSIONS, 4, **SOFTWARE) for probe in probes]
    supported = {each.name: each for each in kafka.supported_features}
    assert supported.keys() == {*FEATURES, *DISABLED_FEATURES}
    assert ours.finalized_features_epoch >= 0
    assert {each.name for each in ours.finalized_features} == FEATURES.keys()
    for each in ours.finalized_features:
        known = supported[each.name]
        assert known.min_version <= each.max_version_level <= known.max_version


async def test_update_features(compare):
    async def scenario(probe):
        for version in versions_of(ApiKey.UPDATE_FEATURES):
            for label, levels in {
                "current": {"group.version": 1},
                "disabled": {"streams.version": 0},
                "too high": {"group.version": 1, "share.version": 99},
                "negative": {"group.version": -1},
                "downgrade as an upgrade": {"transaction.version": 1},
                "unknown": {"no.version": 1},
            }.items():
                if version == 0 and label == "disabled":
                    continue  # Version 0 has no dry run.
                kind = {"allow_downgrade": False, "upgrade_type": 2 if label == "disabled" else 1}
                updates = [
                    {"feature": name, "max_version_level": level, **kind}
                    for name, level in levels.items()
                ]
                await probe.ask(
                    f"{label} v{version}",
                    ApiKey.UPDATE_FEATURES,
                    version,
                    feature_updates=updates,
                    validate_only=True,
                )

    await compare(scenario)


async def test_describe_quorum(compare):
    async def scenario(probe):
        for version in versions_of(ApiKey.DESCRIBE_QUORUM):
            for label, (name, indexes) in {
                "log": ("__cluster_metadata", [0]),
                "other partition": ("__cluster_metadata", [1]),
                "two partitions": ("__cluster_metadata", [0, 1]),
                "other topic": ("t", [0]),
            }.items():
                partitions = [{"partition_index": each} for each in indexes]
                response = await probe.ask(
                    f"{label} v{version}",
                    ApiKey.DESCRIBE_QUORUM,
                    version,
                    topics=[{"topic_name": name, "partitions": partitions}],
                    ignore=(
                        *("high_watermark", "log_end_offset", "replica_directory_id", "listeners"),
                        *("last_fetch_timestamp", "last_caught_up_timestamp", "leader_epoch"),
                    ),
                )
                if label == "log":
                    assert response.topics[0].partitions[0].high_watermark > 0

    await compare(scenario)


async def test_delegation_tokens_and_voter_changes_are_refused(compare):
    async def scenario(probe):
        for api in SUPPORTED:
            for version in versions_of(api):
                label = f"{api.name} v{version}"
                if api.name.endswith("_DELEGATION_TOKEN"):
                    # kio cannot read the timestamps of Kafka's refusal, which are -1.
                    async with KafkaWire(probe.port) as wire:
                        await wire.send(api, version, values_of(api, None))
                        body = (await wire.receive_bytes())[4 if version < 2 else 5 :]
                    probe.transcript[label] = {"error": body[:2]}
                elif api is ApiKey.REMOVE_RAFT_VOTER:
                    await probe.ask(label, api, version, **values_of(api, None))

    # This Kafka has a dynamic quorum.
    await compare(scenario, {"REMOVE_RAFT_VOTER v0": ("voter_not_found", "unsupported_version")})


async def test_no_log_dir_is_cordoned(probes):
    for probe in probes:
        response = await probe.ask(None, ApiKey.DESCRIBE_LOG_DIRS, 5, topics=[])
        assert {each.is_cordoned for each in response.results} == {False}


async def test_transactions_are_listed_by_pattern(compare):
    async def scenario(probe):
        ids = [f"{probe.name}-{each}" for each in ("a", "ab", "B", "é")]
        for each in ids:
            assert not await WireProducer(probe.port, each).init()
        for pattern in (
            *(None, "", ".*-a", ".*-a.?", "a", f"{probe.name}-.", "(?i).*-b", r".*\pL", "x|.*ab"),
            *("(", "*", r"(a)\1", "(?=a).*", "a{1001}"),
        ):
            for states in ([], ["Ongoing"]):
                listed = await probe.ask(
                    None,
                    ApiKey.LIST_TRANSACTIONS,
                    2,
                    transactional_id_pattern=pattern,
                    state_filters=states,
                )
                probe.transcript[f"{pattern!r} {states}"] = {
                    "error": listed.error_code,
                    "ids": {each.transactional_id for each in listed.transaction_states} & {*ids},
                }

    await compare(scenario)


async def test_loggers(compare):
    async def scenario(probe):
        async def describe(label, name="1", keys=(REQUESTS, "absent")):
            resource = {"resource_type": LOGGER, "resource_name": name, "configuration_keys": keys}
            response = await probe.ask(
                label,
                ApiKey.DESCRIBE_CONFIGS,
                4,
                resources=[resource],
                include_synonyms=True,
                include_documentation=True,
            )
            return {each.name: each.value for each in response.results[0].configs}

        async def alter(label, *changes, api=ApiKey.INCREMENTAL_ALTER_CONFIGS, **fields):
            await probe.ask(label, api, 1, **logger_changes(*changes, **fields))

        for level in ("TRACE", "DEBUG", "INFO", "WARN", "FATAL", "ERROR"):
            await alter(f"set {level}", (REQUESTS, SET, level))
            await describe(f"at {level}")
        await alter("dry run", (REQUESTS, SET, "WARN"), validate_only=True)
        await alter("legacy", (REQUESTS, SET, "WARN"), api=ApiKey.ALTER_CONFIGS)
        await alter("nothing")
        for label, changes in {
            "unknown logger": [(REQUESTS, SET, "WARN"), ("absent", SET, "WARN")],
            "delete unknown": [("absent", DELETE, None)],
            "lower case": [(REQUESTS, SET, "warn")],
            "off": [(REQUESTS, SET, "OFF")],
            "empty": [(REQUESTS, SET, "")],
            "null": [(REQUESTS, SET, None)],
            "append": [(REQUESTS, APPEND, "WARN")],
            "subtract": [("absent", SUBTRACT, "WARN")],
            "unknown operation": [(REQUESTS, 9, "WARN")],
            "delete root": [("root", DELETE, None)],
            "twice": [(REQUESTS, SET, "WARN"), (REQUESTS, SET, "INFO")],
        }.items():
            await alter(label, *changes)
            await alter(f"{label}, dry run", *changes, validate_only=True)
        for name in ("2", "", "x"):
            await alter(f"alter broker {name!r}", (REQUESTS, SET, "WARN"), broker=name)
            await describe(f"describe broker {name!r}", name)
        await describe("unchanged")
        await alter("delete", (REQUESTS, DELETE, None))
        levels = await describe(None, keys=None)
        assert levels[REQUESTS] == levels.get("kafka", levels["root"])
        await probe.ask("listed", ApiKey.LIST_CONFIG_RESOURCES, 1, resource_types=[LOGGER])

    await compare(scenario)
