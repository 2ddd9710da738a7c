"""The defaults and refusals of every kind of topic, compared with those of a plain topic of Apache Kafka."""

from functools import partial

import pytest
from aquifer_broker.protocol.versions import ApiKey
from aquifer_client import ClusterMetadataClient, NewTopic
from aquifer_core.config.declared import with_implied_mode
from fixtures.apache_kafka.differential import assert_same, new_topic
from fixtures.polling import eventually

pytestmark = [pytest.mark.wide, pytest.mark.xdist_group("differential")]

TIERING, OWN = "remote.storage.enable", 1
KINDS = {
    "classic": {},
    "tiered": {TIERING: "true"},
    "leader-based": {"diskless.enable": "true", "diskless.mode": "leader"},
    "coordinated": {"diskless.enable": "true", "diskless.mode": "coordinator"},
}
BY_DEFAULT = "by-default"
"""A topic that a cluster of stateless brokers has made coordinated."""
REFUSED, ACCEPTED = ("none", "invalid_config"), ("invalid_config", "none")

COMPACTED = ("cleanup.policy=compact", "cleanup.policy=compact,delete")
LOCAL_RETENTION = (
    "retention.ms=1 local.retention.ms=2",
    "retention.bytes=1 local.retention.bytes=-1",
)
NOT_DISKLESS = (
    "unclean.leader.election.enable=true",
    "remote.log.copy.disable=true",
    "remote.storage.enable=false remote.log.delete.on.disable=true",
)
UNTIERED = "remote.storage.enable=false"
DECLARATIONS = (
    *(*COMPACTED, *LOCAL_RETENTION, *NOT_DISKLESS, UNTIERED),
    "cleanup.policy=",
    "min.compaction.lag.ms=2 max.compaction.lag.ms=1",
    "min.compaction.lag.ms=2 max.compaction.lag.ms=2",
    "min.insync.replicas=5",
    "segment.ms=1 segment.jitter.ms=2",
    "segment.bytes=1048576 max.message.bytes=2000000",
    "retention.ms=0 retention.bytes=0",
    "message.timestamp.type=LogAppendTime message.timestamp.before.max.ms=0",
    "compression.type=gzip compression.zstd.level=22",
)
REFUSED_BY_KIND = {
    "classic": (),
    "tiered": (*COMPACTED, *LOCAL_RETENTION, UNTIERED),
    "leader-based": (*COMPACTED, *LOCAL_RETENTION, *NOT_DISKLESS, UNTIERED),
    "coordinated": (*NOT_DISKLESS, UNTIERED),
    BY_DEFAULT: (),
}
every_kind = pytest.mark.parametrize("kind", [*KINDS, BY_DEFAULT])


@pytest.fixture
async def topic(probes, broker_pair, kind):
    """The name of a plain topic on Kafka, and of one of the kind on the broker node. Both have one replica."""
    kafka, ours = probes
    kafka.topic_configs = ours.topic_configs = {}
    if kind in KINDS:
        await ours.topic(configs=KINDS[kind])
    else:
        # This cluster has a broker with a disk, so the test makes the choice.
        new = NewTopic(name=ours.name, replication_factor=1, configs=with_implied_mode({}))
        async with ClusterMetadataClient.connect(broker_pair.metadata_address) as client:
            await client.create_topics([new])
        await ours.until_served(ours.name)
    return await kafka.topic()


def parsed(declaration):
    return dict(pair.split("=") for pair in declaration.split())


async def described(probe, topic):
    resources = [{"resource_type": 2, "resource_name": topic, "configuration_keys": None}]
    response = await probe.ask(None, ApiKey.DESCRIBE_CONFIGS, 4, resources=resources)
    return {entry.name: entry for entry in response.results[0].configs}


async def values(probe, topic, source=None):
    entries = (await described(probe, topic)).values()
    return {entry.name: entry.value for entry in entries if source in (None, entry.config_source)}


async def alter(probe, label, topic, configs, *, validate_only):
    changes = [{"name": key, "value": text, "config_operation": 0} for key, text in configs.items()]
    resources = [{"resource_type": 2, "resource_name": topic, "configs": changes}]
    response = await probe.ask(
        label, ApiKey.INCREMENTAL_ALTER_CONFIGS, 1, resources=resources, validate_only=validate_only
    )
    return response.responses[0]


@every_kind
async def test_defaults_are_kafkas_and_a_copy_of_them_reads_back(probes, topic, kind):
    kafka, ours = probes
    defaults, found = await values(kafka, topic), await values(ours, topic)
    different = {key: found.get(key) for key in defaults if found.get(key) != defaults[key]}
    assert different == ({} if kind == "classic" else {TIERING: "true"})

    copy = {key: text for key, text in defaults.items() if text is not None} | KINDS.get(kind, {})
    if kind in ("leader-based", "coordinated"):
        del copy[TIERING]
    if kind in KINDS:
        assert await values(ours, await ours.topic("-copy", copy), OWN) == copy
    changed = await alter(ours, None, topic, copy, validate_only=False)
    assert not changed.error_code, changed

    async def reads_back():
        assert await values(ours, topic, OWN) == copy
        return True

    await eventually(reads_back)


