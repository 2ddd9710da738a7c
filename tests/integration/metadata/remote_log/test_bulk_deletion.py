"""Deletions that are recorded in bulk."""

import asyncio
import random
from collections import Counter
from dataclasses import replace

import builders
import pytest
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.errors import InvalidRequestError, StaleLeaderEpochError
from aquifer_core.ids import KafkaUuid
from aquifer_core.remote_log.segment_lifecycle import COPY_FAILED
from aquifer_core.state import RemotePartitionDeleteState
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.driver_statement import DriverStatement
from aquifer_metadata.adapters.postgres.remote_log import write_statements
from aquifer_metadata.adapters.postgres.remote_log.kafka_clusters import SqlKafkaClusters
from aquifer_metadata.adapters.postgres.remote_log.manager import PostgresRemoteLogMetadataManager
from aquifer_metadata.adapters.postgres.remote_log.remote_store import _STALLED
from aquifer_metadata.domain.kafka_clusters import LedPartition
from aquifer_rpc.client.calls import Method
from contract.remote_log_metadata.steps import (
    DELETED,
    DELETING,
    FINISHED,
    MARKED,
    STARTED,
    brought_to,
    changes,
    found,
    listed,
    move,
    move_deletion,
    tip,
)
from fixtures.faults.wrong_clocks import ShiftedClock
from sqlalchemy.ext.asyncio import AsyncConnection


@pytest.fixture
def clock():
    return ShiftedClock()


@pytest.fixture
async def sql(metadata_database, clock):
    async with ChangeSignal(metadata_database) as signal:
        yield PostgresRemoteLogMetadataManager(
            metadata_database, signal, clock=clock, trace_id=lambda: ""
        )


def step(state=DELETING, reason="TOPIC_DELETED", **fields):
    return DeletionStep(state=state, reason=reason, event_timestamp_ms=5, **fields)


async def record(manager, segments, taken):
    ids = [segment.segment_id.id for segment in segments]
    return await manager.record_deletions(segments[0].topic_id_partition, ids, taken)


async def filled(manager, partition, count, state=FINISHED):
    return [
        await brought_to(manager, builders.remote_segment(partition, offset, offset), state)
        for offset in range(count)
    ]


async def states(manager, partition):
    return {segment.state for segment in await listed(manager, partition)}


@pytest.fixture
def statements(monkeypatch):
    """The statements that are run, through SQLAlchemy or on the driver."""
    seen, execute, rows = [], AsyncConnection.execute, DriverStatement.execute

    def counted(connection, statement, *arguments, **options):
        seen.append(statement)
        return execute(connection, statement, *arguments, **options)

    def counted_rows(statement, *arguments):
        if "pg_notify" not in statement.text:  # sent in the background, also for earlier writes
            seen.append(statement)
        return rows(statement, *arguments)

    monkeypatch.setattr(AsyncConnection, "execute", counted)
    monkeypatch.setattr(DriverStatement, "execute", counted_rows)
    return seen


@pytest.fixture
async def client(metadata_server):
    made = GrpcRemoteLogMetadataManager()
    await made.configure({"endpoints": f"127.0.0.1:{metadata_server.port}"})
    yield made
    await made.close()


@pytest.fixture
def calls(monkeypatch):
    """The number of unary calls that clients make, by method."""
    counts, unary = Counter(), Method.unary

    def counted(method, *arguments):
        counts[method.name.rpartition("/")[2]] += 1
        return unary(method, *arguments)

    monkeypatch.setattr(Method, "unary", counted)
    return counts


