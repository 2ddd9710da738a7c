"""The topic-based manager on a real broker: the RemoteLogMetadataManager contract (SR-3), and its cache (SR-31)."""

import asyncio
import random
import shutil
import sqlite3
from contextlib import closing
from dataclasses import replace

import builders
import pytest
import pytest_asyncio
from aquifer.metadata.v1.metadata_topic_record_pb2 import COMMAND_KIND_RESTORE, MetadataCommand
from aquifer_client.topic_metadata.codec import decode
from aquifer_client.topic_metadata.command_log import CommandLog
from aquifer_client.topic_metadata.config import CACHE_FILE, TopicManagerConfig
from aquifer_core.cluster_metadata.metadata_topic import DEFAULT_NAME, TopicState, state_of
from aquifer_core.errors import AquiferError, ErrorReason, PreconditionError, StaleLeaderEpochError
from aquifer_core.fakes.remote_log_metadata import InMemoryRemoteLogMetadataManager
from aquifer_metadata.adapters.managers import SqlRemoteLogMetadataManager
from aquifer_rpc import convert
from contract.remote_log_metadata.steps import (
    DELETING,
    FINISHED,
    MARKED,
    brought_to,
    listed,
    move,
    move_deletion,
)
from contract.remote_log_metadata_manager import RemoteLogMetadataManagerContract
from fixtures.clients.kafka_traffic import consume
from fixtures.metadata.metadata_service import forget_remote_logs
from fixtures.metadata.metadata_topic import TopicCluster
from fixtures.metadata.postgres import new_database
from fixtures.polling import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest.fixture(scope="module")
def dsn(postgres_dsn, metadata_template):
    with new_database(postgres_dsn, metadata_template) as dsn:
        yield dsn


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(dsn, tmp_path_factory):
    async with TopicCluster(tmp_path_factory.mktemp("topic"), dsn) as cluster:
        await cluster.start_broker(1, {"remote.log.metadata.topic.num.partitions": "5"})
        # A client that helps to initialize the topic reads all of its partitions.
        await eventually(lambda: state_of(cluster.metadata_topic) is TopicState.ACTIVE)
        yield cluster


@pytest_asyncio.fixture(loop_scope="module")
async def rlmm(cluster, dsn):
    """Each test has partitions of its own, and continues on the cache of the test before."""
    forget_remote_logs(dsn)
    async with cluster.client(log_dir=cluster.root) as manager:
        yield manager


@pytest.mark.wide
class TestContract(RemoteLogMetadataManagerContract):
    pass


def segment(topic="a", partition=0):
    """`"a-0".hashCode()` is 94660, so partition N of "a" belongs in metadata partition N."""
    return builders.remote_segment(builders.topic_id_partition(topic, partition), 0, 9)


async def lookup(manager, expected):
    return await manager.remote_log_segment_metadata(expected.topic_id_partition, 0, 5)


@pytest.mark.parametrize("number", [1, 4])
async def test_records_are_in_kafkas_format_and_partitioned_by_hash_code(cluster, rlmm, number):
    """SR-30."""
    added = segment("a", number)
    await rlmm.put_remote_log_segment_data(added)
    end = cluster.nodes[1].services.logs.get(DEFAULT_NAME, number).log_end_offset
    (record,) = await asyncio.to_thread(
        consume, cluster.bootstrap, DEFAULT_NAME, end, partition=number, start=end - 1
    )
    assert decode(record.value) == convert.segment_metadata_to_pb(added)


async def test_other_processes_see_writes_and_fences_at_once(cluster, rlmm):
    async with cluster.client() as other:
        added = segment()
        assert await lookup(other, added) is None
        assert await brought_to(rlmm, added) == await lookup(other, added)
        await other.on_partition_leadership_changes({added.topic_id_partition: 2}, [])
        with pytest.raises(StaleLeaderEpochError):
            await rlmm.update_earliest_log_offset(added.topic_id_partition, 5, 1)
        assert await other.earliest_log_offset(added.topic_id_partition) is None


async def test_only_one_of_two_conflicting_writes_wins(cluster, rlmm):
    first = segment()
    second = replace(first, end_offset=20)
    async with cluster.client() as other:
        assert await other.is_ready(first.topic_id_partition)
        errors = await asyncio.gather(
            rlmm.add_remote_log_segment_metadata(first),
            other.add_remote_log_segment_metadata(second),
            return_exceptions=True,
        )
        assert sum(isinstance(each, AquiferError) for each in errors) == 1
        for manager in (rlmm, other):
            assert await listed(manager, first.topic_id_partition) == [
                (first, second)[errors.index(None)]
            ]


async def test_a_follower_consumes_only_its_assignments(cluster, rlmm):
    """SR-14, SR-21, SR-31."""
    kept, dropped = segment("a", 0), segment("a", 1)
    async with cluster.client() as follower:
        for each in (kept, dropped):
            assert await follower.is_ready(each.topic_id_partition)
        for each in (kept, dropped):
            await follower.register_partition(each.topic_id_partition)
        await follower.on_stop_partitions([dropped.topic_id_partition])
        before = follower.records_read
        await brought_to(rlmm, dropped, DELETING)
        await brought_to(rlmm, kept)
        await eventually(lambda: follower.records_read == before + 2)


