"""Choosing, protecting, changing and recovering a cluster's metadata back end."""

import shutil
from dataclasses import replace

import builders
import pytest
from aquifer.metadata.v1.cluster_metadata_service_pb2 import NewTopic
from aquifer.metadata.v1.metadata_topic_record_pb2 import (
    COMMAND_KIND_SEAL,
    COMMAND_KIND_SEGMENT,
    MetadataCommand,
)
from aquifer.metadata.v1.metadata_topic_service_pb2 import BeginMetadataExportRequest
from aquifer.metadata.v1.metadata_topic_service_pb2_grpc import MetadataTopicServiceStub
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_client.topic_metadata.command_log import CommandLog
from aquifer_client.topic_metadata.config import TopicManagerConfig
from aquifer_core.cluster_metadata.metadata_topic import DEFAULT_NAME, STATE_CONFIG, TOPIC_MANAGER
from aquifer_core.cluster_metadata.topology import NewPartitions
from aquifer_core.errors import (
    ErrorReason,
    InvalidConfigurationError,
    PreconditionError,
    RemoteStorageUnavailableError,
)
from aquifer_core.ids import KafkaUuid
from aquifer_rpc import convert
from contract.remote_log_metadata.steps import (
    DELETED,
    DELETING,
    DELETION_STARTED,
    FORGOTTEN,
    MARKED,
    STARTED,
    brought_to,
    found,
    listed,
    move,
    move_deletion,
    update,
)
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.metadata.metadata_topic import CLASS_NAME, GRPC_MANAGER, TopicCluster
from fixtures.polling import eventually
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.wide

VALUES = [b"%0500d" % number for number in range(40)]
PREFIX = "remote.log.metadata.topic."


@pytest.fixture
async def cluster(tmp_path, metadata_dsn):
    async with TopicCluster(tmp_path, metadata_dsn) as cluster:
        yield cluster


async def write_cold(cluster):
    await cluster.produce("t", VALUES)
    await eventually(lambda: cluster.nodes[1].services.logs.find("t", 0).segment_count == 1)


async def run_move(cluster, verb, options="--apply"):
    partitions = "--partitions 2" if verb == "export" else ""
    return await cluster.json(
        f"aquifer metadata {verb} --bootstrap-server {cluster.bootstrap} {partitions} {options}"
    )


async def state(manager, tip):
    (summary,) = await manager.partition_summaries([(tip, None)])
    return await listed(manager, tip), replace(summary, version=0), await found(manager, tip, 1, 15)


async def test_the_topic_has_the_configured_shape_and_is_protected(cluster):
    """SR-29."""
    settings = {
        f"{PREFIX}name": "meta",
        f"{PREFIX}num.partitions": "3",
        f"{PREFIX}replication.factor": "2",
    }
    for broker_id in (1, 2, 3):
        await cluster.start_broker(broker_id, settings)
    assert cluster.metadata_topic.name == "meta"
    await eventually(
        lambda: (
            [(len(each.replicas), len(each.isr)) for each in cluster.metadata_topic.partitions]
            == [(2, 2)] * 3
        )
    )
    for key, value in (
        (f"{PREFIX}name", "other"),
        (f"{PREFIX}num.partitions", "4"),
        (CLASS_NAME, GRPC_MANAGER),
    ):
        with pytest.raises(InvalidConfigurationError, match=key):
            await cluster.start_broker(4, settings | {key: value})

    for change in (
        "--set retention.ms=1",
        "--unset retention.bytes",
        "--set diskless.enable=true --set diskless.mode=leader",
        f"--unset {STATE_CONFIG}",
    ):
        with pytest.raises(InvalidConfigurationError, match="protect segment metadata"):
            await cluster.json(f"aquifer topics alter meta {change}")
    await cluster.json(f"aquifer topics create fake --config {STATE_CONFIG}=active", exit_code=1)
    metadata = cluster.nodes[1].services.metadata
    results = [
        *await metadata.delete_topics(["meta"]),
        *await metadata.create_partitions([NewPartitions(name="meta", total_count=9)]),
    ]
    assert [each.reason for each in results] == [ErrorReason.INVALID_TOPIC] * 2
    async with KafkaWire(cluster.nodes[1].port("PLAINTEXT")) as wire:
        response = await WireTopic(wire, "meta", None).delete_records(1)
    assert response.error_code is ErrorCode.invalid_topic_exception


@pytest.mark.parametrize("manager_class", [GRPC_MANAGER, TOPIC_MANAGER])
async def test_a_manager_rejects_brokers_of_the_other_back_end(cluster, manager_class):
    cluster.metadata_class = manager_class
    await cluster.start()
    async with cluster.session() as session:
        client = ManagerClient(
            session.manager.channel,
            broker_id=1,
            incarnation=KafkaUuid.random(),
            uses_metadata_topic=manager_class == GRPC_MANAGER,
        )
        with pytest.raises(PreconditionError, match=f"{CLASS_NAME}.*METADATA__CLASS_NAME"):
            await client.register(cluster.endpoints)


