"""Topic administration and topic configs, compared with Apache Kafka."""

from functools import partial

import pytest
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.formats.batches.batch_layout import CompressionCodec
from fixtures.apache_kafka.differential import new_topic
from fixtures.polling import eventually
from fixtures.raw_batches import BASE_MS, raw_batch, records_at

pytestmark = pytest.mark.xdist_group("differential")


async def validate(probe, label, *topics):
    await probe.ask(
        label, ApiKey.CREATE_TOPICS, 7, topics=list(topics), validate_only=True, ignore=["configs"]
    )


async def test_the_name_of_the_metadata_log_is_not_a_topic(compare):
    async def scenario(probe):
        await validate(probe, "create", new_topic("__cluster_metadata"))
        await probe.ask(
            "metadata",
            ApiKey.METADATA,
            9,
            topics=[{"name": "__cluster_metadata"}],
            allow_auto_topic_creation=True,
            include_cluster_authorized_operations=False,
            include_topic_authorized_operations=False,
        )

    await compare(scenario)


async def test_topic_administration(compare):
    async def scenario(probe):
        topic = await probe.topic(".a")
        for name in ("", ".", "a b", "ü", "a\0", "x" * 249, "x" * 250, topic, probe.name + "_a"):
            await validate(probe, f"create {name}", new_topic(name))
            await probe.ask(
                f"metadata {name}",
                ApiKey.METADATA,
                9,
                topics=[{"name": name}],
                allow_auto_topic_creation=False,
                include_cluster_authorized_operations=False,
                include_topic_authorized_operations=False,
            )
        for field in ("num_partitions", "replication_factor"):
            for number in (-2, -1, 0, 2):
                await validate(probe, f"{field} {number}", new_topic("new", **{field: number}))
        for index, brokers in ((0, [1]), (1, [1]), (0, [9]), (0, [1, 1]), (0, [])):
            assignments = [{"partition_index": index, "broker_ids": brokers}]
            await validate(
                probe,
                f"assign {index} {brokers}",
                new_topic("new", assignments=assignments, num_partitions=-1, replication_factor=-1),
            )
        await validate(probe, "twice", new_topic("new"), new_topic("new"))
        await validate(probe, "null config", new_topic("new", {"retention.ms": None}))
        for name, count in ((topic, 0), (topic, 1), (topic, 3), ("absent", 2), ("a\0", 2)):
            await probe.ask(
                f"grow {name} {count}",
                ApiKey.CREATE_PARTITIONS,
                3,
                topics=[{"name": name, "count": count, "assignments": None}],
                validate_only=False,
            )
        for names in (["absent"], ["a\0"], [topic, topic], [topic]):
            await probe.ask(f"delete {' '.join(names)}", ApiKey.DELETE_TOPICS, 5, topic_names=names)

    nul = ("unknown_topic_or_partition", "invalid_request")
    await compare(
        scenario,
        differs={"null config": ("invalid_config", "none"), "grow a\0 2": nul, "delete a\0": nul},
    )


async def test_config_values(compare, probes):
    """Boundary values of every topic config that Kafka has."""
    resource = {
        "resource_type": 2,
        "resource_name": await probes[0].topic("keys"),
        "configuration_keys": (),
    }
    described = await probes[0].ask(None, ApiKey.DESCRIBE_CONFIGS, 4, resources=[resource])
    keys = sorted({each.name for each in described.results[0].configs})
    assert "retention.ms" in keys
    values = ("-3", "-1", "0", " 1 ", "0.5", str(2**31), str(2**63), "TRUE", "x", "")
    lenient = [
        "compression.gzip.level=0",
        *(
            f"{side}.replication.throttled.replicas={value}"
            for side in ("leader", "follower")
            for value in values
            if value
        ),
    ]
    # Only the broker node has tiering enabled here.
    differs = dict.fromkeys([*lenient, "remote.storage.enable=TRUE"], ("invalid_config", "none"))
    differs["retention.bytes=-3"] = ("none", "invalid_config")

    async def scenario(probe):
        for key in keys:
            topics = [new_topic(f"v{n}", {key: value}) for n, value in enumerate(values)]
            response = await probe.ask(
                None, ApiKey.CREATE_TOPICS, 4, topics=topics, validate_only=True
            )
            for each in response.topics:
                probe.transcript[f"{key}={values[int(each.name[1:])]}"] = {
                    ".error_code": each.error_code.name
                }
        own = {
            **resource,
            "resource_name": await probe.topic(
                configs={"segment.ms": " 05000", "preallocate": "FALSE"}
            ),
            "configuration_keys": list(keys),
        }
        await probe.ask(
            "described", ApiKey.DESCRIBE_CONFIGS, 4, resources=[own], ignore=["config_source"]
        )

    await compare(scenario, differs)


