"""Coordinated topics after the loss of the database, the coordinator and the brokers, with real clients."""

from functools import partial

import builders
import pytest
from aquifer_client.journal.mirror import GrpcJournalMirror
from aquifer_core.errors import UnavailableError
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import consume, in_thread
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator
from fixtures.stored_journal import LostCluster, client_batch, marker, placed

CREATE = "aquifer topics create t --config diskless.enable=true --config diskless.mode=coordinator"
APPLY = "aquifer metadata rebuild --apply"
VALUES = [b"%d" % each for each in range(40)]


class Cluster(ClusterWithCoordinator):
    async def records(self, count, **settings):
        address = ",".join(map(bootstrap, self.nodes.values()))
        found = await in_thread(partial(consume, address, "t", count, commit=False, **settings))
        return [(each.offset(), each.value()) for each in found]

    async def store_uncommitted_batch(self):
        [node] = self.nodes.values()
        async with self.session() as session:
            storage = session.storage
            bucket = LostCluster(
                self.store, storage.address, storage.connection, node.view.cluster_id
            )
            bucket.wal_epoch = node.view.wal_epoch
            await bucket.upload(node.view.topic("t").id_of(0), client_batch())

    def mirror_objects(self):
        return {each for each in self.store.glob("_aquifer/journal/*/*/*") if each.is_file()}


async def test_acknowledged_records_outlive_the_database_the_coordinator_and_every_broker(
    tmp_path, metadata_dsn
):
    """DL-66: tiered, mirrored and unmirrored records, through a lost and then a restored database."""
    async with Cluster(tmp_path, metadata_dsn) as cluster:
        await cluster.start(1)
        await cluster.json(f"{CREATE} --config segment.ms=200 --replication-factor 3")
        await cluster.produce("t", VALUES[:10])
        await eventually(lambda: any(cluster.store.glob("t-*/0/*.manifest")))
        await cluster.json("aquifer topics alter t --set segment.ms=600000")
        await cluster.wait_for_manifest(
            lambda each: "600000" in each["topics"][0]["configs"].values()
        )
        backup = await cluster.back_up()
        before = cluster.mirror_objects()
        await cluster.produce("t", VALUES[10:20])
        await eventually(lambda: cluster.mirror_objects() - before)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(GrpcJournalMirror, "put", _unavailable)
            assert await cluster.produce("t", VALUES[20:30]) == list(range(20, 30))
            await cluster.stop_all()
        cluster.lose_disks(1)
        await cluster.lose_database()

        [row] = (await cluster.json(f"{APPLY} --broker 2"))["journal"]["partitions"]
        assert 0 < row["untiered_from"] <= row["reordered_from"] < row["next_offset"] == 30
        await cluster.start(2)
        assert await cluster.records(30) == list(enumerate(VALUES[:30]))
        [listed] = (await cluster.json("aquifer topics list"))["topics"]
        assert listed["replication_factor"] == 3

        # The backup is of the generation before. The broker keeps a copy whose offsets then change.
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(GrpcJournalMirror, "put", _unavailable)
            await cluster.store_uncommitted_batch()
            assert await cluster.produce("t", VALUES[30:35]) == list(range(30, 35))
            await eventually(
                lambda: cluster.nodes[2].services.logs.find("t", 0).log_end_offset == 35
            )
            await cluster.stop_all()
        await cluster.restore_backup(backup)
        await cluster.json(f"{APPLY} --broker 2")
        await cluster.start(2)
        assert await cluster.produce("t", VALUES[35:]) == list(range(36, 41))
        assert await cluster.records(41) == list(enumerate([*VALUES[:30], b"v", *VALUES[30:]]))


@pytest.mark.wide
async def test_stateless_brokers_are_not_awaited_and_the_coordinator_need_not_stop(
    tmp_path, metadata_dsn
):
    """DL-66."""
    async with Cluster(tmp_path, metadata_dsn) as cluster:
        await cluster.start_coordinator()
        await cluster.start_stateless()
        await cluster.json(CREATE)
        await cluster.wait_for_manifest(lambda each: each["topics"])
        await cluster.produce("t", VALUES[:10])
        await cluster.stop()
        await cluster.lose_database()

        assert (await cluster.json(APPLY))["cluster"]["brokers"] == []
        await cluster.start_stateless()

        assert await cluster.produce("t", VALUES[10:20]) == list(range(10, 20))
        assert await cluster.records(20) == list(enumerate(VALUES[:20]))


@pytest.mark.wide
async def test_a_rehearsal_serves_the_records_around_gaps_and_none_that_may_be_aborted(
    tmp_path, metadata_dsn
):
    partition = builders.topic_id_partition("t")
    async with Cluster(tmp_path, metadata_dsn) as cluster, cluster.session() as session:
        storage = session.storage
        lost = LostCluster(cluster.store, storage.address, storage.connection)
        doubtful = client_batch(producer=7, transactional=True)
        stored = await lost.upload(partition, client_batch(), doubtful, client_batch())
        entries = [*map(placed, stored, (0, 1, 5)), marker(6, 7, commit=True)]
        await lost.mirrored(partition, *entries)
        lost.write_manifest(partition, offsets={"t": (0, 10)})

    async with Cluster(tmp_path, metadata_dsn, read_only=True) as rehearsal:
        await rehearsal.lose_database()
        [row] = (await rehearsal.json(APPLY, exit_code=1))["journal"]["partitions"]
        assert row["gaps"] == ["2-4", "7-9"]
        await rehearsal.start(1)
        assert await rehearsal.records(2, isolation_level="read_committed") == [
            (0, b"v"),
            (5, b"v"),
        ]
        assert rehearsal.nodes[1].services.logs.find("t", 0).log_end_offset == 10


async def _unavailable(*_):
    raise UnavailableError("the store is unreachable")
