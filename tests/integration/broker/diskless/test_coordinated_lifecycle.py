"""Coordinated topics from creation to deletion, as their users and operators see them."""

import re
from functools import partial

import pytest
from aquifer_client import ClusterMetadataClient, ConfigResource
from aquifer_core.errors import InvalidConfigurationError
from confluent_kafka import KafkaException, Producer
from confluent_kafka import admin as kafka_admin
from fixtures.broker import coordinated_cluster as fixture
from fixtures.clients.kafka_clients import consume, in_thread
from fixtures.polling import eventually
from fixtures.stack.admin_command import AdminCommand

pytestmark = pytest.mark.wide

COORDINATED = {"diskless.enable": "true", "diskless.mode": "coordinator"}


@pytest.fixture(autouse=True)
def _undoable_deletions(monkeypatch):
    def settings(dsn, plain=fixture.metadata_settings, **options):
        remote_log = plain(dsn).remote_log.model_copy(update={"undelete_grace_s": 3600})
        return plain(dsn, **options).model_copy(update={"remote_log": remote_log})

    monkeypatch.setattr(fixture, "metadata_settings", settings)


@pytest.fixture
def command(coordinated_cluster):
    return AdminCommand(**coordinated_cluster._endpoints)


async def is_empty(cluster, table):
    return await cluster.sql(f"SELECT count(*) FROM {table}") == [(0,)]


def alter(bootstrap, topic, configs, *, legacy):
    """None deletes a config."""
    client = kafka_admin.AdminClient({"bootstrap.servers": bootstrap})
    if legacy:
        resource = kafka_admin.ConfigResource("topic", topic, set_config=configs)
        with pytest.warns(DeprecationWarning, match="alter_configs"):
            return client.alter_configs([resource])[resource].result(60)
    kinds = kafka_admin.AlterConfigOpType
    entries = [
        kafka_admin.ConfigEntry(
            key, value, incremental_operation=kinds.SET if value else kinds.DELETE
        )
        for key, value in configs.items()
    ]
    resource = kafka_admin.ConfigResource("topic", topic, incremental_configs=entries)
    return client.incremental_alter_configs([resource])[resource].result(60)


def own_configs(bootstrap, topic):
    client = kafka_admin.AdminClient({"bootstrap.servers": bootstrap})
    resource = kafka_admin.ConfigResource("topic", topic)
    entries = client.describe_configs([resource])[resource].result(60)
    own = kafka_admin.ConfigSource.DYNAMIC_TOPIC_CONFIG.value
    return {key: each.value for key, each in entries.items() if each.source == own}


async def test_a_coordinated_topic_stays_one_and_tools_converge(coordinated_cluster, command):
    cluster = coordinated_cluster
    await command.json("topics", "create", "t", "--diskless-mode", "coordinator")
    await command.json("topics", "create", "led", "--kind=leader-based")
    listed = (await command.json("topics", "list"))["topics"]
    assert [each["diskless_mode"] for each in listed] == ["leader", "coordinator"]
    assert re.search(r"KIND +coordinated", (await command.run("topics", "describe", "t")).out)
    await eventually(lambda: all(node.view.topic("led") for node in cluster.nodes.values()))

    async with ClusterMetadataClient.connect(command.metadata) as client:
        for topic, before, change, remedy in (
            ("t", COORDINATED, {"diskless.mode": "leader"}, "copy the records"),
            ("t", COORDINATED, dict.fromkeys(COORDINATED), "keep diskless.enable=true"),
            ("t", COORDINATED, {"diskless.enable": "false"}, "always diskless"),
            ("t", COORDINATED, {"diskless.enable": None}, "always diskless"),
        ):
            whole = {key: value for key, value in (before | change).items() if value}
            for configs, legacy in ((change, False), (whole, True)):
                with pytest.raises(KafkaException, match=f"INVALID_CONFIG.*{remedy}"):
                    await in_thread(
                        partial(alter, cluster.bootstrap, topic, configs, legacy=legacy)
                    )
            with pytest.raises(InvalidConfigurationError, match=remedy):
                await client.alter_configs(ConfigResource.TOPIC, topic, change)
    refused = await command.run("topics", "alter", "t", "--set", "diskless.mode=leader")
    assert (refused.code, "cannot be converted back" in refused.err) == (1, True)

    declared = COORDINATED | {"min.insync.replicas": "2"}
    await in_thread(partial(alter, cluster.bootstrap, "t", declared, legacy=True))

    async def has_converged():
        return await in_thread(own_configs, cluster.bootstrap, "t") == declared

    await eventually(has_converged)


