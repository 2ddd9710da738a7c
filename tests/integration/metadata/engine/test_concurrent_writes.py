"""Bursts of writes: group commit, and queueing outside the connection pool."""

import asyncio
from dataclasses import replace

from aquifer_core.cluster_metadata.transactions import ProducerIdentity, Stored, Transaction
from aquifer_core.errors import ConcurrentUpdateError, InvalidRequestError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_metadata.adapters.postgres.coordination.transaction_log import SqlTransactionLog
from sqlalchemy import text


async def test_updates_share_a_commit_and_have_their_own_outcomes(metadata_database):
    log, keys = SqlTransactionLog(metadata_database), ("a\0", "b'\"\\é", "c")
    for key in keys:
        await log.put(
            Transaction(transactional_id=key, producer=ProducerIdentity(2**62 + 1, 0), timeout_ms=1)
        )

    async def put(*states):
        return await asyncio.gather(*map(log.put, states), return_exceptions=True)

    a, b, c = [await log.get(key) for key in keys]
    rivals = [replace(b, timeout_ms=timeout_ms) for timeout_ms in (2, 3)]
    stale, (version, _), *outcomes = await put(replace(c, version=1), a, *rivals)
    assert (type(stale), await log.get("c")) == (ConcurrentUpdateError, c)
    assert await log.get(keys[0]) == replace(a, version=version)
    assert {type(each) for each in outcomes} == {Stored, ConcurrentUpdateError}
    assert (await log.get(keys[1])).timeout_ms == rivals[
        outcomes.index(Stored(b.version + 1))
    ].timeout_ms
    commits = text("SELECT count(DISTINCT xmin::text) FROM transaction_log")
    assert await metadata_database.read(lambda connection: connection.scalar(commits)) == 2

    unstorable = replace(a, partitions=frozenset({TopicIdPartition(KafkaUuid.random(), "\0", 0)}))
    assert [type(each) for each in await put(unstorable, c)] == [InvalidRequestError, Stored]


async def test_contended_writes_leave_connections_for_other_requests(metadata_database):
    started, unlocked = asyncio.Event(), asyncio.Event()

    async def blocked(_):
        started.set()
        return await unlocked.wait()

    count = metadata_database.options.pool_size + 1
    writes = asyncio.gather(*(metadata_database.write_contended(blocked) for _ in range(count)))
    try:
        await started.wait()
        await metadata_database.ping()
    finally:
        unlocked.set()
    assert all(await writes)
