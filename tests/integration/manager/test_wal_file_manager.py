"""The WAL File Manager with the real metadata and storage services. Tests supply the leaders' reports.

Covers DL-9, DL-23, DL-24, DL-25, DL-26, DL-27, DL-29 and DL-41.
"""

from contextlib import aclosing, asynccontextmanager
from dataclasses import replace
from functools import partial
from itertools import count

import psycopg
import pytest
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_broker.cluster.view import ClusterView
from aquifer_client.wal import GrpcWalStore
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId, WalReport, WalSection
from aquifer_core.errors import UnavailableError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_manager.adapters.wal_catalog import GrpcWalCatalog
from aquifer_manager.app.manager import Manager
from aquifer_manager.domain.partitions.assignment import Broker
from aquifer_manager.domain.wal_file_manager import WalFileManager
from aquifer_manager.settings import ManagerSettings
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.recovery.restore import restore
from aquifer_metadata.adapters.postgres.wal import epochs
from aquifer_metadata.adapters.postgres.wal.catalog import SqlWalCatalog
from aquifer_metadata.app import running_server
from aquifer_metadata.domain.recovery.ports import RestoreOptions
from aquifer_rpc.channel import connect
from aquifer_rpc.convert.cluster import update_from_pb
from aquifer_rpc.convert.wal import report_from_pb, report_to_pb
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from fixtures.metadata.cluster_calls import create, partition_of, register, snapshot
from fixtures.metadata.metadata_service import metadata_settings
from fixtures.polling import eventually
from fixtures.storage.key_rings import new_key_ring
from fixtures.storage.linked_storage import linked_services

DISKLESS = {"diskless.enable": "true", "diskless.mode": "leader"}
OLD, FUTURE = 100, 2**60


class World:
    """Topic `orders` has the partitions `a` and `b`, led by broker 1."""

    def __init__(self, dsn, metadata, storage, cluster_id, topic_id):
        self._dsn = dsn
        self._sequences = count()
        self.a, self.b = (TopicIdPartition(topic_id, "orders", number) for number in range(2))
        self.catalog = GrpcWalCatalog(metadata)
        self.store = GrpcWalStore(storage, cluster_id)
        self.reports = {}
        self.manager = WalFileManager(
            self.catalog,
            store_of=partial(GrpcWalStore, storage),
            brokers=lambda: [Broker(broker_id=1, incarnation="", address="", lease_until_s=0)],
            reports=self._reports,
        )

    async def _reports(self, _address, partitions):
        if not self.reports:
            raise UnavailableError("the broker is down")
        for partition in self.reports.keys() & set(partitions):
            yield self.reports[partition]

    def report(self, partition, *files, floor=FUTURE, leader_epoch=0):
        self.reports[partition] = WalReport(
            topic_id_partition=partition,
            leader_epoch=leader_epoch,
            floor=floor,
            files=frozenset(files),
        )

    async def upload(self, *partitions, epoch=OLD, registered=True):
        file = WalFileId(epoch, 1, 1, next(self._sequences))
        await self.store.put(file, [WalSection(each, [b"batch"]) for each in partitions])
        if registered:
            await self.manager.register(WalFile(id=file, size_bytes=5, partitions=partitions))
        return file

    async def swept(self):
        """The files that a sweep leaves in the store."""
        await self.manager.sweep()
        return {each.id for each in await self.store.scan()}

    async def reasons(self):
        return {each.reason for each in await self.catalog.pins()}

    async def sql(self, statement):
        async with await psycopg.AsyncConnection.connect(self._dsn, autocommit=True) as connection:
            await connection.execute(statement)


@pytest.fixture
async def metadata_server(metadata_dsn):
    async with running_server(metadata_settings(metadata_dsn, broker_lease_ms=600_000)) as server:
        yield server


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
async def world(services, metadata_dsn, metadata_channel, cluster_stub):
    lease = await register(cluster_stub, 1)
    topic = await create(cluster_stub, "orders", num_partitions=2, configs=DISKLESS)
    topic_id = KafkaUuid.parse(topic.topic_id)
    async with connect(services.admin.storage) as storage:
        yield World(metadata_dsn, metadata_channel, storage, lease.cluster_id, topic_id)


