"""Deletions that are recorded in bulk."""

import random

import builders
import pytest
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.capabilities._bulk_deletion import DeletionStep
from aquifer_core.errors import InvalidRequestError, StaleLeaderEpochError
from aquifer_core.ids import KafkaUuid
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.remote_log.kafka_clusters import SqlKafkaClusters
from aquifer_metadata.adapters.postgres.remote_log.manager import PostgresRemoteLogMetadataManager
from aquifer_metadata.adapters.postgres.remote_log.remote_store import _STALLED
from aquifer_metadata.domain.kafka_clusters import LedPartition
from contract.remote_log_metadata.steps import (
    DELETED,
    DELETING,
    FINISHED,
    STARTED,
    brought_to,
    changes,
    found,
    listed,
    move,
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


@pytest.mark.parametrize("seed", range(3))
async def test_it_leaves_what_single_updates_leave(sql, seed):
    """The segments overlap, so that deleting some uncovers others."""

    async def observed(is_bulk):
        rng, partition, segments, seen = random.Random(seed), tip(), [], []
        for number in range(10):
            start = rng.randrange(12)
            end = start + rng.randrange(6)
            epochs = {0: start, 1: 8} if start < 8 <= end else {int(start >= 8): start}
            made = builders.remote_segment(partition, start, end, epochs, custom_metadata=b"c")
            segments.append(await brought_to(sql, made, FINISHED if number else STARTED))
        numbers = {segment.segment_id: number for number, segment in enumerate(segments)}
        chosen = rng.sample(segments, 5)
        before = (await changes(sql, partition, 0, 10))[-1].version
        for taken in (step(broker_id=9), step(DELETED, broker_id=9)):
            if is_bulk:
                assert await record(sql, chosen, taken)
            else:
                for segment in chosen:
                    await sql.update_remote_log_segment_metadata(taken.update_of(segment))
            seen += [
                numbers.get(await found(sql, partition, int(offset >= 8), offset))
                for offset in range(18)
            ]
            seen += [await sql.remote_log_size(partition, epoch) for epoch in (0, 1)]
        await sql.update_earliest_log_offset(partition, 1, 0)
        *steps, last = await changes(sql, partition, before, 11)
        for change in steps:
            segment = change.segment
            seen.append((change.version, numbers[segment.segment_id], segment.state))
            seen.append((segment.broker_id, segment.custom_metadata, segment.event_timestamp_ms))
        history = await sql.segment_history(chosen[0].segment_id)
        return seen, last.version, [(e.from_state, e.to_state, e.reason) for e in history]

    assert await observed(True) == await observed(False)


async def test_the_statements_do_not_grow_with_the_segments(sql, monkeypatch):
    segments, statements = await filled(sql, tip(), 30), []
    execute = AsyncConnection.execute

    def counted(connection, statement, *arguments, **options):
        statements.append(statement)
        return execute(connection, statement, *arguments, **options)

    monkeypatch.setattr(AsyncConnection, "execute", counted)
    assert await record(sql, segments, step())
    assert await record(sql, segments, step(DELETED))
    assert 4 <= len(statements) <= 10


async def test_it_is_all_or_nothing_and_can_be_repeated(metadata_server):
    client, partition = GrpcRemoteLogMetadataManager(), tip()
    await client.configure({"endpoints": f"127.0.0.1:{metadata_server.port}"})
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
    await client.close()


async def test_storage_leaves_deletions_to_a_broker_that_makes_progress(
    sql, metadata_database, clock
):
    async def stalled(before_ms):
        values = {"before_ms": before_ms, "after": "0" * 32}
        return len(await metadata_database.rows(_STALLED, values))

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
