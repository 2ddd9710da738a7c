"""Uncontended writes share one statement; an overtaken one is validated against the new state."""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from typing import Any

import builders
import pytest
from aquifer_core.errors import (
    InvalidRequestError,
    InvalidStateTransitionError,
    RemoteStorageUnavailableError,
    StaleLeaderEpochError,
)
from aquifer_core.ids import TopicIdPartition
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.remote_log.manager import PostgresRemoteLogMetadataManager
from aquifer_metadata.adapters.postgres.remote_log.rows import partition_key, segment_uuid
from contract.remote_log_metadata.steps import FINISHED, found, update
from fixtures.metadata.table_reads import execute, table_reads
from fixtures.polling import eventually
from sqlalchemy import TextClause, event, text
from sqlalchemy.ext.asyncio import AsyncConnection

_OVERTAKE = text(
    "UPDATE remote_log_partition SET version = version + 1 WHERE topic_id = :topic_id AND partition = :partition"
)
_FENCE = text(
    "UPDATE remote_log_partition SET highest_leader_epoch = 5 WHERE topic_id = :topic_id AND partition = :partition"
)
_DELETED_MEANWHILE = text("""
INSERT INTO remote_log_segment_event (
  topic_id, partition, version, timestamp_ms, segment_id, from_state, to_state, reason, trace_id)
SELECT topic_id, partition, version, 0, :segment_id, 2, 3, '', ''
FROM remote_log_partition
WHERE topic_id = :topic_id AND partition = :partition
""")
# A statement takes its snapshot, and then waits here for `_HOLD`, before it locks a partition.
_GATE = (
    """CREATE FUNCTION gate() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    PERFORM pg_advisory_xact_lock_shared(1) WHERE strpos(current_query(), 'taken AS') > 0; RETURN NULL; END $$""",
    "CREATE TRIGGER gate BEFORE UPDATE ON remote_log_partition EXECUTE FUNCTION gate()",
)
_HOLD = text("SELECT pg_advisory_xact_lock(1)")
_WAITING = text("""
SELECT pid FROM pg_stat_activity
WHERE datname = current_database() AND wait_event = 'advisory'
""")
_ROWS = {
    "segment": """
        SELECT start_offset, end_offset, broker_id, max_timestamp_ms, event_timestamp_ms,
          segment_size_bytes, state, leader_epochs, leader_epoch_offsets, custom_metadata,
          txn_index_empty, writer_leader_epoch
    """,
    "segment_epoch": """SELECT leader_epoch, start_offset, end_offset, txn_index_empty, referenced,
        finished_version IS NOT NULL""",
    "segment_event": """
        SELECT from_state, to_state, broker_id, event_timestamp_ms, custom_metadata, leader_epoch,
          reason, trace_id, delete_state, earliest_log_offset, gone_segment
    """,
    "epoch": "SELECT leader_epoch, highest_offset",
    "partition": "SELECT topic, highest_leader_epoch, earliest_log_offset, delete_state",
}


@pytest.fixture
async def metadata_database(metadata_dsn: str) -> AsyncIterator[Database]:
    """Of this module: one whose statements may wait for as long as a loaded machine takes."""
    options = DatabaseOptions(
        dsn=metadata_dsn, pool_size=4, lock_timeout_ms=120_000, statement_timeout_ms=120_000
    )
    async with Database(options) as database:
        await execute(database, *_GATE)
        yield database


@pytest.fixture
def rlmm(metadata_database: Database) -> PostgresRemoteLogMetadataManager:
    return PostgresRemoteLogMetadataManager(
        metadata_database,
        ChangeSignal(metadata_database),
        clock=SystemClock(),
        trace_id=lambda: "0af7651916cd43dd8448eb211c80319c",
    )


async def led(rlmm: PostgresRemoteLogMetadataManager) -> TopicIdPartition:
    """A partition that metadata knows, with a leader in epoch 0."""
    partition = builders.topic_id_partition()
    await rlmm.on_partition_leadership_changes({partition: 0}, [])
    return partition


def copy_of(partition: TopicIdPartition) -> RemoteLogSegmentMetadata:
    return builders.remote_segment(partition, 10, 39, {0: 10, 2: 30})


def started_and_finished(
    rlmm: PostgresRemoteLogMetadataManager, segment: RemoteLogSegmentMetadata
) -> list[Coroutine[Any, Any, None]]:
    finish = update(segment, FINISHED, custom_metadata=b"where", broker_id=4)
    return [
        rlmm.add_remote_log_segment_metadata(segment, leader_epoch=2),
        rlmm.update_remote_log_segment_metadata(finish, leader_epoch=2),
    ]


async def rows(database: Database, partition: TopicIdPartition) -> dict[str, list[Any]]:
    async def work(connection: AsyncConnection) -> dict[str, list[Any]]:
        where = "WHERE topic_id = :topic_id AND partition = :partition ORDER BY 1, 2"
        return {
            table: [
                tuple(row)
                for row in await connection.execute(
                    text(f"{columns} FROM remote_log_{table} {where}"),
                    partition_key(partition).values,
                )
            ]
            for table, columns in _ROWS.items()
        }

    return await database.read(work)


