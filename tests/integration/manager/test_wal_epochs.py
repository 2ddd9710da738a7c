"""The life of coordinated topics with the real metadata and storage services. Tests play the coordinator.

Covers DL-63 and DL-64.
"""

import shutil
from dataclasses import replace
from functools import partial
from itertools import count

import builders
import psycopg
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_client.journal.mirror import GrpcJournalMirror
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_client.wal import GrpcWalStore
from aquifer_core.cluster_metadata.wal import WalFileId, WalSection
from aquifer_core.errors import InvalidConfigurationError, PreconditionError
from aquifer_core.formats.batches.record_batch import RecordBatch, patch_header
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.journal.entries import Bounds, Kind
from aquifer_core.journal.logs import COORDINATED_FEATURE, log_key, wal_namespace
from aquifer_core.journal.placeholder import make_placeholder
from aquifer_core.journal.rounds import Head, Round
from aquifer_core.journal.store import Checkpoint, Chunk, Lease, MirrorObject, StoredLog
from aquifer_manager.adapters.wal_catalog import GrpcWalCatalog
from aquifer_manager.adapters.wal_metrics import wal_values
from aquifer_manager.app.manager import Manager
from aquifer_manager.domain.retention.partition_deletions import PartitionDeletions
from aquifer_manager.domain.wal_epochs import EpochCollector
from aquifer_manager.domain.wal_file_manager import WalFileManager
from aquifer_manager.settings import ManagerSettings
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.journal.release import release_logs
from aquifer_metadata.adapters.postgres.wal import epochs
from aquifer_rpc.channel import connect
from fixtures.broker.logs import ManualClock
from fixtures.closed_port import CLOSED_ADDRESS
from fixtures.metadata.cluster_calls import create, partition_of, register
from fixtures.polling import eventually
from fixtures.storage.key_rings import new_key_ring
from fixtures.storage.linked_storage import linked_services

COORDINATED = {"diskless.enable": "true", "diskless.mode": "coordinator"}
BATCH = RecordBatch(builders.record_batch(0, 1))


class World:
    """Topic `orders` has the partitions `a` and `b`. Every batch has one record and a file of its own."""

    def __init__(self, dsn, database, metadata, storage, *, cluster_id, topic_id):
        self._dsn = dsn
        self._sequences = count()
        self._head = Head()
        self._ends, self._bounds, self._chunks = {}, {}, []
        self.cluster_id = cluster_id
        self.a, self.b = (TopicIdPartition(topic_id, "orders", number) for number in range(2))
        self.journal = GrpcJournalStore(metadata)
        self.store = GrpcWalStore(storage, wal_namespace(cluster_id))
        self.mirror = GrpcJournalMirror(storage, cluster_id)
        self.clock = ManualClock()
        self.collector = self.collector_on(storage)
        self.release_logs = partial(release_logs, database)

    def collector_on(self, storage):
        return EpochCollector(
            self.journal.epoch_use,
            partial(GrpcWalStore, storage),
            partial(GrpcJournalMirror, storage),
            clock=self.clock,
            scan_interval_s=900,
        )

    async def own(self):
        """Takes a lease that does not end during a test."""
        (shard,) = (await self.journal.claim("test", CLOSED_ADDRESS)).shards
        self.lease = Lease(shard.shard, shard.term)
        await self.sql("UPDATE journal_shard SET lease_expires_at = now() + interval '1 hour'")

    async def upload(self, partition, epoch):
        file = WalFileId(epoch, 1, 1, next(self._sequences))
        await self.store.put(file, [WalSection(partition, [BATCH.data])])
        return file

    async def commit(self, partition, epoch):
        file, key = await self.upload(partition, epoch), _key(partition)
        offset = self._ends.get(key, 0)
        placeholder = bytearray(make_placeholder(BATCH, file, 0).data)
        patch_header(placeholder, 0, offset, 0)
        entry = bytes((Kind.BATCH,)) + placeholder
        await self._write(key, entry, epoch)
        self._ends[key] = offset + 1
        self._chunks.append(Chunk(key, offset, offset + 1, epoch, epoch, entry))
        return file

    async def release(self, partition, offset, epoch):
        self._bounds[_key(partition)] = bounds = Bounds(released_offset=offset)
        await self._write(_key(partition), bounds.encode(), epoch)

    async def checkpoint(self, floor):
        await self._write(
            _key(self.a), self._bounds.get(_key(self.a), Bounds()).encode(), floor + 1
        )
        logs = [
            StoredLog(key, self._bounds.get(key, Bounds()), end, b"")
            for key, end in self._ends.items()
        ]
        chunks, self._chunks = self._chunks, []
        checkpoint = Checkpoint(sequence=self._head.sequence, floor=floor, logs=logs, chunks=chunks)
        await self.journal.checkpoint(self.lease, checkpoint)

    async def collected(self):
        """The files that a pass leaves in the store, a minute later."""
        await self.release_logs()
        await self.clock.sleep(61)
        await self.collector.collect()
        return {each.id for each in await self.store.scan()}

    async def mirrored_epochs(self):
        return {each.wal_epoch for each in await self.mirror.objects()}

    async def rows(self):
        """Of logs and of chunks."""
        tables = ("coordinated_log", "coordinated_chunk")
        return [(await self.sql(f"SELECT count(*) FROM {each}"))[0][0] for each in tables]

    async def sql(self, statement):
        async with await psycopg.AsyncConnection.connect(self._dsn, autocommit=True) as connection:
            cursor = await connection.execute(statement)
            return cursor.description and await cursor.fetchall()

    async def _write(self, key, entry, epoch):
        added = Round.after(self._head, self.lease.term, epoch, key + entry)
        await self.journal.append(self.lease, self._head, added)
        self._head = added.head
        await self.mirror.put(MirrorObject(epoch, *self.lease, added.head.sequence), added.data)


