"""`aquifer link verify`, and a link's reader, on two brokers in this process."""

from contextlib import AsyncExitStack

import pytest
from aquifer_admin.kafka.cluster import KafkaCluster
from aquifer_admin.kafka.settings import Security
from aquifer_admin.links.companions import GroupComparison, compare_configs
from aquifer_admin.links.verification import compare_topics
from aquifer_broker.app import BrokerNode
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_client.kafka.wire import Connections
from aquifer_core.errors import PreconditionError
from aquifer_core.formats.batches.record_batch import iter_batches
from aquifer_core.formats.batches.records import Record, encode_batch
from aquifer_manager.adapters.links.source import Login, Source
from fixtures.broker.node import broker_properties
from fixtures.clients.wire_topic import WireTopic
from fixtures.kafka_wire import KafkaWire
from fixtures.metadata.cluster_port import running_cluster_port
from fixtures.metadata.postgres import new_database
from fixtures.polling import eventually
from fixtures.stack.read_replica import Served


class Side:
    async def start(self, running, folder, dsn):
        metadata = await running.enter_async_context(running_cluster_port(dsn))
        config = BrokerConfig.parse(broker_properties(folder))
        node = await running.enter_async_context(BrokerNode(config, metadata=metadata))
        self.address = ("127.0.0.1", node.port("PLAINTEXT"))
        self.wire = await running.enter_async_context(KafkaWire(self.address[1]))
        connections = Connections(Security({}, None), 60)
        running.push_async_callback(connections.close)
        self.cluster = KafkaCluster(connections, [self.address], 60, "")
        return self

    async def write(self, name, text, **configs):
        """Each word of the text is a batch. `a=1` is a record, and `a=` a tombstone."""
        topic = await WireTopic.create(self.wire, name, **configs)

        async def send(word):
            key, value = word.encode().split(b"=")
            record = Record(offset=0, timestamp_ms=1, key=key, value=value or None)
            return not (await topic.produce(encode_batch([record]))).error_code

        for word in text.split():
            await eventually(lambda word=word: send(word))
        return topic


@pytest.fixture(scope="module")
def source_dsn(postgres_dsn, metadata_template):
    with new_database(postgres_dsn, metadata_template) as dsn:
        yield dsn


@pytest.fixture
async def sides(tmp_path, source_dsn, shared_dsn):
    dsns = {"source": source_dsn, "copy": shared_dsn}
    async with AsyncExitStack() as running:
        yield [await Side().start(running, tmp_path / name, dsn) for name, dsn in dsns.items()]


async def test_differences_and_lag_are_told_apart(sides):
    source, copy = sides
    cases = {"same": "a=1 b=2 c=3", "behind": "a=1", "changed": "a=1 b=9 c=3"}
    for name, text in cases.items():
        await source.write(name, cases["same"], retention_ms="-1")
        await copy.write(name, text, retention_ms="-1")

    async def compared(**options):
        names = list(cases)
        results = await compare_topics(
            source.cluster, copy.cluster, names, copying=names, **options
        )
        return [(row.start_offset, row.end_offset, row.lag, row.difference) for row in results]

    assert await compared() == [
        (0, 3, 0, None),
        (0, 1, 2, None),
        (0, 3, 0, "the records at offset 1 differ"),
    ]
    assert (await compared(due={("behind", 0): 3}))[1][3] == "offsets 1-2 have not arrived"
    assert (await compared(last=1))[2] == (2, 3, 0, None)


async def test_a_copy_may_end_later_once_it_is_promoted_but_never_start_later(sides):
    source, copy = sides
    await source.write("longer", "a=1", retention_ms="-1")
    await copy.write("longer", "a=1 b=2", retention_ms="-1")
    await source.write("cut", "a=1 b=2", retention_ms="-1")
    await (await copy.write("cut", "a=1 b=2", retention_ms="-1")).delete_records(1)
    names = ["longer", "cut"]

    async def differences(copying):
        results = await compare_topics(source.cluster, copy.cluster, names, copying=copying)
        return [row.difference for row in results]

    assert await differences(()) == [
        None,
        "offsets 0-0 are deleted here; if that is not wanted, see `aquifer trash list`",
    ]
    assert await differences(names) == [
        "the copy ends at offset 2, and the source already at 1",
        "the copy starts at offset 1, and the source already at 0",
    ]


async def test_configs_and_group_offsets_are_compared(sides):
    source, copy = sides
    await source.write("t", "a=1 b=2 c=3", retention_ms="-1", unclean_leader_election_enable="true")
    await copy.write("t", "a=1 b=2 c=3", retention_ms="-1", max_message_bytes="5000")
    for side, offsets in (
        (source, {"same": 2, "behind": 2, "further": 2, "missing": 2, "other": 2}),
        (copy, {"same": 2, "behind": 1, "further": 3}),
    ):
        for group, offset in offsets.items():
            await Served(f"127.0.0.1:{side.address[1]}", "t", 0).commit(group, offset)
    groups = GroupComparison(["t"], lambda group: group != "other")
    await groups.read_source(source.cluster)
    copy.cluster.timeout_s = 0

    [config] = await compare_configs(source.cluster, copy.cluster, ["t"])
    assert config.difference == "max.message.bytes is 5000 here, and 1048588 at the source"
    found = await groups.compare(source.cluster, copy.cluster)
    assert {row.subject: (row.difference, row.is_expected) for row in found} == {
        "behind": ("t-0 has offset 1 here, and 2 at the source", False),
        "further": ("t-0 has offset 3 here, and 2 at the source", True),
        "other": ("it has offsets at the source, and --groups leaves it out", True),
        "missing": ("t-0 has no offset here, and 2 at the source", False),
    }


async def test_a_link_reads_offsets_epochs_configs_and_batches(sides):
    side, other = sides
    topic = await side.write("t", "a=1 b=2 c=3", retention_ms="-1")
    await topic.delete_records(1)
    await side.cluster.describe(())
    login = Login({"security.protocol": "PLAINTEXT"})
    source = Source(login, [side.address], side.cluster.cluster_id, 60)
    stranger = Source(login, [other.address], "another", 60)
    try:
        [partition] = (await source.topics(None))["t"].partitions
        assert (await source.logs([partition]))[partition][1:] == (1, 3, 3)
        assert await source.epoch_end(partition, partition.leader_epoch) == (
            partition.leader_epoch,
            3,
        )
        assert await source.producers([partition]) == {partition: {}}
        assert await source.written_ends([partition]) == {partition: 3}
        assert not await source.may_have_transaction()
        assert (await source.configs(["t"]))["t"].copied["retention.ms"] == "-1"
        assert [batch.base_offset for batch in iter_batches(await source.fetch(partition, 1))] == [
            1,
            2,
        ]
        with pytest.raises(PreconditionError, match="not of another"):
            await stranger.topics(None)
        with pytest.raises(AssertionError):
            await source.ask(None, "create_acls", creations=[])
    finally:
        await source.close()
        await stranger.close()
