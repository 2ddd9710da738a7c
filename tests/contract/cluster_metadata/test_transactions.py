"""Producer ids and the transaction log."""

import asyncio
from dataclasses import replace
from itertools import pairwise

import pytest
from aquifer_core.cluster_metadata.topology import GroupOffset
from aquifer_core.cluster_metadata.transactions import (
    UNFINISHED,
    ProducerIdentity,
    Transaction,
    TransactionPhase,
)
from aquifer_core.errors import ConcurrentUpdateError, InvalidRequestError, PreconditionError
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from fixtures.broker.cluster_steps import coordinated_by, create, register, stop

ID = "x\0'"
PRODUCER = ProducerIdentity(2**50, 1)
ONGOING = Transaction(
    transactional_id=ID,
    producer=PRODUCER,
    timeout_ms=60_000,
    phase=TransactionPhase.ONGOING,
    has_offsets=True,
)
OFFSET = GroupOffset(topic="t", partition=0, offset=5, metadata="m", commit_timestamp_ms=9)


async def update(log, **fields):
    await log.put(replace(await log.get(ID), **fields))


async def test_blocks_of_producer_ids_are_bounded_and_never_overlap(metadata):
    counts = [1, 10_000, 7]
    blocks = await asyncio.gather(*(metadata.allocate_producer_ids(1, each) for each in counts))
    assert [each.count for each in blocks] == counts
    blocks.sort(key=lambda each: each.first_id)
    assert all(a.first_id + a.count <= b.first_id for a, b in pairwise(blocks))
    assert blocks[0].first_id > 2**32
    for count in (0, 10_001):
        with pytest.raises(InvalidRequestError):
            await metadata.allocate_producer_ids(1, count)


async def test_a_write_needs_the_current_version_and_keeps_every_field(metadata):
    log = metadata.transactions
    assert await log.get(ID) is None
    with pytest.raises(ConcurrentUpdateError):
        await log.put(replace(ONGOING, version=1))
    first, is_exposed = await log.put(ONGOING)
    # Without a bucket there is no rebuild, and so no manifest to wait for.
    assert not is_exposed
    await metadata.await_manifest()
    assert await log.get(ID) == replace(ONGOING, version=first)
    full = replace(
        ONGOING,
        previous_producer=ProducerIdentity(1, 2),
        marker_producer=ProducerIdentity(3, 4),
        partitions=frozenset({TopicIdPartition(KafkaUuid.random(), "t", 3)}),
        cluster_version=5,
        timed_out=True,
        started_ms=6,
        updated_ms=7,
        coordinator_epoch=8,
        version=first,
        last_ended=b"\0\xff",
    )
    second, _ = await log.put(full)
    for stale in (ONGOING, full):
        with pytest.raises(ConcurrentUpdateError):
            await log.put(stale)
    assert await log.get(ID) == replace(full, version=second)


async def test_taking_an_id_over_fences_the_previous_coordinator(metadata):
    log, epochs = metadata.transactions, await register(metadata, 1, 2)
    assert await log.acquire(ID, coordinated_by(1, epochs)) is None
    before = replace(ONGOING, version=(await log.put(ONGOING)).version)
    taken = await log.acquire(ID, coordinated_by(2, epochs))
    assert taken == replace(before, coordinator_epoch=1, version=taken.version)
    with pytest.raises(ConcurrentUpdateError):
        await log.put(before)

    await stop(metadata, 1)
    with pytest.raises(PreconditionError):
        await log.acquire(ID, coordinated_by(1, epochs))
    await register(metadata, 3)
    with pytest.raises(ConcurrentUpdateError):
        await log.acquire(ID, coordinated_by(2, epochs))
    assert await log.get(ID) == taken


async def test_only_idle_finished_ids_expire(metadata):
    log = metadata.transactions

    async def listed(unfinished_only=False):
        pages = [page async for page in log.scan(unfinished_only=unfinished_only)]
        assert all(pages)
        return [each.transactional_id for page in pages for each in page]

    assert await listed() == []
    for phase in TransactionPhase:
        await log.put(replace(ONGOING, transactional_id=phase.value, phase=phase, updated_ms=5))
    assert await listed(unfinished_only=True) == sorted(UNFINISHED)
    await log.expire(5)
    assert await listed() == sorted(TransactionPhase)
    expired = await log.get("Empty")
    await log.expire(6)
    assert await listed() == sorted(UNFINISHED)
    assert (await log.put(replace(expired, version=0))).version != expired.version


@pytest.mark.parametrize("phase", [TransactionPhase.PREPARE_COMMIT, TransactionPhase.PREPARE_ABORT])
async def test_pending_offsets_are_resolved_by_the_prepared_state(metadata, phase):
    log, coordination = metadata.transactions, coordinated_by(1, await register(metadata, 1))
    for name in ("t", "replaced"):
        await create(metadata, (1,), name=name)
    await log.put(ONGOING)
    dropped = [replace(OFFSET, topic=name) for name in ("replaced", "missing")]
    for offsets in ([replace(OFFSET, offset=9), *dropped], [OFFSET]):
        assert await log.stage_offsets(ID, PRODUCER, "g", offsets, coordination)
    assert await log.pending_offsets("g") == {("t", 0), ("replaced", 0)}
    assert await log.pending_offsets("other") == set()
    await metadata.delete_topics(["replaced"])
    await create(metadata, (1,), name="replaced")
    assert await log.pending_offsets("g") == {("t", 0)}
    assert await metadata.fetch_offsets("g", None) == []

    await update(log, phase=phase)
    assert await log.pending_offsets("g") == set()
    is_committed = phase is TransactionPhase.PREPARE_COMMIT
    assert await metadata.fetch_offsets("g", None) == ([OFFSET] if is_committed else [])


async def test_only_the_producer_of_an_ongoing_transaction_stages_offsets(metadata):
    log, coordination = metadata.transactions, coordinated_by(1, await register(metadata, 1))
    await create(metadata, (1,))

    def stage(producer=PRODUCER):
        return log.stage_offsets(ID, producer, "g", [OFFSET], coordination)

    assert not await stage()
    await log.put(ONGOING)
    assert not await stage(PRODUCER._replace(epoch=0))
    for phase in TransactionPhase:
        await update(log, phase=phase, has_offsets=phase is not TransactionPhase.ONGOING)
        assert not await stage()
    await update(log, phase=TransactionPhase.ONGOING, has_offsets=True)
    await stop(metadata, 1)
    with pytest.raises(PreconditionError):
        await stage()
    assert await log.pending_offsets("g") == set()