@pytest.mark.short_wal_epochs
async def test_the_commands_follow_the_coordinators(coordinated_cluster, command):
    cluster = coordinated_cluster
    await cluster.stop_coordinator()
    assert "oordinator" not in (await command.run("status")).out
    await cluster.create_topic()
    failed = await command.run("status", "--json")
    assert (failed.code, failed.document["down"]) == (1, ["shard 0 without coordinator"])
    assert (await command.json("why", "t"))["wal_pins"] == []

    await cluster.start_coordinator()
    await cluster.produce(b"record")
    await cluster.start_coordinator()

    async def has_standby():
        shown = await command.json("status")
        roles = [each["role"] for each in shown["coordinators"] if each["state"] == "serving"]
        (shard,) = shown["shards"]
        assert shard["head_sequence"] >= shard["mirrored_sequence"] > 0
        assert shard["head_sequence"] >= shard["checkpoint_sequence"] > 0
        return sorted(roles) == ["owner", "standby"]

    await eventually(has_standby, interval_s=0.5)
    why = await command.json("why", "t", "0", "--offset", "0")
    assert "ACTIVE_SEGMENT" in [each["reason"] for each in why["explanations"]]
    assert [each["partition"] for each in why["wal_pins"]] == [0]
    assert (await command.json("scrub", "t"))["wal_findings"] == []


@pytest.mark.short_wal_epochs
async def test_an_undo_returns_every_record_and_a_final_deletion_frees_everything(
    coordinated_cluster, command
):
    """DL-64."""
    cluster = coordinated_cluster
    await cluster.create_topic()
    await cluster.produce(b"first")
    await cluster.replace_brokers(3)
    await cluster.produce(b"second")
    (deleted,) = await cluster.any.services.metadata.delete_topics(["t"])
    await eventually(lambda: cluster.log(3) is None)

    undo = ("--diskless-mode=coordinator", f"--topic-id={deleted.topic_id}")
    await command.json("topics", "create", "t", *undo)
    assert await cluster.produce(b"third") == [2]
    read = await in_thread(partial(consume, cluster.bootstrap, "t", 3, commit=False))
    assert [each.value() for each in read] == [b"first", b"second", b"third"]

    await cluster.any.services.metadata.delete_topics(["t"])
    await command.json("trash", "empty", "t", "--yes")
    await eventually(lambda: not cluster.wal_files())
    assert await is_empty(cluster, "coordinated_chunk")
    assert await is_empty(cluster, "coordinated_log")


@pytest.mark.short_wal_epochs
async def test_a_marker_after_the_last_segment_is_tiered_too(coordinated_cluster):
    """DL-63: it would keep its epoch, with the files of all other partitions."""
    cluster = coordinated_cluster
    await cluster.create_topic(segment_ms="500")
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "x"})

    def begin():
        producer.init_transactions(60)
        producer.begin_transaction()
        producer.produce("t", b"record")
        assert producer.flush(60) == 0

    await in_thread(begin)
    home = cluster.any.view.topic("t").partition(0).leader
    await eventually(lambda: cluster.log(home).active_base_offset == 1)
    await in_thread(producer.commit_transaction, 60)

    async def is_released():
        return await cluster.sql("SELECT released_offset FROM coordinated_log") == [(2,)]

    await eventually(is_released, interval_s=0.2)
    assert await is_empty(cluster, "coordinated_chunk")


@pytest.mark.short_wal_epochs
async def test_a_new_home_tiers_old_records_without_waiting_again(coordinated_cluster):
    """DL-63: otherwise nothing is tiered while homes move more often than segments roll."""
    cluster = coordinated_cluster
    await cluster.create_topic()
    await cluster.produce(b"record")
    await cluster.stop(1, 2)
    hour_later = "wal_epoch = wal_epoch + 3600000, wal_floor = wal_floor + 3600000"
    await cluster.sql(f"UPDATE cluster SET {hour_later} RETURNING 1")
    await cluster.start(3)
    await eventually(lambda: not cluster.wal_files())
    (read,) = await in_thread(partial(consume, cluster.bootstrap, "t", 1, commit=False))
    assert read.value() == b"record"
