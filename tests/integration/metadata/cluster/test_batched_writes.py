"""Concurrent writes of clients share calls and statements, and each still has its own outcome."""

import asyncio
from collections import Counter
from dataclasses import replace

import psycopg
import pytest
from aquifer_broker.cluster.metadata_client import GrpcClusterMetadata
from aquifer_core.cluster_metadata.groups import StoredGroup
from aquifer_core.cluster_metadata.topology import GroupOffset
from aquifer_core.cluster_metadata.transactions import ProducerIdentity, Transaction
from aquifer_core.errors import ConcurrentUpdateError, InvalidRequestError, PreconditionError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.client.call_record import CallRecord
from fixtures.broker.cluster_steps import coordinated_by, create, register


@pytest.fixture
def metadata(metadata_channel):
    return GrpcClusterMetadata(metadata_channel)


@pytest.fixture
async def coordination(metadata):
    epochs = await register(metadata, 1)
    await create(metadata, (1,))
    return coordinated_by(1, epochs)


@pytest.fixture
def calls(coordination, monkeypatch):
    counts, record = Counter(), CallRecord.__init__

    def counted(self, method):
        counts[method.rpartition("/")[2]] += 1
        record(self, method)

    monkeypatch.setattr(CallRecord, "__init__", counted)
    return counts


@pytest.fixture
def statements(coordination, monkeypatch):
    texts, execute = [], psycopg.AsyncCursor.execute

    def counted(self, query, *values, **options):
        texts.append(str(query))
        return execute(self, query, *values, **options)

    monkeypatch.setattr(psycopg.AsyncCursor, "execute", counted)
    return texts


def at(offset, topic="t"):
    return [GroupOffset(topic=topic, partition=0, offset=offset)]


def new_transaction(name, **fields):
    return Transaction(
        transactional_id=name, producer=ProducerIdentity(7, 0), timeout_ms=1_000, **fields
    )


async def offsets_of(metadata, group):
    return [each.offset for each in await metadata.fetch_offsets(group, None)]


async def outcomes(writes):
    results = await asyncio.gather(*writes, return_exceptions=True)
    return [type(each) if isinstance(each, Exception) else None for each in results]


async def test_a_thousand_commits_take_a_few_calls_and_statements(
    metadata, coordination, calls, statements
):
    await asyncio.gather(
        *(metadata.commit_offsets(f"g{n}", at(n), coordination) for n in range(1_000))
    )
    assert calls.keys() == {"WriteBatch"}
    assert calls.total() <= 32
    # The service starts writes in time slices, so a slow machine makes more and smaller statements.
    assert 0 < sum("group_offset" in text for text in statements) <= 200
    for n in (0, 499, 999):
        assert await offsets_of(metadata, f"g{n}") == [n]


@pytest.mark.wide
async def test_a_refused_commit_stores_nothing_and_fails_no_other(metadata, coordination, calls):
    expired = replace(coordination, broker_epoch=coordination.broker_epoch - 1)
    writes = {
        "before": (at(1), coordination),
        "fenced": (at(2), expired),
        "unstorable": (at(3, "\0"), coordination),
        "with\0NUL": (at(4), coordination),
    }
    assert await outcomes(
        metadata.commit_offsets(group, *write) for group, write in writes.items()
    ) == [None, PreconditionError, InvalidRequestError, None]
    assert calls == {"WriteBatch": 1}
    assert [await offsets_of(metadata, group) for group in writes] == [[1], [], [], [4]]


@pytest.mark.wide
async def test_writes_of_one_row_take_effect_one_after_the_other(metadata, coordination):
    await asyncio.gather(*(metadata.commit_offsets("g", at(n), coordination) for n in (5, 9, 7)))
    assert await offsets_of(metadata, "g") in ([5], [9], [7])
    groups = metadata.group_states
    rivals = [StoredGroup(version, str(version)) for version in (1, 2, 3)]
    errors = await outcomes(groups.put("g", each, 0, coordination) for each in rivals)
    assert Counter(errors) == {None: 1, ConcurrentUpdateError: 2}
    assert await groups.get("g") == rivals[errors.index(None)]


@pytest.mark.wide
async def test_a_transactional_id_is_created_once_and_no_epoch_is_given_twice(
    metadata, coordination, calls
):
    log, names = metadata.transactions, [f"id-{n}" for n in range(300)]
    created = await outcomes(log.put(new_transaction(name)) for name in [*names, *reversed(names)])
    assert Counter(created) == {None: 300, ConcurrentUpdateError: 300}
    taken = await asyncio.gather(
        *(log.acquire(name, coordination) for name in names for _ in range(2)),
        return_exceptions=True,
    )
    states = [each for each in taken if not isinstance(each, ConcurrentUpdateError)]
    assert len({(each.transactional_id, each.coordinator_epoch) for each in states}) == len(states)
    latest = {each.transactional_id: each for each in sorted(states, key=lambda each: each.version)}
    assert await asyncio.gather(*map(log.get, [*names, "unknown"])) == [
        *map(latest.get, names),
        None,
    ]
    assert calls.total() < 50


@pytest.mark.wide
async def test_large_transactions_are_read_and_taken_over_beside_small_ones(metadata, coordination):
    log, topic_id = metadata.transactions, KafkaUuid.random()
    many = frozenset(TopicIdPartition(topic_id, "t" * 200, n) for n in range(2_000))
    states = [
        new_transaction(f"id-{n}", partitions=many if n % 2 else frozenset()) for n in range(24)
    ]
    await asyncio.gather(*map(log.put, states))
    for read in (log.get, lambda name: log.acquire(name, coordination)):
        found = await asyncio.gather(*(read(each.transactional_id) for each in states))
        assert [each.partitions for each in found] == [each.partitions for each in states]


@pytest.mark.wide
async def test_below_the_level_each_write_has_its_own_call(metadata, coordination, calls):
    metadata.calls.level = 0
    await asyncio.gather(
        *(metadata.commit_offsets(f"g{n}", at(n), coordination) for n in range(50))
    )
    assert calls == {"CommitOffsets": 50}
