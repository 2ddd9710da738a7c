"""What one round of lag measurements costs PostgreSQL, with one broker and with ten, over 10^5 committed offsets."""

import psutil
from aquifer_core.cluster_metadata.lag import LagKind
from aquifer_metadata.adapters.postgres.coordination.group_lag import SqlGroupLagStore
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from fixtures.metadata.lag_rounds import add_groups, add_topics, lag_round, spread
from fixtures.metadata.table_reads import execute
from sqlalchemy import func, select

TOPICS, PARTITIONS, GROUPS = 10, 100, 100
ROUNDS = 10


async def lag_rounds(dsn: str) -> dict[str, float]:
    """Rows, buffers and PostgreSQL's processor time of a round, in an empty database."""
    figures: dict[str, float] = {}
    async with Database(DatabaseOptions(dsn=dsn, pool_size=1)) as database:
        await add_topics(database, TOPICS, PARTITIONS)
        await add_groups(database, GROUPS)
        await execute(database, "VACUUM ANALYZE")
        for brokers in (1, 10):
            reads = (await lag_round(database, LagKind.CONSUMER, brokers)).reads
            figures[f"lag_round_rows_{brokers}b"] = reads.rows
            figures[f"lag_round_buffers_{brokers}b"] = reads.buffers
            figures[f"lag_round_cpu_ms_{brokers}b"] = await _round_cpu_ms(database, brokers)
    return figures


async def _round_cpu_ms(database: Database, brokers: int) -> float:
    store, ends = SqlGroupLagStore(database), await spread(database, brokers)
    pid = await database.read(lambda connection: connection.scalar(select(func.pg_backend_pid())))
    backend = psutil.Process(pid)
    before_s = sum(backend.cpu_times()[:2])
    for _ in range(ROUNDS):
        for broker_id, led in ends.items():
            await store.summarize(LagKind.CONSUMER, broker_id, led, TOPICS * GROUPS)
    return (sum(backend.cpu_times()[:2]) - before_s) / ROUNDS * 1000