@pytest.mark.parametrize("crash", [False, True])
async def test_a_restart_reads_only_new_records(cluster, rlmm, tmp_path, crash):
    (tmp_path / "a").mkdir()
    async with cluster.client(log_dir=tmp_path / "a") as first:
        old = await brought_to(first, segment())
        shutil.copytree(tmp_path / "a", tmp_path / "crashed")
    new = await brought_to(rlmm, segment())
    async with cluster.client(log_dir=tmp_path / ("crashed" if crash else "a")) as second:
        assert [await lookup(second, each) for each in (old, new)] == [old, new]
        assert second.records_read == 2


async def test_while_catching_up_it_is_not_ready_rather_than_empty(cluster):
    tip = builders.topic_id_partition("a", 3)
    segments = [builders.remote_segment(tip, each, each, state=FINISHED) for each in range(1500)]
    restore = MetadataCommand(kind=COMMAND_KIND_RESTORE)
    config = TopicManagerConfig.parse({"consume.wait.ms": "90000"})
    async with CommandLog(cluster.channel, config) as log:
        for part in (segments[:750], segments[750:]):
            await log.write(
                tip, *((restore, convert.segment_metadata_to_pb(each)) for each in part)
            )
        assert [each async for page in log.pages(tip) for each in page] == segments

    async with cluster.client(consume_wait_ms=10) as impatient:
        await impatient.register_partition(tip)
        results = []

        async def is_caught_up():
            try:
                results.append(await impatient.remote_log_segment_metadata(tip, 0, 1499))
            except AquiferError as error:
                results.append(error.reason)
            return impatient.records_read == log.records_read

        await eventually(is_caught_up, timeout_s=180)
    assert results[0] is ErrorReason.NOT_READY
    assert all(each in (ErrorReason.NOT_READY, segments[-1]) for each in results)


async def test_the_embedded_postgresql_manager_cannot_delete(cluster, dsn):
    ours = builders.remote_segment(await cluster.create_tiered("t"), 0, 9)
    sql = SqlRemoteLogMetadataManager()
    await sql.configure({"dsn": dsn, "auto.migrate": "false"})
    try:
        for call in (
            brought_to(sql, ours),
            move(sql, ours, DELETING),
            move_deletion(sql, ours.topic_id_partition, MARKED),
            sql.segment_history(ours.segment_id),
        ):
            with pytest.raises(PreconditionError, match="uses the metadata topic"):
                await call
    finally:
        await sql.close()


def execute(file, statement):
    with closing(sqlite3.connect(file)) as database:
        database.executescript(statement)


DAMAGE = {
    "deleted": lambda file: file.unlink(),
    "empty": lambda file: file.write_bytes(b""),
    "garbage": lambda file: file.write_bytes(b"garbage" * 1000),
    "truncated": lambda file: file.write_bytes(file.read_bytes()[:9000]),
    "zeroed": lambda file: file.write_bytes(
        file.read_bytes()[:8192].ljust(file.stat().st_size, b"\0")
    ),
    "changed value": lambda file: file.write_bytes(file.read_bytes().replace(b"canary", b"parrot")),
    "other format": lambda file: execute(file, "PRAGMA user_version = 99"),
    "other topic": lambda file: execute(
        file, "UPDATE position SET topic_id = '', next_offset = 1e9"
    ),
    "unusable": lambda file: (file.unlink(), file.mkdir()),
    "edited": lambda file: execute(file, "DELETE FROM span"),
}


@pytest.mark.parametrize("damage", DAMAGE)
async def test_a_damaged_cache_is_rebuilt(cluster, tmp_path, damage):
    async with cluster.client(log_dir=tmp_path) as first:
        stored = await brought_to(first, replace(segment(), custom_metadata=b"canary"))
    DAMAGE[damage](tmp_path / CACHE_FILE)
    if damage != "edited":  # the record of a clean shutdown would reveal any change
        (tmp_path / f"{CACHE_FILE}-clean").unlink()
    async with cluster.client(log_dir=tmp_path) as second:
        assert await lookup(second, stored) == stored
        assert second.records_read == first.records_read


async def test_records_of_other_producers_are_skipped(cluster, rlmm):
    await cluster.produce(DEFAULT_NAME, [b"junk", None])
    for header in (b"\xff", b"\x08\x02"):
        await cluster.produce(DEFAULT_NAME, [b"\x01\x00\x00junk"], headers={"aquifer": header})
    stored = await brought_to(rlmm, segment())
    assert await lookup(rlmm, stored) == stored


async def test_overlapping_copies_resolve_as_in_the_model(rlmm):
    model, source, live = InMemoryRemoteLogMetadataManager(), random.Random(1), []
    tip = builders.topic_id_partition()
    for step in range(36):
        if step % 3 == 2:
            victim = live.pop(source.randrange(len(live)))
            await asyncio.gather(*(move(each, victim, DELETING) for each in (rlmm, model)))
        else:
            start = source.randrange(20)
            live.append(
                builders.remote_segment(
                    tip, start, start + source.randrange(6), txn_index_empty=step % 4 > 0
                )
            )
            await asyncio.gather(*(brought_to(each, live[-1]) for each in (rlmm, model)))
        for offset in source.sample(range(26), 3):
            for query in ("remote_log_segment_metadata", "next_segment_with_txn_index"):
                assert await getattr(rlmm, query)(tip, 0, offset) == await getattr(model, query)(
                    tip, 0, offset
                )
            assert await rlmm.segment_run(tip, 0, offset, 4000) == await model.segment_run(
                tip, 0, offset, 4000
            )
