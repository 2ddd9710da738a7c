"""A cluster of three shards with real clients, from its first topic to the loss of its database."""

import asyncio

import pytest
from aquifer_client.journal.mirror import GrpcJournalMirror
from aquifer_coordinator.domain.shard import Shard
from aquifer_core.config.topic import is_coordinated
from aquifer_core.errors import UnavailableError
from aquifer_core.journal.entries import Kind
from aquifer_core.journal.rounds import decode_rounds
from aquifer_metadata.domain.conversion import phases
from fixtures.broker.node import bootstrap
from fixtures.clients.wire_transactions import WireProducer, read_committed
from fixtures.coordinator.candidates import counted_coordinators
from fixtures.polling import eventually
from fixtures.stack.recoverable_cluster import ClusterWithCoordinator

pytestmark = pytest.mark.wide

COORDINATORS = ("coordinator", "second", "third")
TOPICS = "abc"
"""Each has one partition, in the shard of its place."""


async def test_shards_work_separately_and_are_rebuilt_together(tmp_path, metadata_dsn, monkeypatch):
    """DL-60, DL-66"""
    monkeypatch.setattr(phases, "limit_ms", lambda _: 600_000)
    async with ClusterWithCoordinator(
        tmp_path, metadata_dsn, undelete_grace_s=3600, durable=True
    ) as cluster:
        for name in COORDINATORS:
            await cluster.start_coordinator(name)
        await cluster.start(1)
        async with counted_coordinators(cluster.channel, metadata_dsn, len(COORDINATORS)):
            await _create_topics(cluster)

        producer = WireProducer(cluster.nodes[1].port("PLAINTEXT"), "id", 2)
        assert not await producer.init()
        for value, commit in ((b"aborted", False), (b"committed", True)):
            await asyncio.gather(*(producer.send(topic, value) for topic in TOPICS))
            assert not await producer.end(commit=commit)
            await producer.until_state("CompleteCommit" if commit else "CompleteAbort")
        await _write_beside_a_stalled_shard(cluster, monkeypatch)

        await cluster.json("aquifer topics delete b --yes")
        await cluster.json("aquifer trash restore b")
        status = await cluster.json("aquifer status")
        assert [(each["shard"], each["partitions"]) for each in status["shards"]] == [
            (shard, 1) for shard in range(3)
        ]
        await cluster.json("aquifer scrub b")

        await cluster.wait_for_manifest(lambda each: _shards_in(each) == (2, [0, 1, 2]))
        put = GrpcJournalMirror.put

        async def put_but_markers_of_last_shard(self, name, rounds):
            kinds = {entry[0] for each in decode_rounds(rounds) for _, entry in each.entries()}
            if name.shard == 2 and Kind.MARKER in kinds:
                raise UnavailableError("the store is unreachable")
            await put(self, name, rounds)

        await eventually(lambda: _is_mirrored(cluster), interval_s=0.2)
        with monkeypatch.context() as patch:
            patch.setattr(GrpcJournalMirror, "put", put_but_markers_of_last_shard)
            # Only their positions tell the transactions of this protocol version apart.
            producer = WireProducer(cluster.nodes[1].port("PLAINTEXT"), "other", 1)
            assert not await producer.init()
            await asyncio.gather(*(producer.send(topic, b"late") for topic in TOPICS))
            assert not await producer.end(commit=True)
            await producer.until_state("CompleteCommit")
            await asyncio.gather(*(cluster.produce(topic, [b"last"]) for topic in TOPICS))
            await cluster.stop(1, "manager", *COORDINATORS)
        cluster.lose_disks(1)
        await cluster.lose_database()

        await cluster.json("aquifer metadata rebuild --apply --broker 2")
        await cluster.start(2)
        found = await asyncio.gather(
            *(read_committed(bootstrap(cluster.nodes[2]), topic) for topic in TOPICS)
        )
        expected = [b"committed", b"beside", b"late", b"last"]
        assert found == [expected, expected, [b"classic", *expected]]
        assert await _shards_of(cluster) == [0, 1, 2]


async def _create_topics(cluster):
    """The last one is converted."""
    for topic in TOPICS[:2]:
        await cluster.json(f"aquifer topics create {topic} --diskless-mode coordinator")
    await cluster.json("aquifer topics create c")
    await cluster.produce("c", [b"classic"])
    await cluster.json(
        "aquifer topics alter c --set diskless.enable=true --set diskless.mode=coordinator"
    )
    await eventually(lambda: is_coordinated(cluster.nodes[1].view.topic("c").configs))
    assert await _shards_of(cluster) == [0, 1, 2]


async def _write_beside_a_stalled_shard(cluster, monkeypatch):
    commit, is_stalled, may_continue = Shard.commit, asyncio.Event(), asyncio.Event()

    async def stall(self, *arguments):
        if self.lease.shard == 1:
            is_stalled.set()
            await may_continue.wait()
        return await commit(self, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr(Shard, "commit", stall)
        held = asyncio.create_task(cluster.produce("b", [b"beside"]))
        await eventually(is_stalled.is_set)
        await asyncio.gather(*(cluster.produce(topic, [b"beside"]) for topic in "ac"))
        assert await read_committed(bootstrap(cluster.nodes[1]), "a") == [b"committed", b"beside"]
        assert not held.done()
        may_continue.set()
        await held


async def _is_mirrored(cluster):
    shards = (await cluster.json("aquifer status"))["shards"]
    return all(each["mirrored_sequence"] == each["head_sequence"] for each in shards)


async def _shards_of(cluster):
    topics = await cluster.topics()
    return [topics[name].partitions[0].shard for name in TOPICS]


def _shards_in(manifest):
    return manifest["format"], [
        each["partitions"][0].get("shard", 0) for each in manifest["topics"]
    ]
