"""A backup's snapshot keeps old row versions, which acknowledgements must not read.

Release 0.4.0 shares those tables.
"""

import asyncio
from dataclasses import replace

import psycopg
import pytest
from aquifer_core.cluster_metadata.transactions import ProducerIdentity, Transaction
from aquifer_core.errors import ConcurrentUpdateError, UnavailableError
from aquifer_core.journal.rounds import Round
from aquifer_core.journal.store import Lease
from aquifer_core.runtime.clock import SystemClock
from aquifer_metadata.adapters.postgres.cluster.change_log import initialize_cluster
from aquifer_metadata.adapters.postgres.coordination.transaction_log import SqlTransactionLog
from aquifer_metadata.adapters.postgres.journal.new_logs import start_shards
from aquifer_metadata.adapters.postgres.journal.store import SqlJournalStore
from aquifer_metadata.adapters.postgres.recovery.positions import SqlPositionStore
from aquifer_metadata.domain.rollback import RollbackDetector
from fixtures.metadata.database_work import counted_database, work_of
from fixtures.polling import eventually
from sqlalchemy import text

WRITER, OLD_WRITER = "a" * 16, "b" * 16
STATE = Transaction(transactional_id="sink", producer=ProducerIdentity(7, 0), timeout_ms=1)
MANY_UPDATES = """
SET LOCAL enable_seqscan = off;
DO $$ DECLARE h bigint; p bigint; v bigint; BEGIN
  SELECT head_sequence, number, version INTO h, p, v
  FROM journal_shard, service_position, transaction_log
  ORDER BY number DESC;
  FOR n IN 0..19999 LOOP
    UPDATE journal_shard SET head_sequence = h + n + 1 WHERE shard = 0 AND head_sequence = h + n;
    UPDATE service_position SET number = p + n + 1 WHERE number = p + n;
    UPDATE transaction_log SET version = v + n + 1 WHERE transactional_id = 'sink' AND version = v + n;
  END LOOP; END $$
"""
# The statements of release 0.4.0.
OLD_HAS = text(
    "SELECT EXISTS (SELECT FROM database_position WHERE writer = :writer AND number >= :number)"
)
OLD_ADVANCE = text(f"""
INSERT INTO database_position AS p
SELECT '{OLD_WRITER}', (SELECT max(number) + 1 FROM database_position), version FROM cluster
ON CONFLICT (writer) DO UPDATE SET number = greatest(p.number, excluded.number)
""")
FUTURE_ADVANCE = f"INSERT INTO service_position SELECT '{'d' * 16}', 8e15, version FROM cluster"
SAME_COMMIT = text("""
SELECT (SELECT xmin FROM journal ORDER BY sequence DESC LIMIT 1)
  = (SELECT xmin FROM service_position WHERE writer = :writer)
""")
WAITS_FOR_LOCK = text("""
SELECT EXISTS (SELECT FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock')
""")


async def next_round(journal):
    [shard] = (await journal.claim("owner", "owner:1")).shards
    return Lease(0, shard.term), Round.after(shard.head, shard.term, 1, b"")


@pytest.mark.parametrize("statistics", ["SELECT 1", "ANALYZE"])
async def test_an_open_snapshot_adds_no_pages_to_an_acknowledgement(metadata_dsn, statistics):
    async def pages():
        async with counted_database(metadata_dsn) as database:
            journal, positions = SqlJournalStore(database), SqlPositionStore(database)
            log = SqlTransactionLog(database)
            covered = SqlJournalStore(database, RollbackDetector(positions, SystemClock()))

            async def acknowledge():
                position = None
                for _ in range(12):  # the later runs use generic plans
                    lease, added = await next_round(journal)
                    await journal.append(lease, added.previous, added)
                    await journal.append(lease, added.head, None)
                    lease, added = await next_round(journal)
                    await covered.append(lease, added.previous, added)
                    position = await positions.advance(WRITER, position)
                    assert (await positions.history({WRITER, OLD_WRITER})).newest == position
                    await log.put(await log.get("sink") or STATE)

            await database.write(start_shards)
            return (await work_of(database, acknowledge)).pages / 12

    plain = await pages()
    with psycopg.connect(metadata_dsn) as backup, psycopg.connect(metadata_dsn) as busy:
        busy.execute(statistics)
        backup.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        backup.execute("SELECT count(*) FROM topic")
        busy.execute(MANY_UPDATES)
        busy.execute("SELECT pg_stat_force_next_flush()")
        busy.commit()
        busy.execute("SELECT 1")
        assert await pages() < plain + 100  # one scan of the smallest table would add 140


