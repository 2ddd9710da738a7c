"""Periodic work reads the transactional ids that it concerns, and not a week's finished ones."""

from aquifer_metadata.adapters.postgres.coordination.transaction_log import SqlTransactionLog
from aquifer_metadata.adapters.postgres.recovery import decisions
from fixtures.metadata.database_work import counted_database, work_of
from sqlalchemy import text

IDS = text("""
INSERT INTO transaction_log
SELECT 'sink-' || n, producer, producer, producer,
  CASE WHEN n % 1000 = 1 THEN 'Ongoing' ELSE 'CompleteCommit' END,
  '[]', 1, false, false, 1, n, n, 0, 1
FROM generate_series(1, 3000) n, LATERAL (SELECT ARRAY[n, 0] AS producer) p
""")


async def test_timeouts_expiry_and_the_manifest_skip_finished_ids(metadata_dsn):
    async with counted_database(metadata_dsn) as database:
        await database.execute(IDS)
        await database.execute(text("ANALYZE transaction_log"))
        log = SqlTransactionLog(database)

        async def periodic_work():
            for _ in range(12):  # the later runs may use generic plans
                assert [len(page) async for page in log.scan(unfinished_only=True)] == [3]
                await log.expire(10)
                assert await database.read(decisions.prepared_transactions) == ([], [])
                assert not await database.read(decisions.has_unmarked_offsets)
                assert not await database.read(decisions.recovered_decisions)

        assert (await work_of(database, periodic_work)).rows < 500
        assert await database.scalar(text("SELECT count(*) FROM transaction_log")) == 3000 - 8