@pytest.mark.parametrize("leader_epoch", [None, 7])
@pytest.mark.parametrize("seed", range(4))
async def test_it_leaves_what_single_updates_leave(sql, seed, leader_epoch):
    """The segments overlap, so that deleting some uncovers others. With seed 0 they adjoin, and take the fast path."""

    async def observed(is_bulk):
        rng, partition, segments, seen = random.Random(seed), tip(), [], []
        for number in range(10):
            start = rng.randrange(12)
            start, end = (start, start + rng.randrange(6)) if seed else (3 * number, 3 * number + 2)
            epochs = {0: start, 1: 8} if start < 8 <= end else {int(start >= 8): start}
            made = builders.remote_segment(partition, start, end, epochs, custom_metadata=b"c")
            segments.append(
                await brought_to(sql, made, FINISHED if number or not seed else STARTED)
            )
        numbers = {segment.segment_id: number for number, segment in enumerate(segments)}
        chosen = rng.sample(segments, 5)
        before = (await changes(sql, partition, 0, 10))[-1].version
        first = step(broker_id=9, leader_epoch=leader_epoch)
        again = [replace(first, event_timestamp_ms=6)] if leader_epoch else []
        for taken in (first, first, *again, replace(first, state=DELETED)):
            if is_bulk:
                assert await record(sql, chosen, taken)
            else:
                for segment in chosen:
                    await sql.update_remote_log_segment_metadata(
                        taken.update_of(segment), leader_epoch=leader_epoch
                    )
            seen += [
                numbers.get(await found(sql, partition, int(offset >= 8), offset))
                for offset in range(18)
            ]
            seen += [await sql.remote_log_size(partition, epoch) for epoch in (0, 1)]
        await sql.update_earliest_log_offset(partition, 1, 7)
        *steps, _ = await changes(sql, partition, before, 11 + 5 * len(again))
        assert sorted({change.version for change in steps}) == [change.version for change in steps]
        for change in steps:
            segment = change.segment
            seen.append((numbers[segment.segment_id], segment.state))
            seen.append((segment.broker_id, segment.custom_metadata, segment.event_timestamp_ms))
        history = await sql.segment_history(chosen[0].segment_id)
        return seen, [(e.from_state, e.to_state, e.reason, e.leader_epoch) for e in history]

    assert await observed(True) == await observed(False)


async def test_the_statements_do_not_grow_with_the_segments(sql, statements):
    segments = await filled(sql, tip(), 30)
    statements.clear()
    assert await record(sql, segments, step())
    assert await record(sql, segments, step(DELETED))
    assert len(statements) == 2


async def test_a_later_leader_fences_a_leaders_step(sql):
    segments = await filled(sql, tip(), 2)
    assert await record(sql, segments[:1], step(leader_epoch=5))
    for taken, chosen in ((DELETING, segments[1:]), (DELETED, segments[:1])):
        with pytest.raises(StaleLeaderEpochError):
            await record(sql, chosen, step(taken, leader_epoch=4))
    assert not await record(sql, segments[1:], step(reason=COPY_FAILED, leader_epoch=5))
    assert await states(sql, segments[0].topic_id_partition) == {DELETING, FINISHED}


async def test_small_partitions_share_calls_and_statements(client, calls, statements):
    partitions = [tip() for _ in range(40)]
    await client.on_partition_leadership_changes(dict.fromkeys(partitions, 0), [])

    async def counted(work):
        calls.clear(), statements.clear()
        results = await asyncio.gather(*map(work, partitions))
        shared = [statement for statement in statements if isinstance(statement, DriverStatement)]
        return results, calls.total(), sum("%(writes)s" in each.text for each in shared)

    segments, rpcs, writes = await counted(lambda partition: filled(client, partition, 1))
    assert max(rpcs, writes) <= 20, "one by one, two steps take 80"
    await asyncio.gather(*(move_deletion(client, partition, MARKED) for partition in partitions))

    async def delete(partition):
        await move_deletion(client, partition, RemotePartitionDeleteState.DELETE_PARTITION_STARTED)
        for state in (DELETING, DELETED):
            own = segments[partitions.index(partition)]
            assert await record(client, own, step(state, "PARTITION_DELETED"))
        await move_deletion(client, partition, RemotePartitionDeleteState.DELETE_PARTITION_FINISHED)

    _, rpcs, writes = await counted(delete)
    assert max(rpcs, writes) <= 40, "one by one, four steps take 160"
    assert write_statements.TAKE_PARTITION.statement not in statements
    assert [each async for each in client.list_partition_deletions()] == []
    assert await client.highest_offset_for_epoch(partitions[0], 0) is None