async def waiting(database: Database) -> int | None:
    """The server process that waits at the gate."""
    pid = await database.read(lambda connection: connection.scalar(_WAITING))
    return None if pid is None else int(pid)


async def outcome_when_overtaken(
    database: Database,
    writing: Coroutine[Any, Any, None],
    partition: TopicIdPartition,
    *changes: TextClause,
    **values: Any,
) -> Exception | None:
    """The outcome of a write that started before a concurrent change and resumed after its commit."""
    of_partition = partition_key(partition).values

    async def change(connection: AsyncConnection) -> asyncio.Task[Exception | None]:
        await connection.execute(_HOLD)
        for statement in changes:
            await connection.execute(statement, of_partition | values)
        task = asyncio.create_task(_outcome(writing))
        await eventually(lambda: waiting(database))
        return task

    return await (await database.write(change))


async def _outcome(writing: Coroutine[Any, Any, None]) -> Exception | None:
    try:
        await writing
    except Exception as error:
        return error
    return None


async def test_a_copy_that_goes_as_planned_needs_no_transaction(
    rlmm: PostgresRemoteLogMetadataManager, metadata_database: Database
) -> None:
    partition = await led(rlmm)
    segment = copy_of(partition)
    of_transactions: list[str] = []
    event.listen(
        metadata_database.engine.sync_engine,
        "before_cursor_execute",
        lambda *arguments: of_transactions.append(arguments[2]),
    )
    for write in started_and_finished(rlmm, segment):
        await write
    assert of_transactions == []
    assert await found(rlmm, partition, 0, 29) == segment.segment_id
    assert await found(rlmm, partition, 2, 39) == segment.segment_id
    assert await rlmm.highest_offset_for_epoch(partition, 0) == 29
    assert await rlmm.highest_offset_for_epoch(partition, 2) == 39


async def test_writes_that_were_overtaken_leave_the_same_rows(
    rlmm: PostgresRemoteLogMetadataManager, metadata_database: Database
) -> None:
    plain, late = await led(rlmm), await led(rlmm)
    for write in started_and_finished(rlmm, copy_of(plain)):
        await write
    for write in started_and_finished(rlmm, copy_of(late)):
        outcome = await outcome_when_overtaken(metadata_database, write, late, _OVERTAKE)
        assert outcome is None
    assert await rows(metadata_database, late) == await rows(metadata_database, plain)


async def test_a_leader_that_is_replaced_while_it_waits_is_refused(
    rlmm: PostgresRemoteLogMetadataManager, metadata_database: Database
) -> None:
    partition = await led(rlmm)
    add, finish = started_and_finished(rlmm, copy_of(partition))
    await add
    before = await rows(metadata_database, partition)
    outcome = await outcome_when_overtaken(metadata_database, finish, partition, _FENCE)
    assert isinstance(outcome, StaleLeaderEpochError)
    after = await rows(metadata_database, partition)
    assert after | {"partition": before["partition"]} == before
    assert after["partition"] == [(partition.topic, 5, None, None)]


async def test_an_id_whose_segment_is_deleted_while_its_addition_waits_is_not_used_again(
    rlmm: PostgresRemoteLogMetadataManager, metadata_database: Database
) -> None:
    """The statement began before the deletion was committed, and must not go by what it saw."""
    partition = await led(rlmm)
    segment = copy_of(partition)
    add = rlmm.add_remote_log_segment_metadata(segment, leader_epoch=2)
    outcome = await outcome_when_overtaken(
        metadata_database,
        add,
        partition,
        _OVERTAKE,
        _DELETED_MEANWHILE,
        segment_id=segment_uuid(segment.segment_id),
    )
    assert isinstance(outcome, InvalidStateTransitionError)
    assert (await rows(metadata_database, partition))["segment"] == []


async def test_a_write_whose_response_is_lost_is_left_to_its_caller(
    rlmm: PostgresRemoteLogMetadataManager, metadata_database: Database
) -> None:
    """A retry here could be rejected although the write succeeded, and the caller could not tell."""
    partition = await led(rlmm)
    segment = copy_of(partition)
    add = rlmm.add_remote_log_segment_metadata(segment, leader_epoch=2)

    async def cut_while_it_waits(connection: AsyncConnection) -> Any:
        await connection.execute(_HOLD)
        task = asyncio.create_task(_outcome(add))
        pid = await eventually(lambda: waiting(metadata_database))
        await connection.execute(text("SELECT pg_terminate_backend(:pid)"), {"pid": pid})
        return await task

    outcome = await metadata_database.write(cut_while_it_waits)
    assert isinstance(outcome, RemoteStorageUnavailableError)
    assert (await rows(metadata_database, partition))["segment"] == []
    await rlmm.add_remote_log_segment_metadata(segment, leader_epoch=2)
    await rlmm.add_remote_log_segment_metadata(segment, leader_epoch=2)
    assert len((await rows(metadata_database, partition))["segment_event"]) == 1


