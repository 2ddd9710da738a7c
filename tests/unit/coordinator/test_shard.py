"""One owner's decisions, and the limits of its memory."""

import asyncio
from dataclasses import replace

import pytest
from aquifer_coordinator.domain import shard as shard_module
from aquifer_core.cluster_metadata.transactions import (
    ProducerIdentity,
    Transaction,
    TransactionPhase,
)
from aquifer_core.errors import InvalidRequestError, UnavailableError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.commits import Code, EndRequest
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.following import Position
from aquifer_core.journal.logs import NO_LOG, log_key
from aquifer_core.journal.placeholder import encoded_coordinates
from fixtures.coordinator.commits import EPOCH_MS, KEYS, TOPIC_ID, commit_of
from fixtures.coordinator.world import in_world

ONGOING = Transaction(
    transactional_id="x",
    producer=ProducerIdentity(1, 0),
    timeout_ms=1,
    phase=TransactionPhase.ONGOING,
    partitions=frozenset({TopicIdPartition(TOPIC_ID, "t", 0)}),
)


def transactional(sequence=0):
    return commit_of(producer=1, sequence=sequence, transactional=True)


def lower(monkeypatch, name, most):
    monkeypatch.setattr(shard_module, name, replace(getattr(shard_module, name), most=most))


async def outcomes(process, *commits, **ids):
    return [each[:2] for each in await process.commit(*commits, **ids)]


@in_world
async def test_a_malformed_placeholder_leaves_no_trace_of_its_request(world):
    owner, good = await world.start(), commit_of()

    with pytest.raises(InvalidRequestError, match="no batch of the request was ordered"):
        await owner.commit(good, good._replace(placeholder=good.placeholder[::-1]))

    assert await outcomes(owner, commit_of(count=2), good) == [(0, 0), (0, 2)]


@in_world
async def test_only_files_between_the_floor_and_the_clusters_epoch_are_ordered(world):
    owner, journal = await world.start(), world.journal
    journal.next_epoch()
    now = journal.wal_epoch
    epochs = (now, now + 1, 2**63 - 1, now - 3 * EPOCH_MS, now - 3 * EPOCH_MS + 1)

    results = await outcomes(owner, *(commit_of(wal_epoch=each) for each in epochs))

    assert results == [(0, 0), *[(Code.REQUEST_TIMED_OUT, -1)] * 3, (0, 1)]
    assert journal.history[-1].wal_epoch == now


@in_world
async def test_an_unknown_log_is_never_started(world):
    owner, keys = await world.start(), [log_key(TOPIC_ID, 99), NO_LOG]
    shard = await owner.shard()

    results = await owner.commit(*map(commit_of, keys))
    results += await shard.end_transaction(keys, EndRequest(1, 0, 0, 0, True))

    assert {each.error_code for each in results} == {Code.UNKNOWN_TOPIC_OR_PARTITION}
    assert await shard.sync(keys, mirrored=False) == [-1, -1]
    assert not shard.sequencer.logs


@in_world
async def test_a_batch_waits_for_its_predecessor_at_another_broker(world):
    """DL-58: a producer whose requests pass through different brokers keeps its order."""
    owner = await world.start()
    first, second = (commit_of(producer=1, sequence=each) for each in (0, 1))
    plain = commit_of(KEYS[1])
    after = {"has_predecessor": True, "predecessor": encoded_coordinates(plain.placeholder)}
    later, late = (commit_of(KEYS[1])._replace(**after) for _ in range(2))
    late = late._replace(is_last_try=True)

    assert await outcomes(owner, second, later, late) == [(-2, -1), (-2, -1), (56, -1)]

    results = await outcomes(owner, first, second, plain, later, late)
    assert results == [(0, 0), (0, 1), (0, 0), (0, 1), (56, -1)]


@pytest.mark.parametrize(
    ("state", "code"),
    [
        (ONGOING, Code.NONE),
        (None, Code.INVALID_PRODUCER_ID_MAPPING),
        (InvalidRequestError("the id has a NUL"), Code.INVALID_PRODUCER_ID_MAPPING),
        (replace(ONGOING, partitions=frozenset()), Code.TRANSACTION_ABORTABLE),
        (replace(ONGOING, phase=TransactionPhase.PREPARE_ABORT), Code.TRANSACTION_ABORTABLE),
        (replace(ONGOING, producer=ProducerIdentity(1, 1)), Code.INVALID_PRODUCER_EPOCH),
    ],
)
@in_world
async def test_a_transaction_begins_only_if_its_coordinator_will_end_it(world, state, code):
    """DL-59"""
    owner, world.transactions["x"] = await world.start(), state

    results = await owner.commit(transactional(), commit_of(), ids={1: "x"})

    assert [each.error_code for each in results] == [code, Code.NONE]