async def test_a_cluster_moves_to_the_topic_and_back(cluster):
    await cluster.restart_on(GRPC_MANAGER)
    with pytest.raises(InvalidConfigurationError, match=f"broker 1 .*{CLASS_NAME}"):
        await cluster.start_broker(2, {CLASS_NAME: None})
    await cluster.create_tiered("t")
    await write_cold(cluster)
    await cluster.stop(1)
    with pytest.raises(InvalidConfigurationError, match=f"in PostgreSQL; set {CLASS_NAME}"):
        await cluster.start_broker(1, {CLASS_NAME: None})
    await cluster.start(1)

    await run_move(cluster, "export")
    stored = set(cluster.store.glob("t-*/0/*"))
    with pytest.raises(PreconditionError, match="uses the metadata topic"):
        await cluster.json("aquifer scrub t --heal")  # by the manager that was left on PostgreSQL
    await cluster.restart_on(TOPIC_MANAGER)
    await write_cold(cluster)
    assert await cluster.read("t", 80) == VALUES * 2

    await run_move(cluster, "import")
    await cluster.restart_on(GRPC_MANAGER)
    await cluster.json(f"aquifer topics delete {DEFAULT_NAME} --yes")
    await write_cold(cluster)
    assert await cluster.read("t", 120) == VALUES * 3
    assert stored < set(cluster.store.glob("t-*/0/*"))
    await cluster.json("aquifer scrub t")


async def test_moves_keep_every_state_and_fence_the_old_back_end(cluster):
    cluster.metadata_class = GRPC_MANAGER
    await cluster.start_broker(1)
    tip, foreign = await cluster.create_tiered("t"), builders.topic_id_partition("on-apache-kafka")
    late = builders.remote_segment(tip, 90, 99, {1: 90})
    async with cluster.postgresql() as sql, cluster.client() as topic:
        await brought_to(sql, builders.remote_segment(tip, 0, 9), DELETED)
        await brought_to(sql, builders.remote_segment(tip, 10, 19, {1: 10}, custom_metadata=b"x"))
        deleting = await brought_to(sql, builders.remote_segment(tip, 20, 29, {1: 20}), DELETING)
        await brought_to(sql, builders.remote_segment(tip, 30, 39, {1: 30}), STARTED)
        await sql.update_earliest_log_offset(tip, 12, 1)
        shared = await brought_to(sql, builders.remote_segment(foreign, 0, 9))
        expected = await state(sql, tip)

        interrupted = BeginMetadataExportRequest(
            topic=NewTopic(name=DEFAULT_NAME, num_partitions=1, replication_factor=1)
        )
        await MetadataTopicServiceStub(cluster.channel).BeginMetadataExport(interrupted)
        with pytest.raises(PreconditionError, match="exporting"):
            await sql.add_remote_log_segment_metadata(late)
        await run_move(cluster, "import")
        assert await state(sql, tip) == expected

        await cluster.json("aquifer topics delete t --yes")  # a pending deletion must move too
        assert [
            (await run_move(cluster, "export", each))["add"] for each in ("", "--apply", "--apply")
        ] == [3, 3, 0]
        assert await state(topic, tip) == expected
        assert await listed(sql, foreign) == [shared]
        for refused in (
            listed(sql, tip),
            found(sql, tip, 1, 15),
            sql.segment_history(deleting.segment_id),
            move(sql, deleting, DELETED),
        ):
            with pytest.raises(PreconditionError, match="uses the metadata topic"):
                await refused

        await move(topic, deleting, DELETED)
        expected = await state(topic, tip)
        assert [
            (await run_move(cluster, "import", each))["add"] for each in ("", "--apply", "--apply")
        ] == [2, 2, 0]
        assert await state(sql, tip) == expected
    async with cluster.client(consume_wait_ms=200) as topic:
        with pytest.raises(RemoteStorageUnavailableError):
            await topic.add_remote_log_segment_metadata(late)


async def test_an_import_reports_offsets_that_no_segment_holds(cluster):
    await cluster.start_broker(1)
    tip = await cluster.create_tiered("t")
    async with cluster.client() as topic:
        for start in (0, 20):
            await brought_to(topic, builders.remote_segment(tip, start, start + 9))

    [finding] = (await run_move(cluster, "import"))["findings"]

    assert finding["cause"] == "offsets 10-19 of t-0 are in no remote segment"


