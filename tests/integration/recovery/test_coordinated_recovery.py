"""Coordinated topics after the loss of the database, the coordinator and the brokers, with real clients."""

from functools import partial

import pytest
from aquifer_client.journal.mirror import GrpcJournalMirror
from aquifer_coordinator import app as coordinator
from aquifer_coordinator.settings import CoordinatorSettings
from aquifer_core.errors import UnavailableError
from aquifer_rpc.settings import GrpcServerSettings
from fixtures.broker.node import bootstrap
from fixtures.clients.kafka_clients import consume, in_thread
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import RecoverableCluster

CREATE = "aquifer topics create t --config diskless.enable=true --config diskless.mode=coordinator"
APPLY = "aquifer metadata rebuild --apply"
VALUES = [b"%d" % each for each in range(40)]


class Cluster(RecoverableCluster):
    async def start(self, *broker_ids):
        settings = CoordinatorSettings(
            grpc=GrpcServerSettings(drain_grace_s=0),
            **{name: {"endpoints": self._addresses[name]} for name in ("metadata", "storage")},
        )
        await self._enter("coordinator", coordinator.running_server(settings))
        await super().start(*broker_ids)

    async def stop_all(self):
        await self.stop()
        await self.stop("coordinator")

    async def records(self, count):
        address = ",".join(map(bootstrap, self.nodes.values()))
        found = await in_thread(partial(consume, address, "t", count, commit=False))
        return [(each.offset(), each.value()) for each in found]

    def mirror_objects(self):
        return {each for each in self.store.glob("_aquifer/journal/*/*/*") if each.is_file()}


async def test_acknowledged_records_outlive_the_database_the_coordinator_and_every_broker(
    tmp_path, metadata_dsn
):
    """DL-66: tiered, mirrored and unmirrored records, through a lost and then a restored database."""
    async with Cluster(tmp_path, metadata_dsn) as cluster:
        await cluster.start(1)
        await cluster.json(f"{CREATE} --config segment.ms=200")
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
        assert await cluster.produce("t", VALUES[30:35]) == list(range(30, 35))
        assert await cluster.records(35) == list(enumerate(VALUES[:35]))

        # The backup is of the generation before. This time the broker keeps its copy.
        await cluster.stop_all()
        await cluster.restore_backup(backup)
        await cluster.json(f"{APPLY} --broker 2")
        await cluster.start(2)
        assert await cluster.produce("t", VALUES[35:]) == list(range(35, 40))
        assert await cluster.records(40) == list(enumerate(VALUES))


async def _unavailable(*_):
    raise UnavailableError("the store is unreachable")