@asynccontextmanager
async def with_manager(services, tmp_path, **settings):
    """Runs a whole manager, and yields the command."""
    roles = {
        name: ManagerSettings.model_fields[name].default.model_copy(
            update={"endpoints": getattr(services.admin, name)}
        )
        for name in ("metadata", "storage")
    }
    async with Manager(
        ManagerSettings(data_dir=tmp_path / "manager", **roles, **settings)
    ) as manager:
        yield replace(services.admin, manager=f"127.0.0.1:{manager.server.port}")


async def test_a_file_is_deleted_once_every_partition_has_released_it(world):
    shared, uncommitted = await world.upload(world.a, world.b), await world.upload(world.b)
    assert await world.swept() == {shared, uncommitted}
    world.report(world.a)
    assert await world.swept() == {shared, uncommitted}
    world.report(world.b, shared)
    assert await world.swept() == {shared}
    del world.reports[world.a]  # its release is persistent
    world.report(world.b)
    assert await world.swept() == set()
    assert ((await world.catalog.summary()).files, world.manager.deleted_files) == (0, 2)


async def test_a_repeated_report_is_applied_only_if_it_can_release_a_file(world, monkeypatch):
    applied, apply = [], world.catalog.apply
    monkeypatch.setattr(world.catalog, "apply", lambda report: apply(applied.append(1) or report))
    kept = await world.upload(world.a)
    world.report(world.a, kept)
    for _ in range(3):
        assert await world.swept() == {kept}
    assert len(applied) == 1
    await world.upload(world.a)
    assert await world.swept() == {kept}


async def test_w5_a_report_releases_nothing_above_its_floor_or_the_clusters(world):
    old, new = await world.upload(world.a), await world.upload(world.a, epoch=FUTURE)
    world.report(world.a, floor=OLD - 1)
    assert await world.swept() == {old, new}
    world.report(world.a, floor=FUTURE)
    assert await world.swept() == {new}
    assert await world.reasons() == {"grace_period"}


async def test_w5_a_deposed_leader_releases_nothing(world, cluster_stub):
    file = await world.upload(world.a)
    await register(cluster_stub, 1)
    current = (await partition_of(cluster_stub, "orders")).leader_epoch
    world.report(world.a, leader_epoch=current - 1)
    assert await world.swept() == {file}
    world.report(world.a, leader_epoch=current)
    assert await world.swept() == set()


def test_a_shortened_report_lowers_its_floor_below_every_omitted_file():
    files = frozenset(WalFileId(epoch, 1, 1, n) for epoch in (5, 6) for n in range(2))
    partition = TopicIdPartition(KafkaUuid.random(), "orders", 0)
    report = WalReport(topic_id_partition=partition, leader_epoch=0, floor=9, files=files)
    sent = report_from_pb(report_to_pb(report, max_files=3))
    assert (sent.floor, files - sent.files) == (5, {WalFileId(6, 1, 1, 1)})


async def test_a_scan_finds_unregistered_files_and_keeps_unreadable_ones(world, services):
    unreadable = await world.upload(world.a, registered=False)
    services.files("1-1-0")[0].write_bytes(b"not a WAL file")
    shared = await world.upload(world.a, world.b, registered=False)
    await world.manager.scan()
    world.report(world.a)
    assert await world.swept() == {unreadable, shared}
    world.report(world.b)
    assert await world.swept() == {unreadable}
    assert world.manager.unreadable_files == 1


async def test_a_file_that_lands_again_after_its_deletion_is_deleted_again(world):
    file = await world.upload(world.a)
    world.report(world.a)
    assert await world.swept() == set()
    await world.store.put(file, [WalSection(world.a, [b"batch"])])
    await world.manager.scan()
    assert await world.swept() == set()