def _key(partition):
    return log_key(partition.topic_id, partition.partition)


@pytest.fixture
def ring(tmp_path):
    return new_key_ring(tmp_path / "keys")


@pytest.fixture
async def services(metadata_server, ring, tmp_path):
    async with (
        linked_services(f"127.0.0.1:{metadata_server.port}", tmp_path) as services,
        services.storage(encryption={"key_ring_file": ring.path}),
    ):
        yield services


@pytest.fixture
async def lease(cluster_stub):
    return await register(cluster_stub, 1, features=["replication", COORDINATED_FEATURE])


@pytest.fixture
async def world(
    *, services, metadata_dsn, metadata_database, metadata_channel, cluster_stub, lease
):
    await GrpcJournalStore(metadata_channel).claim("test", CLOSED_ADDRESS)
    topic = await create(cluster_stub, "orders", num_partitions=2, configs=COORDINATED)
    topic_id = KafkaUuid.parse(topic.topic_id)
    async with connect(services.admin.storage) as storage:
        world = World(
            metadata_dsn,
            metadata_database,
            metadata_channel,
            storage,
            cluster_id=lease.cluster_id,
            topic_id=topic_id,
        )
        await world.own()
        yield world


async def test_a_copy_of_the_store_needs_the_newest_files(world, services, ring, tmp_path):
    checkpointed = await world.commit(world.a, 1)
    await world.checkpoint(1)
    recent = await world.commit(world.b, 5)
    for number, file in enumerate((checkpointed, recent)):
        shutil.copytree(tmp_path / "store", copy := tmp_path / f"copy-{number}")
        next(copy.glob(f"wal/v1/*/*/{file}")).unlink()
        with pytest.raises(InvalidConfigurationError, match=f"incomplete copy .*{file}"):
            async with services.storage(folder=copy.name, encryption={"key_ring_file": ring.path}):
                pass


@pytest.mark.usefixtures("lease")
async def test_a_topic_is_refused_until_a_coordinator_has_run(cluster_stub, metadata_channel):
    refused = await create(cluster_stub, "orders", configs=COORDINATED)
    assert "start the coordinator service" in refused.error_message
    await GrpcJournalStore(metadata_channel).claim("test", CLOSED_ADDRESS)
    assert not (await create(cluster_stub, "orders", configs=COORDINATED)).error_message


async def test_an_epoch_goes_once_the_floor_has_passed_it_and_no_chunk_uses_it(world):
    stuck, tiered = await world.commit(world.a, 10), await world.commit(world.b, 20)
    garbage, recent = await world.upload(world.b, 30), await world.upload(world.b, 40)
    assert await world.collected() == {stuck, tiered, garbage, recent}
    await world.checkpoint(floor=30)
    assert await world.collected() == {stuck, tiered, recent}
    await world.release(world.b, 1, epoch=40)
    assert await world.collected() == {stuck, tiered, recent}

    await world.checkpoint(floor=40)
    assert await world.collected() == {stuck}
    assert await world.mirrored_epochs() == {10, 41}
    await world.upload(world.b, 20)  # too late to be committed
    assert await world.collected() == {stuck}


async def test_listings_are_spaced_by_their_size_and_deletion_continues_between_them(world):
    await world.commit(world.a, 10)
    await world.collected()
    unlisted = await world.upload(world.a, 10)
    await world.release(world.a, 1, epoch=20)
    await world.checkpoint(floor=20)
    await world.collector.collect()
    assert [each.id for each in await world.store.scan()] == [unlisted]
    await world.clock.sleep(1)
    await world.collector.collect()
    assert await world.store.scan() == []