async def test_a_refused_change_fails_alone_and_says_why(client, calls):
    partitions = [tip() for _ in range(8)]
    await client.on_partition_leadership_changes({partitions[5]: 3}, [])
    adding = (
        client.add_remote_log_segment_metadata(builders.remote_segment(each, 0, 0), leader_epoch=0)
        for each in partitions
    )
    results = await asyncio.gather(*adding, return_exceptions=True)
    assert isinstance(results.pop(5), StaleLeaderEpochError)
    assert results == [None] * 7
    assert calls["RecordSegmentChanges"]
    assert [len(await listed(client, each)) for each in partitions] == [1, 1, 1, 1, 1, 0, 1, 1]


async def test_it_is_all_or_nothing_and_can_be_repeated(client):
    partition = tip()
    segments, [foreign] = await filled(client, partition, 3), await filled(client, tip(), 1)
    assert not await record(client, [*segments, foreign], step())
    assert not await record(client, segments, step(DELETED)), "the deletion has not started"
    assert not await record(client, segments, step(reason="PARTITION_DELETED")), "it is not marked"
    with pytest.raises(InvalidRequestError, match="500"):
        await client.record_deletions(partition, [KafkaUuid.random()] * 501, step())
    assert await states(client, partition) == {FINISHED}
    await move(client, foreign, DELETING)
    for state in (DELETING, DELETING, DELETED):
        assert await record(client, segments, step(state))
    assert await record(client, [*segments, foreign], step(DELETED))
    assert len(await client.segment_history(segments[0].segment_id)) == 4
    assert await states(client, partition) == set()
    assert await states(client, foreign.topic_id_partition) == {DELETING}


async def test_storage_leaves_deletions_to_a_broker_that_makes_progress(
    sql, metadata_database, clock
):
    async def stalled(before_ms):
        values = {"before_ms": before_ms, "after": "0" * 32}
        return len(await metadata_database.fetch(_STALLED, values))

    segments = await filled(sql, tip(), 110, STARTED)
    assert await record(sql, segments, step())
    marked_ms, clock.shift_ms = clock.now_ms(), 60_000
    assert await record(sql, segments[:5], step(DELETED))
    assert await stalled(marked_ms) == 105
    assert await record(sql, segments[5:105], step(DELETED))
    assert await stalled(marked_ms) == 0
    assert await stalled(clock.now_ms()) == 5


async def test_a_later_leader_that_tiers_again_fences_the_deletion(sql, metadata_database):
    partition, clusters = tip(), SqlKafkaClusters(metadata_database)
    segments = await filled(sql, partition, 3)
    disabled = step(reason="TIERING_DISABLED", kafka_leader_epoch=4)

    async def report(broker_id, epoch):
        led = LedPartition(partition.topic_id, partition.partition, partition.topic, epoch, 0, ())
        await clusters.report("c", broker_id, [partition.topic_id], b"", [led])

    await clusters.claim("c", [partition.topic_id])
    await report(1, 4)
    assert await record(sql, segments[2:], disabled)
    await report(2, 5)
    await report(1, 4)
    with pytest.raises(StaleLeaderEpochError):
        await record(sql, segments[:2], disabled)
    assert [segment.state for segment in await listed(sql, partition)] == [
        FINISHED,
        FINISHED,
        DELETING,
    ]
    assert await record(sql, segments[2:], step(DELETED, "TIERING_DISABLED"))
    assert await record(sql, segments[:2], step(reason="TIERING_DISABLED", kafka_leader_epoch=5))