async def test_an_older_service_shares_the_positions(metadata_database, metadata_dsn):
    await initialize_cluster(metadata_database)
    positions = SqlPositionStore(metadata_database)
    own = await positions.advance(WRITER, await positions.advance(WRITER, None))
    for number, is_known in ((own.number, True), (own.number + 1, False)):
        assert (
            await metadata_database.scalar(OLD_HAS, {"writer": WRITER, "number": number})
            is is_known
        )

    for _ in range(2):
        await metadata_database.execute(OLD_ADVANCE)
    history = await positions.history({WRITER})
    assert history.numbers == {WRITER: own.number, OLD_WRITER: own.number + 2}
    assert history.covers_cluster
    assert await positions.advance(WRITER, replace(history.newest, number=own.number + 3)) is None
    assert await positions.advance(WRITER, replace(own, writer="c" * 16)) is None
    assert await positions.advance(WRITER, history.newest) > history.newest
    assert await metadata_database.scalar(text("SELECT count(*) FROM database_position")) == 2
    await check_rounds_with_positions(metadata_database, metadata_dsn)


async def check_rounds_with_positions(database, dsn):
    """A round shares its commit with a position only if no higher one can commit first, whichever release adds that."""
    positions = SqlPositionStore(database)
    detector = RollbackDetector(positions, SystemClock())
    journal = SqlJournalStore(database, detector)
    await database.write(start_shards)

    async def shares_a_commit(lease, added):
        before = detector.position
        await journal.append(lease, added.previous, added)
        assert detector.position != before
        assert (await positions.history(())).newest == detector.position
        return await database.scalar(SAME_COMMIT, {"writer": detector.position.writer})

    assert await shares_a_commit(*(first := await next_round(journal)))
    assert not await shares_a_commit(*first), "a repeated round needs a position too"
    async with await psycopg.AsyncConnection.connect(dsn) as other:
        for uncommitted in (OLD_ADVANCE.text, FUTURE_ADVANCE):
            await other.execute(uncommitted)
            assert not await shares_a_commit(*await next_round(journal))
            await other.commit()
        assert await shares_a_commit(*await next_round(journal)), "it exceeds the future"

        lease, added = await next_round(journal)
        await other.execute("SELECT FROM journal_shard FOR UPDATE")
        waiting = asyncio.create_task(shares_a_commit(lease, added))
        await eventually(lambda: database.scalar(WAITS_FOR_LOCK))
        await detector.cover_change(detector.mark)  # A locked shard holds up no other change.
        await other.rollback()
        assert not await waiting

        lease, added = await next_round(journal)
        await other.execute("SELECT newest_position_alone()")
        waiting = asyncio.create_task(shares_a_commit(lease, added))
        await eventually(lambda: database.scalar(WAITS_FOR_LOCK))
        [shard] = (await journal.describe()).shards
        assert shard.head == added.head, "only the position waits for another replica's round"
        await other.rollback()
        assert not await waiting

        await other.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        assert await (await other.execute("SELECT newest_position_alone()")).fetchone() == (None,)
        await other.execute("SET search_path = ''")  # as in the restore of a dump
        await other.execute("INSERT INTO public.service_position VALUES ('restored', 1, 1)")
        await other.rollback()

    lease, added = await next_round(journal)
    lost = text("DELETE FROM service_position WHERE writer = :writer")
    await detector.cover_change(detector.mark)
    await database.execute(lost, {"writer": detector.position.writer})
    with pytest.raises(UnavailableError, match="out of date"):
        await journal.append(lease, added.previous, added)


async def test_one_of_many_creations_of_a_transactional_id_succeeds(metadata_database):
    log = SqlTransactionLog(metadata_database)
    outcomes = await asyncio.gather(*(log.put(STATE) for _ in range(6)), return_exceptions=True)
    assert sum(isinstance(outcome, ConcurrentUpdateError) for outcome in outcomes) == 5
    assert ((await log.get("sink")).version, False) in outcomes