async def test_nothing_goes_during_a_recovery_or_through_read_only_storage(world, services):
    file = await world.upload(world.a, 10)
    await world.checkpoint(floor=10)
    async with services.storage(read_only=True), connect(services.admin.storage) as channel:
        collector = world.collector_on(channel)
        with pytest.raises(PreconditionError, match="read-only"):
            await collector.collect()
        assert (collector.files, collector.deleted_files) == (1, 0)
    await world.sql("INSERT INTO cluster_recovery VALUES (1, 0, false, '{2}', false, '{}')")
    assert await world.collected() == {file}
    await world.sql("UPDATE cluster_recovery SET awaited_brokers = '{}'")
    assert await world.collected() == set()


async def test_paused_expiration_keeps_released_chunks_until_it_is_resumed(world, services):
    pause = "aquifer.expiration.paused"
    await services.admin.json("topics", "alter", "orders", "--set", f"{pause}=true")
    file = await world.commit(world.a, 10)
    await world.release(world.a, 1, epoch=10)
    await world.checkpoint(floor=10)
    assert await world.collected() == {file}
    await services.admin.json("topics", "alter", "orders", "--unset", pause)
    assert await world.collected() == set()


async def test_a_deleted_topic_is_freed_once_the_deletion_cannot_be_undone(
    world, services, cluster_stub, metadata_database
):
    saved = await world.commit(world.a, 10)
    await world.checkpoint(floor=10)
    unsaved = await world.commit(world.b, 20)
    await cluster_stub.DeleteTopics(pb.DeleteTopicsRequest(names=["orders"]))
    await world.checkpoint(floor=20)
    assert await world.collected() == {saved, unsaved}
    pins = (await services.admin.json("wal"))["pins"]
    assert [(each["topic"], each["reason"]) for each in pins] == [("orders", "topic_deleting")] * 2
    refused = await services.admin.run("wal", f"--release={world.a.topic_id}", "--yes")
    assert (refused.code, "can still be undone" in refused.err) == (1, True)

    await world.commit(world.a, 30)
    await world.sql("UPDATE remote_log_partition SET delete_state = 1")
    await world.release_logs()
    await world.checkpoint(floor=30)
    assert await world.collected() == set()
    assert await world.rows() == [0, 0]
    assert await world.mirrored_epochs() == {31}

    # The floor must still pass the topic's last files.
    await world.sql("UPDATE cluster SET wal_floor = -1, wal_epoch = 0")
    async with ChangeSignal(metadata_database) as signal:
        await epochs.tick(metadata_database, signal)
    assert (await world.journal.describe()).wal_floor > 30


async def test_an_undo_continues_above_leader_epochs_that_no_manager_has_seen(world, cluster_stub):
    await world.sql("UPDATE topic_partition SET leader_epoch = 7")
    await cluster_stub.DeleteTopics(pb.DeleteTopicsRequest(names=["orders"]))
    topic_id = str(world.a.topic_id)
    await create(cluster_stub, "orders", num_partitions=2, configs=COORDINATED, topic_id=topic_id)
    assert (await partition_of(cluster_stub, "orders")).leader_epoch == 8


async def test_a_late_report_of_an_undone_deletion_deletes_nothing(world, services, cluster_stub):
    await cluster_stub.DeleteTopics(pb.DeleteTopicsRequest(names=["orders"]))
    topic_id = str(world.a.topic_id)
    await create(cluster_stub, "orders", num_partitions=2, configs=COORDINATED, topic_id=topic_id)
    scheduled = []
    deletions = PartitionDeletions(services.metadata, scheduled.append, clock=world.clock)
    await deletions.begin(1, [world.a])
    assert scheduled == []
    assert await world.sql("SELECT DISTINCT delete_state FROM remote_log_partition") == [(None,)]


async def test_only_the_operator_frees_an_unknown_topic(world, services):
    file = await world.commit(world.a, 10)
    await world.checkpoint(floor=10)
    await world.sql("DELETE FROM topic_partition; DELETE FROM topic")
    assert await world.collected() == {file}
    release = f"--release={world.a.topic_id}"
    (pin,) = (await services.admin.json("wal"))["pins"]
    assert (pin["reason"], release in pin["waiting_for"]) == ("unknown_topic", True)
    assert (await services.admin.json("wal", release, "--yes"))["released"] == 2
    assert await world.collected() == set()


