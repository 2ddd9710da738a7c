"""What any release has stored opens whole: through a migration of its database, and through a rebuild without it."""

import asyncio
import shutil
import socket
from contextlib import asynccontextmanager

import pytest
from aquifer.storage.v1.secret_service_pb2 import OpenSecretRequest
from aquifer.storage.v1.secret_service_pb2_grpc import SecretServiceStub
from aquifer_core.cluster_metadata.links import login_purpose
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from fixtures.polling import eventually
from stored import contents
from stored.contents import DEADLINE_S
from stored.data_set import data_sets
from stored.restored_cluster import RestoredCluster
from stored.settings import SOURCE_PORT, secret


@pytest.fixture(params=data_sets(), ids=lambda data_set: data_set.version)
def cluster(request, tmp_path, database_dsn, s3_server, bucket):
    cluster = RestoredCluster(request.param, tmp_path, database_dsn, s3_server, bucket)
    cluster.load_database()
    cluster.load_bucket()
    cluster.load_disks()
    with socket.socket() as absent_source:
        if "link" in request.param.recorded:
            # The link calls its source, so that port is held, and refuses connections. Parallel runs share it.
            absent_source.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            absent_source.bind(("127.0.0.1", SOURCE_PORT))
        yield cluster


async def test_a_release_is_migrated_and_rebuilt(cluster):
    if cluster.data_set.version == "0.1.0":
        # That release kept no settings or offsets in the bucket, so it must be upgraded before its database is lost.
        await _rebuild_after_use(cluster)
        return
    async with _migrated(cluster):
        await _use(cluster)
    # The rebuild must read the release's own manifests, mirror and WAL files, which the current
    # code has replaced by now.
    await asyncio.to_thread(cluster.load_bucket)
    cluster.load_disks()
    await _rebuild(cluster)
    async with cluster.running():
        await _use(cluster)


@pytest.mark.wide
async def test_a_migrated_cluster_is_rebuilt_with_its_old_and_new_data(cluster):
    await _rebuild_after_use(cluster)


async def _rebuild_after_use(cluster):
    async with _migrated(cluster):
        served = await _use(cluster)
        appended = await asyncio.to_thread(contents.logs, cluster.bootstrap, list(served["logs"]))
    await _rebuild(cluster)
    async with cluster.running():
        await _assert_serves(cluster, served | {"logs": appended})


@asynccontextmanager
async def _migrated(cluster):
    recorded = cluster.data_set.recorded
    # Without this cache, the manager reads the records of the metadata topic.
    (cluster.root / "manager/remote-log-metadata.sqlite").unlink(missing_ok=True)
    await cluster.migrate()
    async with cluster.running(metadata_topic=recorded["metadata_topic"]):
        yield
        # Only the database has the users, so a rebuild loses them.
        assert await asyncio.to_thread(contents.users, cluster.bootstrap) == recorded["users"]


async def _rebuild(cluster):
    cluster.lose_database()
    # The manager's copies of the indexes would hide those in the bucket.
    shutil.rmtree(cluster.root / "manager")
    async with cluster.running(brokers=0):
        outcome = await cluster.aquifer.run("metadata", "rebuild", "--apply")
    assert outcome.code == 0, outcome.out + outcome.err


async def _use(cluster):
    """Reads all that the release has recorded, takes it out of the trash and the link, and appends to it.

    Returns what was served before the new records.
    """
    recorded, aquifer = cluster.data_set.recorded, cluster.aquifer
    served = dict(recorded["live"])
    admin = AdminClient(contents.client(cluster.bootstrap))
    names = (await asyncio.to_thread(admin.list_topics, timeout=DEADLINE_S)).topics
    assert {name for name in names if not name.startswith("__")} == set(served["logs"])
    await _assert_serves(cluster, served)

    returning = {"logs": {}, "offsets": {}, "configs": {}} | recorded.get("deleted_topics", {})
    commands = [("trash", "restore", topic) for topic in returning["logs"]]
    for topic, log in recorded.get("deleted_records", {}).items():
        commands.append(("trash", "restore", topic, "--as", f"{topic}-again"))
        returning["logs"] = returning["logs"] | {f"{topic}-again": log}
    if "link" in recorded:
        await _assert_login_opens(cluster)
        commands.append(("link", "promote", recorded["link"], "--force", "--yes"))
    await asyncio.gather(*(aquifer.json(*command) for command in commands))
    if returning["logs"]:
        await _assert_serves(cluster, returning)
    for topic in recorded.get("erased", ()):
        options = ("--as", "unerased") if topic in served["logs"] else ()
        refusal = await aquifer.run("trash", "restore", topic, *options)
        assert refusal.code == 1, refusal
        assert topic in refusal.err, refusal

    served = {part: served[part] | returning[part] for part in served}
    await asyncio.to_thread(_append, cluster.bootstrap, served["logs"])
    return served


async def _assert_serves(cluster, expected):
    bootstrap, topics = cluster.bootstrap, list(expected["logs"])
    await eventually(lambda: asyncio.to_thread(_has_leaders, bootstrap, topics))
    logs, offsets, configs = await asyncio.gather(
        *(
            asyncio.to_thread(read, bootstrap, topics)
            for read in (contents.logs, contents.group_offsets, contents.configs)
        )
    )
    assert logs == expected["logs"]
    assert offsets == expected["offsets"]
    for topic, written in expected["configs"].items():
        assert {name: configs[topic].get(name) for name in written} == written, topic


def _has_leaders(bootstrap, topics):
    """Whether every broker knows the topics, and a leader for each partition."""
    for address in bootstrap.split(","):
        known = AdminClient(contents.client(address)).list_topics(timeout=DEADLINE_S).topics
        partitions = [each for topic in topics for each in known[topic].partitions.values()]
        assert all(each.leader >= 0 for each in partitions)
    return True


def _append(bootstrap, logs):
    """Adds a record to each partition, which must follow the others and leave them as they are."""
    producer, errors = Producer(contents.client(bootstrap) | {"enable.idempotence": True}), []
    for topic, partitions in logs.items():
        for number in map(int, partitions):
            producer.produce(
                topic, b"new", b"new", number, on_delivery=lambda error, _: errors.append(error)
            )
    assert producer.flush(DEADLINE_S) == 0
    assert not any(errors), errors
    for (topic, number), found in contents.records(bootstrap, list(logs)).items():
        *earlier, (_, _, *last) = found
        assert last == [b"new", b"new", None], (topic, number)
        assert contents.summary(earlier) == logs[topic][str(number)]["read_committed"], topic


async def _assert_login_opens(cluster):
    """The source is gone, so this asks the storage service as the manager does before it logs in."""
    request = OpenSecretRequest(
        purpose=login_purpose(cluster.data_set.recorded["link"], [("127.0.0.1", SOURCE_PORT)]),
        sealed=cluster.sealed_login(),
    )
    async with connect(cluster.address("storage")) as channel:
        opened = await call_unary(SecretServiceStub(channel).OpenSecret, request)
    assert secret("link") in opened.secret.decode()