@in_world
async def test_a_transaction_is_read_once_and_needs_its_id(world):
    """DL-59"""
    owner, world.transactions["x"] = await world.start(), ONGOING
    assert await outcomes(owner, transactional()) == [(Code.INVALID_PRODUCER_ID_MAPPING, -1)]

    for sequence in (0, 2):
        results = await outcomes(owner, *map(transactional, (sequence, sequence + 1)), ids={1: "x"})
        assert results == [(0, sequence), (0, sequence + 1)]

    assert owner.calls["transaction"] == 1


@in_world
async def test_a_marker_that_overtakes_the_check_makes_it_count_for_nothing(world):
    """DL-59: the batch would open a transaction that no marker ends."""
    owner, batch = await world.start(), transactional()

    async def end_meanwhile(_name):
        del world.transaction
        await (await owner.shard()).end_transaction(KEYS[:1], EndRequest(1, 0, 0, 0, False))
        return ONGOING

    world.transaction = end_meanwhile
    world.transactions["x"] = replace(ONGOING, phase=TransactionPhase.PREPARE_ABORT)

    assert await outcomes(owner, batch, ids={1: "x"}) == [(Code.EARLY, -1)]
    assert await outcomes(owner, batch, ids={1: "x"}) == [(Code.TRANSACTION_ABORTABLE, -1)]


@in_world
async def test_a_marker_does_not_decide_an_earlier_transaction_whose_own_is_lost(world):
    """DL-60"""
    owner, world.transactions["x"] = await world.start(), ONGOING
    await owner.commit(transactional(), ids={1: "x"})
    end = (await owner.shard()).end_transaction

    assert (await end(KEYS[:1], EndRequest(1, 2, 0, 1, True)))[0].error_code == 47
    assert (await end(KEYS[:1], EndRequest(1, 1, 0, 0, True)))[0][:2] == (0, 1)


@in_world
async def test_a_producer_expires_by_the_time_of_its_last_append(world):
    await asyncio.sleep(1_000)
    owner = await world.start(producer_id_expiration_ms=20_000)
    await owner.commit(commit_of(producer=1, sequence=0))
    producers = (await owner.shard()).sequencer.logs[KEYS[0]].producers
    await owner.checkpoint()
    assert producers.get(1)

    await asyncio.sleep(21)
    await owner.commit(commit_of(producer=2, sequence=0))
    await owner.checkpoint()

    assert [each.producer_id for each in producers.entries()] == [2]


@in_world
async def test_bounds_only_rise_and_only_by_the_latest_home(world):
    owner = await world.start()
    await owner.commit(commit_of(count=10))
    steps = [
        (Bounds(2, 3, 5, 0), Bounds(2, 3, 5, 0)),
        (Bounds(1, 9, 9, 1), Bounds(2, 3, 5, 0)),
        (Bounds(2, 11, 11, 1), Bounds(2, 3, 5, 0)),
        (Bounds(3, -1, -7, 9), Bounds(3, 3, 5, 0)),
    ]
    for proposed, expected in steps:
        await owner.follow(Position(KEYS[0], 10, bounds=proposed))
        await owner.checkpoint()
        assert world.journal.stored[KEYS[0]].bounds == expected


@in_world
async def test_with_await_mirror_nothing_is_revealed_before_the_bucket_has_it(world):
    owner = await world.start(await_mirror=True)
    await asyncio.sleep(2)
    owner.cut.add("put")
    committed = asyncio.create_task(owner.commit(commit_of()))
    await asyncio.sleep(3)
    assert not committed.done()
    assert (await owner.follow(Position(KEYS[0], 0)))[0].end_offset == 0

    owner.cut.clear()

    assert (await committed)[0].base_offset == 0
    assert world.mirror.rounds() == world.journal.history


@in_world
async def test_with_await_mirror_a_stalled_upload_is_repeated_under_another_name(world):
    owner, stalled = await world.start(await_mirror=True), []
    await asyncio.sleep(2)

    async def put(name, rounds, put=world.mirror.put):
        if not stalled:
            stalled.append((name, rounds))
            await asyncio.Event().wait()
        await put(name, rounds)

    world.mirror.put = put
    async with asyncio.timeout(2):
        assert await outcomes(owner, commit_of()) == [(0, 0)]
    [(name, rounds)] = stalled
    assert (name in world.mirror.stored, world.mirror.stored[name.repeat]) == (False, rounds)

    await put(name, rounds)
    await owner.kill()
    await asyncio.sleep(30)
    assert await outcomes(await world.start(await_mirror=True), commit_of()) == [(0, 1)]
    assert world.mirror.rounds() == world.journal.history