@every_kind
async def test_declarations(probes, topic, kind):
    """Each is validated as a change, and what is accepted must then read back."""
    for probe in probes:
        for declaration in DECLARATIONS:
            await alter(probe, declaration, topic, parsed(declaration), validate_only=True)
    refused = REFUSED_BY_KIND[kind]
    assert_same(*(probe.transcript for probe in probes), dict.fromkeys(refused, REFUSED))

    ours = probes[1]

    async def reads_back(declared):
        assert (await values(ours, topic, OWN)).items() >= declared.items()
        return True

    for declaration in DECLARATIONS:
        if "invalid_config" not in ours.transcript[declaration].values():
            changed = await alter(ours, None, topic, parsed(declaration), validate_only=False)
            assert not changed.error_code, changed
            await eventually(partial(reads_back, parsed(declaration)))


@pytest.mark.parametrize("kind", list(KINDS)[1:])
async def test_boundary_values_of_a_new_topic(probes, topic, kind):
    """`test_topics` has them for a classic topic, with the differences that are left out here."""
    keys = await described(probes[0], topic)
    declarations = [
        f"{key}={text}"
        for key in keys
        if key != TIERING and not key.endswith(".throttled.replicas")
        for text in ("-2", "-1", "0", "1", str(2**31), "true", "x")
    ]
    for probe, own in zip(probes, ({}, KINDS[kind]), strict=True):
        topics = [new_topic(str(n), own | parsed(text)) for n, text in enumerate(declarations)]
        response = await probe.ask(None, ApiKey.CREATE_TOPICS, 4, topics=topics, validate_only=True)
        for result in response.topics:
            probe.transcript[declarations[int(result.name)]] = {
                ".error_code": result.error_code.name
            }
    differs = {"compression.gzip.level=0": ACCEPTED, "retention.bytes=-2": REFUSED}
    if kind != "tiered":
        differs |= dict.fromkeys(NOT_DISKLESS[:2], REFUSED)
    if kind != "coordinated":
        # They exceed the default of `retention.ms`.
        differs |= dict.fromkeys(("local.retention.ms=-1", f"local.retention.ms={2**31}"), REFUSED)
    assert_same(*(probe.transcript for probe in probes), differs)


@pytest.mark.parametrize("kind", KINDS)
async def test_partitions_and_replicas(probes, topic, kind):
    async def create(label, *assigned, num_partitions=-1, replication_factor=-1):
        new = new_topic(
            "new",
            KINDS[kind] if probe is probes[1] else {},
            num_partitions=num_partitions,
            replication_factor=replication_factor,
            assignments=[{"partition_index": n, "broker_ids": ids} for n, ids in assigned],
        )
        await probe.ask(
            label, ApiKey.CREATE_TOPICS, 7, topics=[new], validate_only=True, ignore=["configs"]
        )

    for probe in probes:
        for number in (-2, -1, 0, 1, 2):
            await create(f"partitions {number}", num_partitions=number)
            await create(f"factor {number}", replication_factor=number)
        for ids in ([1], [9], [1, 1], []):
            await create(f"assign {ids}", (0, ids))
        await create("assign twice", (0, [1]), (0, [1]))
        await create("assign with a gap", (0, [1]), (2, [1]))
        await create("assign with the same count", (0, [1]), num_partitions=1)
        await create("assign with another count", (0, [1]), num_partitions=2)
        await create("assign with another factor", (0, [1]), replication_factor=2)
        for count, ids in (
            (1, [[1]]),
            (2, [[1]]),
            (2, [[9]]),
            (2, [[]]),
            (2, [[1], [1]]),
            (3, [[1]]),
        ):
            grown = {"name": topic, "count": count, "assignments": [{"broker_ids": n} for n in ids]}
            await probe.ask(
                f"grow {count} {ids}",
                ApiKey.CREATE_PARTITIONS,
                3,
                topics=[grown],
                validate_only=True,
            )
        for index, ids in ((0, [1]), (0, [9]), (0, [1, 1]), (0, []), (0, None), (1, [1])):
            moved = {"name": topic, "partitions": [{"partition_index": index, "replicas": ids}]}
            await probe.ask(
                f"move {index} {ids}", ApiKey.ALTER_PARTITION_REASSIGNMENTS, 0, topics=[moved]
            )
        for election_type in (0, 1):
            await probe.ask(
                f"elect {election_type}",
                ApiKey.ELECT_LEADERS,
                2,
                election_type=election_type,
                topic_partitions=[{"topic": topic, "partitions": [0]}],
            )
    differs = {"assign with the same count": ("invalid_request", "none")}
    if kind == "coordinated":
        differs["factor 2"] = ("invalid_replication_factor", "none")
    assert_same(*(probe.transcript for probe in probes), differs)
