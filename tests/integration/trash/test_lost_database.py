"""The last cluster manifest has a topic in the trash, and the database is lost or rolled back."""

import asyncio
from contextlib import asynccontextmanager

import psycopg
import pytest
from aquifer.metadata.v1.cluster_recovery_service_pb2 import RestoreClusterRequest
from aquifer_admin.recovery import deleted_topic
from aquifer_admin.recovery.cluster_restore import ClusterRestore
from aquifer_broker.log import trash_keeper
from aquifer_client import GrpcRemoteStorageManager
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import InvalidRequestError, PreconditionError, UnavailableError
from aquifer_manager.adapters.manifest_writer import ManifestWriter
from aquifer_metadata.domain.conversion import phases
from aquifer_metadata.domain.recovery.awaited import AwaitedManifests
from confluent_kafka import Producer
from fixtures.clients.kafka_clients import in_thread
from fixtures.polling import eventually
from fixtures.stack.read_replica import LATEST
from fixtures.stack.trash_cluster import KINDS, REBUILD, TIERED, Cluster

pytestmark = pytest.mark.wide


@pytest.fixture
async def cluster(tmp_path, metadata_dsn, monkeypatch):
    monkeypatch.setattr(trash_keeper, "_INTERVAL_S", 0.2)
    monkeypatch.setattr(phases, "limit_ms", lambda _: 600_000)
    async with Cluster(tmp_path, metadata_dsn, linked=True, undelete_grace_s=None) as made:
        await made.start(1)
        yield made


async def restore(cluster, *topics):
    """Unlike the command, this does not wait for a manifest."""
    listed = (await cluster.json("aquifer trash list"))["topics"]
    async with cluster.session() as session:
        for kept in listed:
            if kept["topic"] in topics:
                await session.metadata.create_topics(
                    [NewTopic(name=kept["topic"])], unchecked_id=kept["topic_id"]
                )


async def trash(cluster, *topics):
    for topic in topics:
        await cluster.delete(topic)
    await cluster.wait_for_manifest(lambda found: len(found["deleted_topics"]) == len(topics))


@asynccontextmanager
async def then_rebuilt(cluster, backup=None, brokers=(1,)):
    """No manifest is written in the body, as before the cluster level that waits for one.

    Then the database is lost or rolled back, and rebuilt twice.
    """

    async def do_nothing(*_, **__):
        return

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ManifestWriter, "_write", do_nothing)
        patch.setattr(AwaitedManifests, "wait", do_nothing)
        yield
        await cluster.stop_all()
    await (cluster.restore_backup(backup) if backup else cluster.lose_database())
    await cluster.json(REBUILD)
    await cluster.json(REBUILD)
    await cluster.start(*brokers)


@pytest.mark.parametrize("database", ["lost", "rolled back"])
async def test_topics_that_were_restored_since_keep_all_their_records(cluster, database):
    for topic in KINDS:
        await cluster.create(topic)
        await (cluster.tier if topic in TIERED else cluster.write)(topic)
        await cluster.write(topic)
        await cluster.side(topic).commit("billing", 17)
    await cluster.delete_records("coordinated", 3)
    await trash(cluster, *KINDS)

    async with then_rebuilt(cluster, database == "rolled back" and await cluster.back_up()):
        await restore(cluster, *KINDS)
        for topic in KINDS:
            await cluster.side(topic).until_offset(LATEST, 20)
            await (cluster.tier if topic in TIERED else cluster.write)(topic)
            await cluster.write(topic)

    assert not await cluster.topics()
    await restore(cluster, *KINDS)
    for topic, info in (await cluster.topics()).items():
        assert info.configs[EXPIRATION_PAUSED] == "true"
        await cluster.side(topic).until_offset(LATEST, 40)
        await cluster.write(topic)
        await cluster.assert_serves(topic, range(3 if topic == "coordinated" else 0, 50))
        assert await cluster.committed(topic) == [17]
    await cluster.until_errors()