async def test_concurrent_writes_share_a_commit_and_leave_the_same_rows(
    rlmm: PostgresRemoteLogMetadataManager, metadata_database: Database
) -> None:
    alone, early, late = [await led(rlmm) for _ in range(3)]
    for write in started_and_finished(rlmm, copy_of(alone)):
        await write
    first, second = (started_and_finished(rlmm, copy_of(each)) for each in (early, late))
    await first[0]
    await asyncio.gather(first[1], second[0])
    await second[1]
    commits = text("SELECT count(DISTINCT xmin::text) FROM remote_log_segment_event")
    assert await metadata_database.read(lambda connection: connection.scalar(commits)) == 5
    for each in (early, late):
        assert await rows(metadata_database, each) == await rows(metadata_database, alone)


async def test_writes_that_share_a_statement_have_their_own_outcomes(
    rlmm: PostgresRemoteLogMetadataManager,
) -> None:
    good, stale, unstorable = segments = [copy_of(await led(rlmm)) for _ in range(3)]
    for each in segments:
        await rlmm.add_remote_log_segment_metadata(each, leader_epoch=2)
    finish = rlmm.update_remote_log_segment_metadata
    outcomes = await asyncio.gather(
        _outcome(finish(update(stale, FINISHED), leader_epoch=1)),
        _outcome(finish(update(unstorable, FINISHED, reason="\0"), leader_epoch=2)),
        _outcome(finish(update(good, FINISHED, reason="é'\"\\"), leader_epoch=2)),
    )
    assert list(map(type, outcomes)) == [StaleLeaderEpochError, InvalidRequestError, type(None)]
    visible = [await found(rlmm, each.topic_id_partition, 2, 39) for each in segments]
    assert visible == [good.segment_id, None, None]
    assert (await rlmm.segment_history(good.segment_id))[-1].reason == "é'\"\\"


async def test_a_locked_partition_does_not_delay_the_others(
    rlmm: PostgresRemoteLogMetadataManager, metadata_database: Database
) -> None:
    locked, free = await led(rlmm), await led(rlmm)

    async def lock(connection: AsyncConnection) -> asyncio.Task[None]:
        await connection.execute(_OVERTAKE, partition_key(locked).values)
        delayed, other = (
            asyncio.create_task(rlmm.add_remote_log_segment_metadata(copy_of(each), leader_epoch=2))
            for each in (locked, free)
        )
        await other
        assert not delayed.done()
        return delayed

    await (await metadata_database.write(lock))
    assert await rows(metadata_database, locked) == await rows(metadata_database, free)


async def test_a_write_that_a_cancelled_request_applied_is_not_rejected(
    rlmm: PostgresRemoteLogMetadataManager, metadata_database: Database
) -> None:
    segments = [copy_of(await led(rlmm)) for _ in range(2)]

    async def cancel_the_first(connection: AsyncConnection) -> asyncio.Task[Exception | None]:
        await connection.execute(_HOLD)
        first, second = (
            asyncio.create_task(_outcome(rlmm.add_remote_log_segment_metadata(each)))
            for each in segments
        )
        await eventually(lambda: waiting(metadata_database))
        first.cancel()
        await asyncio.wait([first])
        return second

    # Whichever statement comes first applies it: the abandoned one or the repeat.
    outcome = await (await metadata_database.write(cancel_the_first))
    assert outcome is None or isinstance(outcome, RemoteStorageUnavailableError)
    await rlmm.add_remote_log_segment_metadata(segments[1])
    assert len(await rlmm.segment_history(segments[1].segment_id)) == 1


@pytest.mark.parametrize("is_analyzed", [False, True])
async def test_a_write_reads_few_rows_among_many(metadata_dsn: str, is_analyzed: bool) -> None:
    tables = [f"remote_log_{table}" for table in _ROWS]
    async with Database(DatabaseOptions(dsn=metadata_dsn, pool_size=1)) as database:
        rlmm = PostgresRemoteLogMetadataManager(
            database, ChangeSignal(database), clock=SystemClock(), trace_id=lambda: ""
        )
        partitions = [builders.topic_id_partition() for _ in range(1000)]
        await rlmm.on_partition_leadership_changes(dict.fromkeys(partitions, 0), [])
        copies = [started_and_finished(rlmm, copy_of(each)) for each in partitions]
        last = copies.pop()
        for writes in zip(*copies, strict=True):
            await asyncio.gather(*writes)
        if is_analyzed:
            await execute(database, "ANALYZE")
        before = await table_reads(database, tables)
        for write in last:
            await write
        assert (await table_reads(database, tables) - before).rows < 50
