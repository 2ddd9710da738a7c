"""A rehearsal of the recovery of coordinated topics, with real clients."""

from functools import partial

import builders
import pytest
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import consume, in_thread
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator
from fixtures.stored_journal import LostCluster, client_batch, marker, placed

APPLY = "aquifer metadata rebuild --apply"


class Cluster(ClusterWithCoordinator):
    async def records(self, count, **settings):
        address = ",".join(map(bootstrap, self.nodes.values()))
        found = await in_thread(partial(consume, address, "t", count, commit=False, **settings))
        return [(each.offset(), each.value()) for each in found]


@pytest.mark.wide
async def test_a_rehearsal_serves_the_records_around_gaps_and_none_that_may_be_aborted(
    tmp_path, metadata_dsn
):
    partition = builders.topic_id_partition("t")
    async with Cluster(tmp_path, metadata_dsn) as cluster, cluster.session() as session:
        storage = session.storage
        lost = LostCluster(cluster.store, storage.address, storage.channel)
        doubtful = client_batch(producer=7, transactional=True)
        stored = await lost.upload(partition, client_batch(), doubtful, client_batch())
        entries = [*map(placed, stored, (0, 1, 5), strict=True), marker(6, 7, commit=True)]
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
