"""SummarizeGroupLag with invalid requests and with more than a response can hold, and its cost."""

import pytest
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_core.bounds.text import LAG_SERIES
from aquifer_core.cluster_metadata.lag import LagKind
from aquifer_core.cluster_metadata.topology import GroupOffset
from aquifer_core.errors import InvalidRequestError
from aquifer_metadata.adapters.postgres.engine.database import Database, DatabaseOptions
from aquifer_metadata.adapters.postgres.tables import group_offset
from aquifer_rpc.channel import connect
from fixtures.broker.cluster_steps import broker_epochs, coordinated_by, create, register
from fixtures.metadata.lag_rounds import TABLES, add_groups, add_topics, lag_round
from fixtures.metadata.table_reads import execute

GROUPS = LAG_SERIES.most + 10


@pytest.fixture
async def metadata(metadata_server):
    async with connect(f"127.0.0.1:{metadata_server.port}") as channel:
        yield GrpcClusterMetadata(channel)


@pytest.mark.parametrize("id_length", [10, 2_500])
async def test_the_smallest_lags_are_summed(metadata, metadata_dsn, id_length):
    await register(metadata, 1)
    ends = {(await create(metadata, (1,))).topic_id: {0: GROUPS}}
    insert = group_offset.insert().values(
        topic="t", partition=0, leader_epoch=-1, metadata="", commit_timestamp_ms=0
    )
    rows = [{"group_id": str(n).zfill(id_length), "offset": n} for n in range(GROUPS)]
    async with Database(DatabaseOptions(dsn=metadata_dsn)) as database:
        await database.write(lambda connection: connection.execute(insert, rows))

    summary = await metadata.summarize_lag(LagKind.CONSUMER, 1, ends, 2 * GROUPS)
    lags, listed = list(range(GROUPS, 0, -1)), len(summary.largest)
    assert listed == LAG_SERIES.most if id_length == 10 else 0 < listed < LAG_SERIES.most
    assert [each.lag for each in summary.largest] == lags[:listed]
    assert summary.other_lag == sum(lags[listed:])


async def test_invalid_requests_are_refused(metadata):
    await register(metadata, 1)
    topic_id = (await create(metadata, (1,))).topic_id
    offsets = [GroupOffset(topic="t", partition=0, offset=0)]
    await metadata.commit_offsets("g", offsets, coordinated_by(1, await broker_epochs(metadata)))
    for end_offset, limit in ((-1, 1), (0, 0)):
        with pytest.raises(InvalidRequestError):
            await metadata.summarize_lag(LagKind.CONSUMER, 1, {topic_id: {0: end_offset}}, limit)


@pytest.mark.wide
@pytest.mark.parametrize("kind", LagKind)
@pytest.mark.parametrize("statistics", ["none", "empty", "one group", "emptied", "current"])
async def test_ten_brokers_read_as_much_as_one(metadata_dsn, kind, statistics):
    topics, partitions, groups = 5, 20, 60
    async with Database(DatabaseOptions(dsn=metadata_dsn, pool_size=1)) as database:
        await execute(
            database, *(f"ALTER TABLE {t} SET (autovacuum_enabled = off)" for t in TABLES)
        )
        if statistics == "empty":
            await execute(database, "VACUUM ANALYZE")
        await add_topics(database, topics, partitions)
        if statistics == "emptied":
            await add_groups(database, groups)
            await execute(database, "DELETE FROM group_offset", "DELETE FROM share_state")
            await execute(database, "VACUUM (ANALYZE, TRUNCATE false)")
        await add_groups(database, 1)
        if statistics == "one group":
            await execute(database, "ANALYZE")
        # Enough calls for the driver to prepare the statement, and for PostgreSQL to keep a plan.
        await lag_round(database, kind, partitions)
        await add_groups(database, groups - 1)
        if statistics == "current":
            await execute(database, "ANALYZE")
        one, ten = [await lag_round(database, kind, brokers) for brokers in (1, 10)]

    assert one.lags == ten.lags
    assert list(ten.lags.values()) == [partitions] * (groups * topics)
    positions = topics * partitions * groups
    assert positions <= ten.reads.rows <= 1.1 * positions
    assert ten.reads.buffers <= 1.1 * min(one.reads.buffers, 1.2 * positions)