async def test_config_changes(compare):
    async def scenario(probe):
        topic = await probe.topic()
        for name, changes in [
            ("absent", [("retention.ms", 0, "1")]),
            (topic, [("unknown", 0, "1")]),
            (topic, [("unknown", 1, None)]),
            (topic, [("retention.ms", 0, None)]),
            (topic, [("retention.ms", 2, "1")]),
            (topic, [("retention.ms", 0, "1"), ("retention.ms", 0, "2")]),
            (topic, [("retention.ms", 0, "1"), ("local.retention.ms", 0, "2")]),
            (topic, [("cleanup.policy", 2, "compact")]),
            (topic, [("cleanup.policy", 3, "delete")]),
            (topic, [("cleanup.policy", 2, "shred")]),
        ]:
            configs = [
                {"name": key, "config_operation": op, "value": value} for key, op, value in changes
            ]
            await probe.ask(
                f"{name} {changes}",
                ApiKey.INCREMENTAL_ALTER_CONFIGS,
                1,
                resources=[{"resource_type": 2, "resource_name": name, "configs": configs}],
                validate_only=True,
            )

    await compare(scenario)


SPELLINGS = {
    2: {
        "cleanup.policy": "delete , compact",
        "min.cleanable.dirty.ratio": "1.0E-4",
        "retention.ms": " 086400000",
        "unclean.leader.election.enable": "FALSE",
        "compression.type": " lz4 ",
        "leader.replication.throttled.replicas": "0:2, 0:1",
    },
    4: {"log.cleaner.min.cleanable.ratio": "0.50", "log.index.interval.bytes": " 04096"},
    32: {"consumer.session.timeout.ms": " 050000", "share.isolation.level": "read_committed "},
}


async def test_spelling_of_own_configs(compare):
    """A reconciling tool compares these values with its declaration."""

    async def scenario(probe):
        creation = [new_topic(probe.name, SPELLINGS[2])]
        [created] = (await probe.ask(None, ApiKey.CREATE_TOPICS, 7, topics=creation)).topics
        probe.transcript["created"] = {
            each.name: each.value for each in created.configs if each.config_source == 1
        }
        for kind, name, source in ((2, probe.name, 1), (4, "", 3), (4, "1", 2), (32, "g", 8)):
            resource = {"resource_type": kind, "resource_name": name}

            async def alter(operation, kind=kind, resource=resource):
                configs = [
                    {"name": key, "value": value, "config_operation": operation}
                    for key, value in SPELLINGS[kind].items()
                ]
                asked = {"resources": [{**resource, "configs": configs}], "validate_only": False}
                answer = await probe.ask(None, ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, **asked)
                assert not answer.responses[0].error_code, answer

            async def own(kind=kind, source=source, resource=resource):
                asked = [{**resource, "configuration_keys": None}]
                answer = await probe.ask(None, ApiKey.DESCRIBE_CONFIGS, 4, resources=asked)
                return {
                    each.name: each.value
                    for each in answer.results[0].configs
                    if each.config_source == source and each.name in SPELLINGS[kind]
                }

            async def has(count, own=own):
                """Kafka applies a change in the background, and can describe half of it."""
                return len(await own()) == count

            await alter(0)
            await eventually(partial(has, len(SPELLINGS[kind])))
            probe.transcript[f"{kind} {name}"] = await own()
            await alter(1)
            await eventually(partial(has, 0))

    await compare(scenario)


async def test_limit_on_decompressed_records(compare):
    async def scenario(probe):
        topic = await probe.topic(configs={"max.decompressed.message.bytes": "1000"})
        for codec in (CompressionCodec.NONE, CompressionCodec.GZIP):
            for size in (900, 992, 993, 994, 995, 2000):
                batch = raw_batch(records_at(BASE_MS, BASE_MS, value=bytes(size)), codec)
                await probe.produce(f"{codec.name} {size}", topic, batch)

    await compare(scenario)
