"""A log that has lost a transaction's marker: no later transaction decides that one."""

import shutil
from dataclasses import replace

import pytest
from aquifer_broker.app import BrokerNode
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.transactions.markers import MarkerWriter
from aquifer_core.cluster_metadata.topology import NewTopic
from fixtures.broker.diskless_brokers import DisklessBrokers
from fixtures.broker.node import bootstrap
from fixtures.broker.node_cluster import NodeCluster
from fixtures.clients.wire_transactions import WireProducer, id_coordinated_by, read_committed
from fixtures.metadata.cluster_calls import create
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import RecoverableCluster
from kio.schema.errors import ErrorCode

both_protocols = pytest.mark.parametrize("protocol", [1, 2])


async def finish(producer, *, commit):
    assert not await producer.end(commit=commit)
    await producer.until_state("CompleteCommit" if commit else "CompleteAbort")


async def hanging(node):
    check = node.services.transactions.hanging
    await check.check()
    return [each.start_offset for each in check.found]


class OlderDisk:
    """One broker with the topics `t` and `u`, and a producer whose transaction has the record `first` in `t`."""

    def __init__(self, cluster):
        self.cluster, self.producer = cluster, None
        self._disk, self._backup = cluster.root / "broker-1", cluster.root / "backup"

    @property
    def node(self):
        return self.cluster.any

    async def begin(self, protocol):
        topics = [NewTopic(name=name, assignments={0: (1,)}) for name in "tu"]
        await self.node.services.metadata.create_topics(topics)
        self.producer = WireProducer(self.node.port("PLAINTEXT"), "x", protocol)
        assert not await self.producer.init()
        await self.producer.send("t", b"first")
        await self.cluster.stop(1)
        shutil.copytree(self._disk, self._backup)
        await self.start()
        return self.producer

    async def go_back(self):
        await self.node.services.transactions.coordinator.sweep()
        await self.cluster.stop(1)
        shutil.rmtree(self._disk)
        self._backup.rename(self._disk)
        await self.start()

    async def read(self):
        return await read_committed(self.cluster.bootstrap, "t")

    async def start(self):
        await self.cluster.start(1)
        self.producer.port = self.node.port("PLAINTEXT")
        await eventually(lambda: self.node.services.partitions.get("t", 0).is_leader)


@pytest.fixture
async def disk(tmp_path, metadata_server):
    cluster = NodeCluster(tmp_path, metadata_server.port)
    await cluster.start(1)
    yield OlderDisk(cluster)
    await cluster.stop(*cluster.nodes)


@pytest.fixture
def no_background_check(monkeypatch):
    """Leaves it to the next batch or marker to notice the loss."""
    monkeypatch.setattr("aquifer_broker.transactions.components.is_held_back", lambda _: False)


@pytest.mark.parametrize("commit", [pytest.param(True, marks=pytest.mark.wide), False])
async def test_a_new_leader_restores_the_outcome_that_the_coordinator_recorded(disk, commit):
    producer = await disk.begin(1)
    await finish(producer, commit=commit)
    await producer.send("u", b"elsewhere")
    await finish(producer, commit=not commit)
    await disk.go_back()

    await eventually(lambda: disk.cluster.log(1).last_stable_offset >= 2)
    assert await disk.read() == [b"first"] * commit
    assert not await hanging(disk.node)


@pytest.mark.wide
@pytest.mark.usefixtures("no_background_check")
@pytest.mark.parametrize(
    ("protocol", "restarts", "commit"), [(1, False, False), (1, True, True), (2, False, True)]
)
async def test_the_next_batch_follows_the_restored_marker(disk, protocol, restarts, commit):
    producer = await disk.begin(protocol)
    await finish(producer, commit=commit)
    await disk.go_back()
    if restarts:
        assert not await producer.init()

    await producer.send("t", b"second")
    await finish(producer, commit=not commit)
    assert await disk.read() == [b"first" if commit else b"second"]


@pytest.mark.usefixtures("no_background_check")
async def test_the_next_marker_follows_the_restored_marker(disk):
    producer = await disk.begin(1)
    await finish(producer, commit=False)
    await producer.send("t", b"lost")
    await disk.go_back()

    await finish(producer, commit=True)
    assert disk.cluster.log(1).last_stable_offset >= 3
    assert await disk.read() == []


@pytest.mark.wide
@both_protocols
async def test_an_unknown_outcome_hangs_until_an_operator_aborts(disk, protocol):
    producer = await disk.begin(protocol)
    first_epoch = producer.epoch
    await finish(producer, commit=False)
    for _ in range(2):
        await producer.send("t", b"lost")
        await finish(producer, commit=True)
    await producer.send("t", b"lost")
    await disk.go_back()

    assert await producer.produce("t", b"refused") is ErrorCode.invalid_txn_state
    assert await hanging(disk.node) == [0]
    await finish(producer, commit=True)
    log = disk.cluster.log(1)
    assert (log.last_stable_offset, log.log_end_offset) == (0, 1)
    assert await hanging(disk.node) == [0]

    operator = WireProducer(producer.port, "x")
    operator.producer_id, operator.epoch = producer.producer_id, first_epoch
    assert not await operator.write_marker("t", commit=False, coordinator_epoch=0)
    assert not await hanging(disk.node)
    assert not await producer.init()
    await producer.send("t", b"next")
    await finish(producer, commit=True)
    assert await disk.read() == [b"next"]