async def test_undone_and_finished_deletions_spare_later_segments(cluster):
    await cluster.start_broker(1)
    tip = await cluster.create_tiered("t")
    async with cluster.client() as topic, cluster.postgresql() as sql:
        await topic.on_partition_leadership_changes({tip: 7}, [])
        old = [await brought_to(topic, builders.remote_segment(tip, 0, 9))]
        await cluster.json("aquifer topics delete t --yes")
        await move_deletion(topic, tip, MARKED)
        await cluster.create_tiered("t", f"--topic-id={tip.topic_id}")
        restored = (await cluster.topics())["t"]
        assert restored.configs["aquifer.expiration.paused"] == "true"
        assert restored.partitions[0].leader_epoch > 7
        old.append(await brought_to(topic, builders.remote_segment(tip, 10, 19)))
        assert await listed(topic, tip) == old

        await cluster.json(
            "aquifer topics alter t --set remote.storage.enable=false --set remote.log.delete.on.disable=true"
        )
        await move_deletion(topic, tip, DELETION_STARTED)
        for each in old:
            await move(topic, each, DELETING, DELETED)
        await move_deletion(
            sql, tip, FORGOTTEN
        )  # as if the manager crashed before it told the topic
        await cluster.json("aquifer topics alter t --set remote.storage.enable=true")
        assert await topic.highest_offset_for_epoch(tip, 0) is None
        new = await brought_to(topic, builders.remote_segment(tip, 20, 29))
        with pytest.raises(PreconditionError, match="segments are kept"):
            await topic.update_remote_log_segment_metadata(
                update(new, DELETING, reason="PARTITION_DELETED")
            )


@pytest.mark.parametrize("lost", ["topic", "database"])
async def test_lost_metadata_is_never_taken_for_empty_and_is_rebuilt(cluster, lost):
    await cluster.start(1)
    tip = await cluster.create_tiered("t")
    await write_cold(cluster)
    await cluster.wait_for_manifest(lambda manifest: len(manifest["topics"]) == 2)
    await cluster.stop()
    async with cluster.client(consume_wait_ms=200, log_dir=cluster.root / "manager") as client:
        assert not await client.is_ready(tip)
    if lost == "database":
        await cluster.lose_database()
    else:
        for directory in cluster.log_dir(1).glob(f"{DEFAULT_NAME}-*"):
            shutil.rmtree(directory)
        await cluster.start_broker(1)
        await cluster.accept_lost_disks(1)
        for cache in (cluster.root / "manager", cluster.root):
            async with cluster.client(log_dir=cache) as client:
                with pytest.raises(RemoteStorageUnavailableError, match="metadata rebuild"):
                    await found(client, tip, 0, 0)
        await cluster.stop()

    planned = await cluster.json("aquifer metadata rebuild")
    assert (await cluster.json("aquifer metadata rebuild --apply"))["add"] == planned["add"] > 0
    with pytest.raises(InvalidConfigurationError, match=f"set {CLASS_NAME}"):
        await cluster.start_broker(1)
    await cluster.restart_on(GRPC_MANAGER)
    assert await cluster.read("t", 40) == VALUES


async def test_a_seal_fences_a_writer_that_has_not_heard_of_the_import(cluster):
    await cluster.start_broker(1)
    config = TopicManagerConfig.parse({"consume.wait.ms": "90000"})
    late = builders.remote_segment(builders.topic_id_partition(), 0, 9)
    command = MetadataCommand(kind=COMMAND_KIND_SEGMENT), convert.segment_metadata_to_pb(late)
    async with CommandLog(cluster.channel, config) as log:
        await log.broadcast(cluster.metadata_topic, COMMAND_KIND_SEAL)
        with pytest.raises(RemoteStorageUnavailableError, match="closed by an import"):
            await log.write(late.topic_id_partition, command)


async def test_it_works_through_tls_sasl_and_acls(cluster, tmp_path, tls_authority):
    keystore, users = tmp_path / "keystore.pem", tmp_path / "users.properties"
    keystore.write_bytes(
        tls_authority.key_file.read_bytes() + tls_authority.certificate_file.read_bytes()
    )
    users.write_text("broker=broker-password\n")
    secure = {
        "listeners": "SASL_SSL://127.0.0.1:0",
        "ssl.keystore.location": str(keystore),
        "ssl.truststore.location": str(tls_authority.ca_file),
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
        "aquifer.sasl.users.file": str(users),
        "aquifer.sasl.inter.broker.user": "broker",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:broker",
    }
    with pytest.raises(
        InvalidConfigurationError, match=r"client\.security\.protocol must be SASL_SSL"
    ):
        await cluster.start_broker(1, secure)
    client = {
        "common.client.security.protocol": "SASL_SSL",
        "common.client.ssl.truststore.location": str(tls_authority.ca_file),
        "common.client.sasl.mechanism": "SCRAM-SHA-512",
        "common.client.sasl.jaas.config": 'ScramLoginModule required username="broker" password="broker-password";',
    }
    await cluster.start_broker(
        1, secure | {f"remote.log.metadata.{key}": value for key, value in client.items()}
    )
    tip = await cluster.create_tiered("t")
    await eventually(
        lambda: cluster.nodes[1].services.partitions.get("t", 0)
    )  # after the broker's own lookup
    async with cluster.client(**client) as manager:
        stored = await brought_to(manager, builders.remote_segment(tip, 0, 9))
        assert await listed(manager, tip) == [stored]