async def test_the_command_says_what_keeps_each_epoch(world, services):
    await world.upload(world.b, 5)
    saved, _ = await world.commit(world.a, 10), await world.upload(world.b, 10)
    await world.checkpoint(floor=10)
    await world.commit(world.b, 20)
    await world.upload(world.a, 30)

    shown = await services.admin.json("wal", "--limit=2")
    assert shown["file_count"] == 5
    assert [(e["epoch"], e["files"], e["reason"], e["pinned_by"]) for e in shown["epochs"]] == [
        (5, 1, "deletable", []),
        (10, 2, "pinned", ["orders-0"]),
        (20, 1, "pinned", ["orders-1"]),
        (30, 1, "grace_period", []),
    ]
    assert [(each["partition"], each["files"], each["reason"]) for each in shown["pins"]] == [
        (0, 2, "not_released"),
        (1, 1, "not_released"),
    ]
    assert [each["pinned_by"] for each in shown["files"]] == [[], ["orders-0"]]
    await world.journal.release(world.lease)
    text = (await services.admin.run("wal")).out
    assert str(saved) in text
    assert text.count("a coordinator; see `aquifer status`") == 3


async def test_scrub_finds_the_missing_and_corrupt_files_of_untiered_batches(
    world, services, tmp_path
):
    _, missing, _ = [await world.commit(world.a, 10) for _ in range(3)]
    await world.checkpoint(floor=10)
    await world.release(world.a, 1, epoch=20)
    corrupt = await world.commit(world.b, 20)
    for name in ("1-1-0", "1-1-1"):
        services.files(name)[0].unlink()
    (path,) = services.files("1-1-3")
    path.write_bytes(bytes(8) + path.read_bytes()[8:])

    roles = {
        name: ManagerSettings.model_fields[name].default.model_copy(
            update={"endpoints": getattr(services.admin, name)}
        )
        for name in ("metadata", "storage")
    }
    async with Manager(ManagerSettings(data_dir=tmp_path / "manager", **roles)) as manager:
        admin = replace(services.admin, manager=f"127.0.0.1:{manager.server.port}")
        outcome = await admin.run("scrub", "orders", "--json")
    assert outcome.code == 1
    assert [tuple(each.values()) for each in outcome.document["wal_findings"]] == [
        (0, str(missing), "missing", None),
        (1, str(corrupt), "corrupt", None),
    ]


async def test_key_rotation_covers_the_files(world, services, ring):
    file = await world.commit(world.a, 10)
    assert bytes(BATCH.data) not in services.files("1-1-0")[0].read_bytes()
    ring.put("b")
    ring.activate("b")

    async def the_file_and_the_mirror_need_the_key():
        usage = (await services.admin.run("keys", "usage", "a", "--json")).document
        kinds = {each["kind"] for each in usage["usage"]}
        return usage["active"] == ["b"] and usage["needed"] and kinds == {"journal", "wal"}

    await eventually(the_file_and_the_mirror_need_the_key)
    assert (await services.admin.json("keys", "rewrap", "a"))["wal_files_rewrapped"] == 1
    ring.remove("a", active="b")
    async with (
        services.storage(encryption={"key_ring_file": ring.path}),
        connect(services.admin.storage) as channel,
    ):
        store = GrpcWalStore(channel, wal_namespace(world.cluster_id))
        assert await store.read(file, 0, BATCH.size_bytes) == BATCH.data


async def test_status_fails_when_the_database_disagrees_with_itself_or_the_mirror(world, services):
    await world.commit(world.a, 10)
    await world.sql("UPDATE journal_shard SET problem = 'a log is corrupt'")
    await world.sql(
        "UPDATE journal_shard SET head_sequence = 0; DELETE FROM coordinated_log WHERE partition = 1"
    )
    shown = (await services.admin.run("status", "--json")).document
    errors = "\n".join(shown["errors"])
    assert "ends at round 0, but the bucket has round 1" in errors
    assert f"coordinator at {CLOSED_ADDRESS}: a log is corrupt" in errors
    assert "no log for partitions of orders" in errors
    assert f"coordinator at {CLOSED_ADDRESS}" in shown["down"]


async def test_the_metrics_count_the_files(world, metadata_channel):
    manager = WalFileManager(
        GrpcWalCatalog(metadata_channel), store_of=None, brokers=None, reports=None
    )
    await manager.sweep()
    await world.upload(world.a, 10)
    await world.upload(world.a, 20)
    await world.checkpoint(floor=10)
    await world.collected()
    (kept,) = await world.store.scan()
    world.clock.now = kept.created_ms + 5_000

    assert wal_values(manager, manager.summary, world.collector) == {
        "aquifer.wal.files": 1,
        "aquifer.wal.bytes": kept.size_bytes,
        "aquifer.wal.oldest_age": 5,
        "aquifer.wal.deleted_files": 1,
        "aquifer.wal.undeletable_files": 0,
        "aquifer.wal.unreadable_files": 0,
    }