async def test_a_restored_topic_keeps_its_new_kind_and_partitions(cluster):
    topics = ("converted", "tiered-later", "grown")
    for topic in topics:
        await cluster.create(topic, "")
        await cluster.write(topic)
    await trash(cluster, *topics)

    def write_to_new_partition():
        producer = Producer(cluster._client())
        producer.produce("grown", b"new", partition=1)
        assert producer.flush(30) == 0

    async with then_rebuilt(cluster):
        await restore(cluster, *topics)
        await cluster.json(
            "aquifer topics alter converted --set diskless.enable=true --set diskless.mode=coordinator"
        )
        await cluster.json("aquifer topics alter tiered-later --set remote.storage.enable=true")
        await cluster.json("aquifer topics alter tiered-later --set local.retention.ms=1")
        await cluster.json("aquifer topics alter grown --partitions 2")
        node = cluster.nodes[1]
        await eventually(lambda: is_coordinated(node.view.topic("converted").configs))
        await cluster.write("converted")
        await cluster.tier("tiered-later")
        await eventually(
            lambda: node.services.logs.find("tiered-later", 0).local_log_start_offset == 20
        )
        await in_thread(write_to_new_partition)

    await restore(cluster, *topics)
    assert is_coordinated((await cluster.topics())["converted"].configs)
    for topic in ("converted", "tiered-later"):
        await cluster.assert_serves(topic, range(20))
    await cluster.assert_serves("grown", range(10))
    await eventually(lambda: cluster.nodes[1].services.logs.find("grown", 1).log_end_offset == 1)


async def test_a_deleted_coordinated_topic_stays_beside_its_successor_until_it_is_erased(
    cluster, metadata_dsn
):
    async def execute(statement):
        async with await psycopg.AsyncConnection.connect(metadata_dsn) as connection:
            return await (await connection.execute(statement)).fetchall()

    for topic in ("coordinated", "erased"):
        await cluster.create(topic, KINDS["coordinated"])
        await cluster.write(topic)
    await cluster.tier("erased")
    await cluster.side("coordinated").commit("billing", 25)
    await trash(cluster, "coordinated", "erased")
    await cluster.create("coordinated")
    await cluster.write("coordinated", 5)
    await cluster.stop_all()
    await execute(
        "UPDATE deleted_topic SET deleted_ms = deleted_ms - 86000000, kept_until_ms = "
        "kept_until_ms - 86000000 RETURNING 1"
    )
    await execute("UPDATE broker SET lease_expires_at = now() RETURNING 1")
    [(now_ms,)] = await execute("SELECT (extract(epoch FROM now()) * 1000)::bigint")

    rebuilt = await cluster.json(REBUILD)
    await cluster.start(1)

    assert rebuilt["cluster"]["trashed_topics"] == ["coordinated", "erased"]
    listed = {kept["topic"]: kept for kept in (await cluster.json("aquifer trash list"))["topics"]}
    assert listed["erased"]["kept_until_ms"] >= now_ms + 86_400_000
    async with cluster.session() as session:
        with pytest.raises(InvalidRequestError, match="can still be undone"):
            await session.metadata.release_wal_topic(topic_id=listed["erased"]["topic_id"])
    await cluster.json("aquifer topics create erased")
    await cluster.json("aquifer topics alter erased --set retention.ms=-1")
    await cluster.assert_serves("coordinated", range(5))
    await cluster.json("aquifer trash restore coordinated --replace --yes")
    await cluster.assert_serves("coordinated", range(10))
    assert await cluster.committed("coordinated") == [10]

    await cluster.json("aquifer trash empty --yes")

    async def has_one_log():
        return await execute("SELECT count(*) FROM coordinated_log") == [(1,)]

    await eventually(has_one_log)


async def test_a_restored_topic_keeps_what_only_a_later_leader_has(cluster):
    await cluster.start(2)
    await cluster.create("replicated", "--replication-factor 2 --config min.insync.replicas=1")
    await cluster.write("replicated")
    await trash(cluster, "replicated")

    async with then_rebuilt(cluster, brokers=(1, 2)):
        await restore(cluster, "replicated")
        await cluster.assert_serves("replicated", range(10))
        await cluster.stop((await cluster.topics())["replicated"].partitions[0].replicas[0])
        await cluster.write("replicated")

    await restore(cluster, "replicated")
    await cluster.assert_serves("replicated", range(20))


async def test_topics_that_were_erased_since_do_not_fail_a_rebuild(cluster):
    for topic in (*TIERED, "other"):
        await cluster.create(topic, KINDS.get(topic, "--diskless-mode coordinator"))
        await cluster.tier(topic)
        await cluster.write(topic)
    await trash(cluster, *TIERED)

    async with then_rebuilt(cluster):
        await cluster.json("aquifer trash empty --yes")
        await eventually(lambda: not any(map(cluster.stored, TIERED)))

    await cluster.assert_serves("other", range(20))
    await cluster.until_errors()
    assert list(await cluster.topics()) == ["other"]