async def test_an_undeletable_file_is_reported_and_keeps_no_other(
    world, services, tmp_path, monkeypatch
):
    locked, _ = await world.upload(world.a), await world.upload(world.a)
    world.report(world.a)

    def unlink(self, path, unlink=FilesystemObjectStore._unlink):
        if str(path).endswith(str(locked)):
            raise PermissionError("it is immutable")
        unlink(self, path)

    with monkeypatch.context() as patched:
        patched.setattr(FilesystemObjectStore, "_unlink", unlink)
        for _ in range(4):
            assert await world.swept() == {locked}
        async with with_manager(services, tmp_path, wal_interval_ms=50) as admin:

            async def reported():
                findings = (await admin.run("status", "--json")).document["findings"]
                return [each for each in findings if each["code"] == "wal_files_undeletable"]

            assert "immutable" in str(await eventually(reported))
    assert [each.id async for each in world.catalog.files()] == [locked]
    assert "immutable" in world.manager.deletions.findings()[0].cause
    assert await world.swept() == set()
    assert world.manager.deletions.findings() == []


async def test_an_unknown_topic_is_not_a_deleted_one(
    world, services, cluster_stub, metadata_database
):
    stranger = TopicIdPartition(KafkaUuid.random(), "orders", 0)
    deleted, unknown = await world.upload(world.a), await world.upload(world.a, stranger)
    release = SqlWalCatalog(metadata_database).release_deleted_topics
    await cluster_stub.DeleteTopics(pb.DeleteTopicsRequest(names=["orders"]))
    await release()
    assert await world.swept() == {deleted, unknown}
    assert await world.reasons() == {"topic_deleting", "unknown_topic"}
    await world.sql("UPDATE remote_log_partition SET delete_state = 1")
    await release()
    assert await world.swept() == {unknown}
    await services.admin.json("wal", f"--release={stranger.topic_id}", "--yes")
    assert await world.swept() == set()


async def test_w2_an_election_carries_the_floor_even_after_a_rollback(world, cluster_stub):
    before = await snapshot(cluster_stub)
    assert before.wal_floor == before.wal_epoch - 90_000 > OLD
    await world.sql(f"UPDATE cluster SET wal_floor = 0, wal_epoch = {FUTURE}")  # no tick is due
    await register(cluster_stub, 1)
    view, floors = ClusterView(), []
    view.on_change(lambda change: floors.extend(view.wal_floor for _ in change.topics))
    request = pb.WatchClusterMetadataRequest(from_version=before.version)
    async with aclosing(cluster_stub.WatchClusterMetadata(request)) as changes:
        view.apply(update_from_pb(await anext(changes)))
    assert floors[0] >= before.wal_floor
    before.wal_floor = 0
    view.apply(update_from_pb(before))
    assert view.wal_floor == floors[0]


def _ignore_leader_epoch(report, *, floor, **_):
    return min(floor, report.floor)


@pytest.mark.parametrize(
    ("test", "target", "mutant"),
    [
        (
            test_w2_an_election_carries_the_floor_even_after_a_rollback,
            "cluster.watch.replace",
            lambda update, **values: replace(update, **values) if update.is_snapshot else update,
        ),
        (
            test_w5_a_deposed_leader_releases_nothing,
            "wal.catalog.validated_floor",
            _ignore_leader_epoch,
        ),
        (
            lambda world, _: test_w5_a_report_releases_nothing_above_its_floor_or_the_clusters(
                world
            ),
            "wal.catalog.validated_floor",
            lambda _, floor, **__: floor,
        ),
    ],
    ids=["W2-watch", "W5-leader-epoch", "W5-floor"],
)
async def test_switching_a_rule_off_fails_its_test(
    world, cluster_stub, monkeypatch, *, test, target, mutant
):
    monkeypatch.setattr(f"aquifer_metadata.adapters.postgres.{target}", mutant)
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        await test(world, cluster_stub)


async def test_new_and_added_diskless_partitions_of_a_leader_share_followers(cluster_stub):
    """DL-7."""
    for broker_id, zone in enumerate("aabbcc"):
        await register(cluster_stub, broker_id, rack=zone)
    await create(cluster_stub, "orders", num_partitions=25, replication_factor=3, configs=DISKLESS)
    await cluster_stub.CreatePartitions(
        pb.CreatePartitionsRequest(topics=[{"name": "orders", "total_count": 60}])
    )
    (topic,) = (await snapshot(cluster_stub)).snapshot.topics
    assert len(topic.partitions) == 60
    assert len({(each.leader, frozenset(each.replicas)) for each in topic.partitions}) == 6


