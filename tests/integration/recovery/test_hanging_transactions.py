"""Transactions that are open when the database is restored."""

import pytest
from fixtures.broker.node import bootstrap
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.metadata.cluster_calls import create
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import RecoverableCluster
from kio.schema.errors import ErrorCode

pytestmark = pytest.mark.wide


@pytest.mark.parametrize("database", ["lost", "outdated"])
async def test_an_open_transaction_is_reported_until_it_is_aborted(
    tmp_path, metadata_dsn, database
):
    async with RecoverableCluster(tmp_path, metadata_dsn) as cluster:
        await cluster.start(1)
        await create(cluster.stub, "t")
        producer = WireProducer(cluster.nodes[1].port("PLAINTEXT"), "x")
        assert not await producer.init()
        await producer.send("t", b"committed")
        assert not await producer.end(commit=True)
        # Replaying this decision would commit the next transaction.
        backup = await cluster.back_up()
        await producer.send("t", b"open")
        await cluster.wait_for_manifest(lambda manifest: manifest["topics"])
        await cluster.stop()
        await (cluster.lose_database() if database == "lost" else cluster.restore_backup(backup))
        await eventually(lambda: cluster.json("aquifer metadata rebuild --apply"), interval_s=0.5)
        await cluster.start(1)
        node = cluster.nodes[1]
        producer.port = node.port("PLAINTEXT")
        assert await producer.end(commit=True) is ErrorCode.invalid_producer_id_mapping
        successor = WireProducer(producer.port, "x")
        assert not await successor.init()
        await successor.send("t", b"next")

        hanging = node.services.transactions.hanging
        await hanging.check()
        await hanging.check()
        assert [(each.producer_id, each.start_offset) for each in hanging.found] == [
            (producer.producer_id, 2)
        ]

        assert not await producer.write_marker("t", commit=False, coordinator_epoch=0)
        assert not await successor.end(commit=True)
        await successor.until_state("CompleteCommit")
        await hanging.check()
        assert not hanging.found
        assert await read_committed(bootstrap(node), "t") == [b"committed", b"next"]