@pytest.mark.parametrize("cut", ["put", "checkpoint", "checkpoint response"])
@in_world
async def test_a_journal_that_cannot_be_saved_is_back_pressure(world, monkeypatch, cut):
    lower(monkeypatch, "COORDINATOR_BACKLOG", 1_000)
    monkeypatch.setattr(shard_module, "_CHECKPOINT_BYTES", 500)
    owner = await world.start()
    owner.cut.add(cut)
    await owner.commit(*(commit_of() for _ in range(10)))

    for _ in range(100):
        with pytest.raises(UnavailableError, match="check PostgreSQL and the object store"):
            await owner.commit(commit_of())
        await asyncio.sleep(0.03)
    assert owner.calls[cut.split()[0]] < 25

    owner.cut.clear()
    await asyncio.sleep(5)
    assert await outcomes(owner, commit_of()) == [(0, 10)]


@in_world
async def test_waiting_batches_are_limited(world, monkeypatch):
    lower(monkeypatch, "COORDINATOR_WAITING", 30)
    owner = await world.start()

    requests = (owner.commit(commit_of()) for _ in range(5))
    results = await asyncio.gather(*requests, return_exceptions=True)

    assert [type(each) for each in results] == [list] * 3 + [UnavailableError] * 2
    assert await outcomes(owner, commit_of()) == [(0, 3)]


@in_world
async def test_results_are_limited_and_go_with_the_floor(world, monkeypatch):
    """DL-63: the coordinator's state is finite."""
    lower(monkeypatch, "COORDINATOR_RESULTS", 500)
    owner, _ = await world.start(), await world.start()
    await owner.commit(old := commit_of(), commit_of())
    with pytest.raises(UnavailableError, match="WAL epoch"):
        await owner.commit(commit_of())

    await world.pass_epochs(3)

    [tail] = [tail for each in world.processes.values() for tail in each.ownership.followed]
    assert (await owner.shard()).sequencer.results.size_bytes == tail.results.size_bytes == 0
    assert not tail.rounds
    assert await outcomes(owner, old) == [(Code.REQUEST_TIMED_OUT, -1)]


@in_world
async def test_logs_leave_memory_unless_they_are_followed_or_unsaved(world):
    owner = await world.start()
    logs = (await owner.shard()).sequencer.logs
    await owner.commit(*(commit_of(key, producer=1, sequence=0) for key in KEYS[:3]))
    await owner.checkpoint()
    del world.journal.stored[KEYS[2]]
    owner.cut.add("checkpoint")
    await owner.commit(commit_of(KEYS[3]))

    for _ in range(5):
        await owner.follow(Position(KEYS[0], 1))
        await asyncio.sleep(50)

    assert logs.keys() == {KEYS[0], KEYS[3]}
    again = (commit_of(key, producer=1, sequence=0) for key in KEYS[1:3])
    assert await outcomes(owner, *again) == [(0, 0), (Code.UNKNOWN_TOPIC_OR_PARTITION, -1)]


@pytest.mark.parametrize("is_replayed", [False, True])
@in_world
async def test_a_chunk_keeps_the_epoch_of_a_file_that_came_late(world, is_replayed):
    """DL-64: rule J6."""
    owner, now = await world.start(), world.journal.wal_epoch
    await owner.commit(commit_of(), commit_of(wal_epoch=now - EPOCH_MS), commit_of())
    if is_replayed:
        await owner.kill()
        world.journal.expires_s = 0
        owner = await world.start()

    await owner.checkpoint()

    [chunk] = world.journal.stored_chunks[KEYS[0]]
    assert (chunk.first_wal_epoch, chunk.last_wal_epoch) == (now - EPOCH_MS, now)


@in_world
async def test_an_idle_shard_raises_its_floor_seldom(world):
    """DL-64: files that were never committed still become deletable."""
    owner, journal = await world.start(), world.journal
    await owner.commit(commit_of())
    busy_epoch = journal.wal_epoch
    await world.pass_epochs(3)
    assert journal.info.floor == busy_epoch
    owner.calls.clear()

    await world.pass_epochs(12)

    assert journal.info.floor == busy_epoch + 12 * EPOCH_MS
    assert (owner.calls["put"], owner.calls["checkpoint"]) == (2, 2)
    assert len(journal.kept) == 1