@pytest.mark.wide
async def test_producer_epochs_protect_a_transaction_that_no_coordinator_recorded(disk):
    """As after an upgrade. The abort's epoch is the one that would fence the first transaction."""
    producer = await disk.begin(1)
    await finish(producer, commit=True)
    await disk.node.services.transactions.coordinator.sweep()
    states = disk.node.services.metadata.transactions
    await states.put(replace(await states.get("x"), last_ended=b""))
    await disk.go_back()

    assert not await producer.init()
    assert not await producer.add("t")
    assert await producer.produce("t", b"refused") is ErrorCode.invalid_txn_state
    await finish(producer, commit=False)
    assert await hanging(disk.node) == [0]


@pytest.mark.wide
@pytest.mark.usefixtures("no_background_check")
async def test_an_unclean_leader_gets_the_outcome_from_another_brokers_coordinator(node_cluster):
    cluster = node_cluster
    await cluster.create(1, 2)
    producer = WireProducer(cluster.nodes[3].port("PLAINTEXT"), id_coordinated_by(3))
    assert not await producer.init()
    await producer.send("t", b"aborted")
    await cluster.stop(2)
    await cluster.until(isr=(1,))
    await finish(producer, commit=False)
    await producer.send("t", b"lost")
    await cluster.stop(1)
    await cluster.start(2)
    election = {"election_type": 1, "topic_partitions": [{"topic": "t", "partitions": [0]}]}
    await cluster.request(ApiKey.ELECT_LEADERS, 2, **election)
    await cluster.until(leader=2)

    await finish(producer, commit=True)
    assert cluster.log(2).last_stable_offset >= 3
    assert await read_committed(cluster.bootstrap, "t") == []


async def test_a_diskless_batch_follows_the_restored_marker(
    tmp_path, cluster_metadata, no_background_check
):
    async with DisklessBrokers(tmp_path, cluster_metadata) as cluster:
        await cluster.open(2)
        await cluster.create(1, diskless_enable="true", diskless_mode="leader")
        producer = WireProducer(cluster.nodes[2].port("PLAINTEXT"), id_coordinated_by(2, (1, 2)))
        assert not await producer.init()
        await producer.send("t", b"aborted")
        (segment,) = cluster.log(1).directory.glob("*.log")
        without_marker = segment.read_bytes()
        await finish(producer, commit=False)
        config = cluster.nodes[1].services.config
        await cluster.stop(1)
        segment.write_bytes(without_marker)
        for derived in (*segment.parent.glob("*.snapshot"), *segment.parent.glob("*.txnindex")):
            derived.unlink()
        restarted = BrokerNode(config, metadata=cluster.metadata)
        cluster.nodes[1] = await cluster.enter_async_context(restarted)
        await cluster.leader(1)
        assert cluster.log(1).last_stable_offset == 0

        await producer.send("t", b"committed", via=producer.port)
        await finish(producer, commit=True)
        assert await read_committed(bootstrap(restarted), "t") == [b"committed"]


@pytest.mark.wide
async def test_tiered_records_keep_their_outcome_when_the_disk_is_lost(tmp_path, metadata_dsn):
    """The coordinator has moved on to later transactions, so only the segment knows."""
    async with RecoverableCluster(tmp_path, metadata_dsn) as cluster:
        await cluster.start(1)
        await create(cluster.stub, "t", configs={"remote.storage.enable": "true"})
        port = cluster.nodes[1].port("PLAINTEXT")
        producers = {True: WireProducer(port, "commits", 2), False: WireProducer(port, "aborts")}
        for producer in producers.values():
            assert not await producer.init()
            await producer.send("t", producer.transactional_id.encode())
        log = cluster.nodes[1].services.logs.get("t", 0)
        await log.roll_active()
        for commit, producer in producers.items():
            await finish(producer, commit=commit)
            await producer.send("t", b"lost")
            await finish(producer, commit=not commit)
        await eventually(lambda: log.highest_offset_in_remote_storage == 1)
        resumed = log.high_watermark
        await cluster.stop(1)
        cluster.lose_disks(1)
        await cluster.start(1)
        await cluster.accept_lost_disks(1)

        node = cluster.nodes[1]
        # The restarted coordinator may repeat its last markers.
        await eventually(lambda: node.services.logs.get("t", 0).last_stable_offset >= resumed + 2)
        assert await read_committed(bootstrap(node), "t") == [b"commits"]


@pytest.mark.wide
async def test_a_cold_read_stops_at_a_transaction_whose_marker_is_not_restored_yet(
    tmp_path, metadata_dsn, monkeypatch
):
    async with RecoverableCluster(tmp_path, metadata_dsn) as cluster:
        await cluster.start(1)
        await create(cluster.stub, "t", configs={"remote.storage.enable": "true"})
        await cluster.produce("t", [b"before"])
        producer = WireProducer(cluster.nodes[1].port("PLAINTEXT"), "x", 2)
        assert not await producer.init()
        await producer.send("t", b"aborted")
        await cluster.produce("t", [b"after"])
        log = cluster.nodes[1].services.logs.get("t", 0)
        await log.roll_active()
        await finish(producer, commit=False)
        await create(cluster.stub, "u")
        await eventually(lambda: cluster.nodes[1].view.topic("u"))
        await producer.send("u", b"so that the coordinator repeats no marker in t")
        await eventually(lambda: log.highest_offset_in_remote_storage == 2)
        await cluster.stop(1)
        cluster.lose_disks(1)

        async def not_yet(*_):
            return False

        with monkeypatch.context() as delayed:
            delayed.setattr(MarkerWriter, "restore", not_yet)
            await cluster.start(1)
            await cluster.accept_lost_disks(1)
            assert await read_committed(bootstrap(cluster.nodes[1]), "t") == [b"before"]
        await hanging(cluster.nodes[1])
        await eventually(lambda: cluster.nodes[1].services.logs.get("t", 0).last_stable_offset > 2)
        assert await read_committed(bootstrap(cluster.nodes[1]), "t") == [b"before", b"after"]
