"""ACLs and SCRAM users in PostgreSQL: Kafka's tools, outages and recovery."""

import gzip
from urllib.parse import urlsplit

import builders
import pytest
from aquifer_broker.app import BrokerNode
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.protocol.versions import ApiKey
from aquifer_metadata.app import running_server
from aquifer_standalone.kafka.tools import KafkaTools
from contract.remote_log_metadata.steps import listed
from fixtures.broker.logs import client_batch
from fixtures.broker.node import bootstrap, broker_properties
from fixtures.clients.kafka_security import (
    SCRAM_MODULE,
    User,
    acl,
    client_properties,
    denials,
    password_of,
    secure_properties,
    upsertion,
)
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.metadata.metadata_topic import TopicCluster
from fixtures.network import TcpProxy
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import RecoverableCluster, documented

pytestmark = pytest.mark.wide

SCRAM = "SCRAM-SHA-256"


def secure_broker(folder, metadata):
    properties = broker_properties(
        folder / "logs", aquifer_metadata_endpoints=f"127.0.0.1:{metadata.port}"
    )
    return BrokerNode(BrokerConfig.parse(properties | secure_properties()))


@pytest.mark.timeout(400)
async def test_kafka_configs_and_kafka_acls(kafka_installation, metadata_server, tmp_path):
    async with secure_broker(tmp_path, metadata_server) as node:
        admin = User(node.port("PLAINTEXT"))
        await admin.alter_users(upsertion("admin"))
        await admin.create("t1")
        client = tmp_path / "client.properties"
        client.write_text(
            f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism={SCRAM}\n"
            f'sasl.jaas.config={SCRAM_MODULE} username="admin" password="{password_of("admin")}";\n'
        )

        async def run(tool, line):
            tools = KafkaTools(kafka_installation, bootstrap(node))
            return (await tools.run(tool, "--command-config", str(client), *line.split())).decode()

        acls, configs = "org.apache.kafka.tools.AclCommand", "org.apache.kafka.tools.ConfigCommand"
        user = "--entity-type users --entity-name carol"
        await run(
            configs,
            f"--alter {user} --add-config {SCRAM}=[iterations=8192,password={password_of('carol')}]",
        )
        assert f"{SCRAM}=iterations=8192" in await run(configs, f"--describe {user}")
        carol = User(admin.port, "carol", SCRAM)
        assert await carol.visible() == set()
        await run(
            acls,
            "--add --allow-principal User:carol --producer --topic t --resource-pattern-type prefixed",
        )
        assert await carol.visible() == {"t1"}
        await run(acls, "--remove --force --topic t1 --resource-pattern-type match")
        assert await carol.visible() == set()


async def test_the_metadata_topic_works_and_is_protected_under_any_name(tmp_path, metadata_dsn):
    client = {f"common.client.{key}": value for key, value in client_properties().items()}
    client["topic.name"] = "renamed"
    prefixed = {f"remote.log.metadata.{key}": value for key, value in client.items()}
    segment = builders.remote_segment(builders.topic_id_partition("a", 0), 0, 9)
    async with TopicCluster(tmp_path, metadata_dsn) as cluster:
        await cluster.start_broker(1, secure_properties() | prefixed)
        async with cluster.client(**client) as manager:
            await manager.add_remote_log_segment_metadata(segment)
        async with cluster.client(**client) as manager:
            assert len(await listed(manager, segment.topic_id_partition)) == 1
        port = cluster.nodes[1].port("PLAINTEXT")
        await User(port).set_acls(acl("alice", "all topic *"))
        data = [{"name": "renamed", "partition_data": [{"index": 0, "records": client_batch()}]}]
        assert denials(
            await User(port, "alice").ask(ApiKey.PRODUCE, 9, acks=1, topic_data=data)
        ) == {"topic"}


async def test_logins_and_acls_work_while_postgresql_is_down(metadata_dsn, tmp_path):
    port = urlsplit(metadata_dsn).port
    async with (
        TcpProxy(port) as proxy,
        running_server(
            metadata_settings(
                metadata_dsn.replace(f"127.0.0.1:{port}", proxy.address), broker_lease_ms=60_000
            )
        ) as metadata,
        secure_broker(tmp_path, metadata) as node,
    ):
        admin, carol = User(node.port("PLAINTEXT")), User(node.port("PLAINTEXT"), "carol", SCRAM)
        for name in "tu":
            await admin.create(name)
        # More than one message of the stream holds.
        granted = {
            acl("carol", "read topic t"),
            *(acl(each, "read topic u") for each in range(600)),
        }
        await admin.set_acls(*granted)
        await admin.alter_users(upsertion("carol"))
        assert proxy.connections
        await proxy.refuse()
        assert await admin.acls() == granted
        assert await carol.visible() == {"t"}
        proxy.resume()

        async def removed():
            return await admin.alter_users(delete=["carol"]) == {"carol": "resource_not_found"}

        await eventually(removed)
        with pytest.raises(ConnectionError):
            await carol.visible()


@pytest.mark.parametrize("database", ["lost", "rolled back"])
async def test_a_restored_database_grants_nothing_until_it_is_confirmed(
    tmp_path, metadata_dsn, database
):
    def user(*login):
        return User(cluster.nodes[1].port("PLAINTEXT"), *login)

    async with RecoverableCluster(tmp_path, metadata_dsn) as cluster:
        properties = secure_properties() | {"allow.everyone.if.no.acl.found": "true"}
        await cluster.start()
        await cluster.start_broker(1, properties)
        for name in ("t", "open"):
            await user().create(name)
        await user().alter_users(upsertion("carol"))
        await user().set_acls(acl("alice", "read topic t"))
        assert await user("carol", SCRAM).visible() == {"open"}
        await cluster.wait_for_manifest(lambda manifest: manifest["acls"])
        await cluster.stop("manager")
        assert b"carol" not in gzip.decompress(cluster.manifests()[-1].read_bytes())
        backup = await cluster.back_up()
        await user().add_acls(acl("alice", "all topic *", allow=False))
        await user().alter_users(delete=["carol"])
        await cluster.stop()
        if database == "lost":
            await cluster.lose_database()
        else:
            await cluster.restore_backup(backup)
        await eventually(lambda: cluster.json("aquifer metadata rebuild --apply"), interval_s=0.5)
        await cluster.start_broker(1, properties)

        preview, confirm = documented("Confirm ACLs and users")
        assert (await cluster.json(preview))["suspended"]
        assert await user("alice").visible() == set()
        with pytest.raises(ConnectionError):
            await user("carol", SCRAM).visible()
        assert await user().acls() == {acl("alice", "read topic t")}
        login = " ".join(f"--property={key}={value}" for key, value in client_properties().items())
        asked = f"aquifer acls explain --principal alice --operation read --topic t --json {login}"
        assert (await cluster.run(asked)).document["reason"] == "suspended"
        assert not (await cluster.json(confirm))["suspended"]
        assert await eventually(user("alice").visible) == {"t", "open"}