async def test_an_idle_cluster_raises_its_floor(world, metadata_database):
    await world.sql("UPDATE cluster SET wal_floor = -1, wal_epoch = 0")
    async with ChangeSignal(metadata_database) as signal:
        await epochs.tick(metadata_database, signal)
    assert (await world.catalog.summary()).floor > OLD


async def test_a_restore_fences_every_file_and_keeps_it_until_confirmed(world, metadata_database):
    file, before = await world.upload(world.a), await world.catalog.summary()
    await world.sql(
        "UPDATE broker SET alive = false; UPDATE cluster SET wal_floor = -1, wal_epoch = 0"
    )
    options = RestoreOptions(
        sequence=0, stored_sequence=0, brokers=[1], segment_brokers=[], dry_run=False
    )
    await metadata_database.write(lambda connection: restore(connection, None, options))
    after = await world.catalog.summary()
    assert after.suspended
    assert after.epoch > after.floor >= before.epoch
    await world.manager.scan()
    await world.sql("UPDATE cluster_recovery SET awaited_brokers = '{}'")
    world.report(world.a)
    await world.catalog.apply(world.reports[world.a])
    assert await world.swept() == {file}
    assert await world.reasons() == {"expiration_paused"}


async def test_the_command_shows_files_and_pins(world, services, cluster_stub):
    await services.admin.json("topics", "create", "created", "--kind=leader-based")
    topics = {each.name: each for each in (await snapshot(cluster_stub)).snapshot.topics}
    assert dict(topics["created"].configs) == DISKLESS | {"remote.storage.enable": "true"}
    file = await world.upload(world.a, world.b)
    world.report(world.a)
    await world.swept()
    shown = (await services.admin.run("wal")).out
    assert all(each in shown for each in (str(file), "orders-1", "to be tiered")), shown
    assert "orders-0" not in shown
    await world.upload(*(TopicIdPartition(world.a.topic_id, "orders", n) for n in range(30)))
    shown = (await services.admin.run("wal")).out
    assert all(each in shown for each in ("20 of 30", "orders-3 and 26 more")), shown
    assert len((await services.admin.json("wal"))["files"][1]["pinned_by"]) == 30
    refused = await services.admin.run("wal", f"--release={world.a.topic_id}", "--yes")
    assert (refused.code, "exists" in refused.err) == (1, True)


async def test_key_rotation_covers_wal_files(world, services, ring):
    file = await world.upload(world.a)
    ring.put("b")
    ring.activate("b")

    async def only_the_file_needs_the_key():
        usage = (await services.admin.run("keys", "usage", "a", "--json")).document
        return usage["active"] == ["b"] and usage["needed"] and usage["usage"][0]["kind"] == "wal"

    await eventually(only_the_file_needs_the_key)
    assert (await services.admin.json("keys", "rewrap", "a"))["wal_files_rewrapped"] == 1
    ring.remove("a", active="b")
    cluster_id = (await world.catalog.summary()).cluster_id
    async with (
        services.storage(encryption={"key_ring_file": ring.path}),
        connect(services.admin.storage) as channel,
    ):
        assert await GrpcWalStore(channel, cluster_id).read(file, 0, 5) == b"batch"


async def test_scrub_finds_missing_and_corrupt_files(world, services, tmp_path):
    missing, corrupt, _ = [await world.upload(world.a, world.b) for _ in range(3)]
    services.files("1-1-0")[0].unlink()
    (path,) = services.files("1-1-1")
    path.write_bytes(bytes(8) + path.read_bytes()[8:])
    async with with_manager(services, tmp_path) as admin:
        outcome = await admin.run("scrub", "orders", "--json")
    assert outcome.code == 1
    assert [tuple(each.values()) for each in outcome.document["wal_findings"]] == [
        (0, str(missing), "missing", None),
        (1, str(missing), "missing", None),
        (0, str(corrupt), "corrupt", None),
    ]