@pytest.mark.parametrize("lost", ["data", "all"])
async def test_a_restore_reports_a_segment_that_the_rebuild_did_not_find(cluster, lost):
    await cluster.create("tiered", "--tiered --config local.retention.ms=1")
    await cluster.tier("tiered")
    first = cluster.stored("tiered")
    await cluster.tier("tiered")
    logs = cluster.nodes[1].services.logs
    await eventually(lambda: logs.find("tiered", 0).local_log_start_offset == 20)
    await trash(cluster, "tiered")

    async with then_rebuilt(cluster):
        for path in first:
            if lost == "all" or path.suffix == ".log":
                path.unlink()

    findings = (await cluster.json("aquifer trash restore tiered", exit_code=1))["findings"]
    [finding] = [each for each in findings if each["severity"] == "error"]
    assert finding["cause"].startswith("offsets 0-9 of tiered-0 are in no segment")


async def test_a_restore_with_slow_leaders_sees_that_the_manifest_has_its_topic(
    cluster, monkeypatch
):
    await_leaders = deleted_topic._await_leaders

    async def slowly(*args):
        epochs = await await_leaders(*args)
        await cluster.wait_for_manifest(lambda found: found["topics"])
        await asyncio.sleep(3)  # until the manager has nothing more to write
        return epochs

    await cluster.create("tiered")
    await cluster.wait_for_manifest(lambda found: found["topics"])
    await trash(cluster, "tiered")
    monkeypatch.setattr(deleted_topic, "_await_leaders", slowly)

    assert (await cluster.json("aquifer trash restore tiered"))["findings"] == []


async def test_a_topic_that_is_deleted_before_the_first_manifest_survives_a_rebuild(cluster):
    async def do_nothing(*_, **__):
        return

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ManifestWriter, "write_if_due", do_nothing)
        patch.setattr(AwaitedManifests, "wait", do_nothing)
        await cluster.stop_all()
        await cluster.start(1)
        await cluster.create("tiered")
        await cluster.tier("tiered")
        await cluster.delete("tiered")
        assert not cluster.manifests()
        await cluster.stop_all()
    await cluster.start(1)
    await cluster.wait_for_manifest(lambda found: found["deleted_topics"])

    async with then_rebuilt(cluster):
        pass

    await cluster.json("aquifer trash restore tiered")
    await cluster.assert_serves("tiered", range(10))


async def test_no_caller_can_rebuild_without_the_logs_in_the_trash(cluster):
    await cluster.create("coordinated")
    await cluster.wait_for_manifest(lambda found: found["topics"])
    await trash(cluster, "coordinated")
    await cluster.stop_all()
    await cluster.lose_database()
    older = ClusterRestore(
        options=RestoreClusterRequest(sequence=1, stored_sequence=1, restores_journal=True),
        data=cluster.manifests()[-1].read_bytes(),
    )
    async with cluster.session() as session:
        with pytest.raises(PreconditionError, match="trash has coordinated topics"):
            await older.run(session.metadata, dry_run=False)


async def test_an_erasure_that_waits_for_storage_goes_on_after_a_rebuild(cluster, tmp_path):
    async def refuse(*_, **__):
        raise UnavailableError("storage is down")

    def segments():
        return [path for path in tmp_path.rglob("0*-*.log") if "tiered-" in str(path)]

    await cluster.create("coordinated")
    await cluster.create("tiered")
    await cluster.tier("tiered")
    await trash(cluster, "tiered")
    with pytest.MonkeyPatch.context() as patch:
        for name in dir(GrpcRemoteStorageManager):
            if name.startswith("delete"):
                patch.setattr(GrpcRemoteStorageManager, name, refuse)
        await cluster.json("aquifer trash empty tiered --yes")
        await cluster.wait_for_manifest(lambda found: not found["deleted_topics"])
        async with then_rebuilt(cluster):
            assert segments()
    await eventually(lambda: cluster.json("aquifer metadata confirm --apply"))
    await eventually(lambda: not segments())


async def test_records_are_listed_once_although_a_backup_still_has_their_segments(cluster):
    await cluster.create("tiered")
    for _ in range(3):
        await cluster.tier("tiered")
    backup = await cluster.back_up()
    await cluster.delete_records("tiered", 25)

    async def have_moved():
        return sum(row["segments"] for row in await cluster.until_trashed("tiered", 25)) == 2

    await eventually(have_moved)
    await cluster.stop_all()
    await cluster.restore_backup(backup)
    await cluster.json(REBUILD)
    await cluster.start(1)

    rows = await cluster.until_trashed("tiered", 25)
    assert [(row["start_offset"], row["end_offset"]) for row in rows] == [(0, 19), (20, 24)]
