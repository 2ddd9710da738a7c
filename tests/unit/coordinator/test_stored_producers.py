"""What checkpoints and takeovers cost when logs have many producers."""

import asyncio

import pytest
from aquifer_coordinator.domain import log as log_module
from aquifer_core.journal.commits import Code, EndRequest
from aquifer_core.journal.following import Position
from aquifer_core.producers.state import ProducerState
from fixtures.coordinator.commits import FIRST_EPOCH, KEYS, commit_of, snapshot_with
from fixtures.coordinator.journals import brief
from fixtures.coordinator.world import in_world

ROW_BYTES, HEADER_BYTES = 46, 10


def seed(world, key, count, time_ms=FIRST_EPOCH):
    producers = snapshot_with(range(count), time_ms)
    world.journal.stored[key] = world.journal.stored[key]._replace(producers=producers)


def corrupt(world, key):
    log = world.journal.stored[key]
    world.journal.stored[key] = log._replace(producers=log.producers[:-1])
    return log.producers[:-1]


def stored(world, key):
    snapshot = world.journal.stored[key].producers
    return ProducerState.from_snapshot(0, snapshot) if snapshot else ProducerState()


def hold_reads(world):
    """Makes reads of whole snapshots wait for the returned event, and lists their keys."""
    released, keys_read, read = asyncio.Event(), [], world.journal.logs

    async def logs(shard, keys):
        keys_read.extend(keys)
        await released.wait()
        return await read(shard, keys)

    async def brief_logs(shard, keys):
        return [log._replace(producers=brief(log.producers)) for log in await read(shard, keys)]

    world.journal.logs, world.journal.brief_logs = logs, brief_logs
    return released, keys_read


@in_world
async def test_a_checkpoint_has_only_the_producers_that_changed(world):
    seed(world, KEYS[0], 5_000)
    owner = await world.start()

    for new in range(5_000, 5_003):
        await owner.commit(commit_of(producer=new, sequence=0))
        await owner.checkpoint()
    await owner.commit(commit_of())
    await owner.checkpoint()

    checkpoints = world.journal.checkpoints
    assert not any(each.logs for each in checkpoints)
    sizes = [len(log.producers) for each in checkpoints for log in each.amended]
    assert sizes == [HEADER_BYTES + ROW_BYTES] * 3 + [0]
    assert len(stored(world, KEYS[0])) == 5_003


@in_world
async def test_outdated_entries_stay_in_proportion_and_rewrites_within_a_budget(world, monkeypatch):
    monkeypatch.setattr(log_module, "_BUDGET_BYTES", 1)
    for key in KEYS:
        seed(world, key, 100)
    owner = await world.start()

    for sequence in range(1, 80):
        await owner.commit(*(commit_of(key, producer=1, sequence=sequence) for key in KEYS))
        await owner.checkpoint()
        assert all(len(log.producers) < 250 * ROW_BYTES for log in world.journal.stored.values())

    rewrites = [len(each.logs) for each in world.journal.checkpoints]
    assert max(rewrites) == 1
    assert len(KEYS) <= sum(rewrites) <= 4 * len(KEYS)
    assert {stored(world, key).peek(1).last_sequence for key in KEYS} == {79}


@in_world
async def test_a_takeover_serves_other_logs_while_it_loads_producers_once(world):
    for key in KEYS[:2]:
        seed(world, key, 1_000)
    owner = await world.start()
    [first] = await owner.commit(commit_of(producer=7, sequence=1))
    await owner.kill()
    world.journal.expires_s = 0
    released, keys_read = hold_reads(world)
    owner = await world.start()
    again = commit_of(producer=7, sequence=1)._replace(is_last_try=True)

    assert len(await owner.follow(*(Position(key, 0) for key in KEYS))) == len(KEYS)
    others = commit_of(), commit_of(KEYS[2], producer=7, sequence=0)
    results = await owner.commit(again, *others)
    assert [each.error_code for each in results] == [Code.EARLY, Code.NONE, Code.NONE]
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(5):
            await (await owner.shard()).end_transaction(KEYS[:1], EndRequest(7, 0, 0, 0, True))
    released.set()
    await asyncio.sleep(0.1)

    assert await owner.commit(again) == [first]
    await owner.checkpoint()
    assert keys_read == KEYS[:1]
    assert stored(world, KEYS[0]).peek(7).last_sequence == 1


@pytest.mark.parametrize("count", [3, 100])
@in_world
async def test_corrupt_producers_stop_only_their_log(world, count):
    seed(world, KEYS[0], count)
    corrupt(world, KEYS[0])
    owner = await world.start()

    results = await owner.commit(*(commit_of(key, producer=1, sequence=0) for key in KEYS[:2]))
    markers = await (await owner.shard()).end_transaction(KEYS[:2], EndRequest(1, 0, 0, 0, True))

    for outcomes in (results, markers):
        assert [result.error_code for result in outcomes] == [Code.NOT_ENOUGH_REPLICAS, Code.NONE]
    await asyncio.sleep(2)
    assert "corrupt producers" in world.journal.info.problem


@pytest.mark.parametrize("count", [3, 100])
@in_world
async def test_corrupt_producers_stop_no_takeover_or_checkpoint(world, count):
    seed(world, KEYS[0], count)
    owner = await world.start()
    await owner.commit(*(commit_of(key, producer=500, sequence=0) for key in KEYS[:2]))
    await owner.kill()
    world.journal.expires_s = 0
    corrupt(world, KEYS[0])
    owner = await world.start()

    await owner.checkpoint()

    assert world.journal.info.checkpoint_sequence == world.journal.info.head.sequence
    assert [world.journal.stored[key].end_offset for key in KEYS[:2]] == [1, 1]
    assert [len(world.journal.stored_chunks[key]) for key in KEYS[:2]] == [1, 1]
    assert stored(world, KEYS[1]).peek(500)


@in_world
async def test_producers_that_a_checkpoint_could_not_update_are_never_used_again(world):
    """They lack the replayed batches, so a later owner that could read them would accept duplicates."""
    seed(world, KEYS[0], 100)
    owner = await world.start()
    await owner.commit(commit_of(producer=500, sequence=0))
    await owner.kill()
    world.journal.expires_s = 0
    read = world.journal.logs

    async def garbled(shard, keys):
        return [log._replace(producers=log.producers[:-1]) for log in await read(shard, keys)]

    world.journal.logs = garbled
    owner = await world.start()
    await owner.checkpoint()
    await owner.kill()
    world.journal.expires_s, world.journal.logs = 0, read
    owner = await world.start()

    [result] = await owner.commit(commit_of(producer=500, sequence=0))

    assert result.error_code == Code.NOT_ENOUGH_REPLICAS


@in_world
async def test_corrupt_producers_keep_no_others_from_expiring(world):
    for key in KEYS[:3]:
        seed(world, key, 3 if key == KEYS[0] else 100)
    damaged = [corrupt(world, key) for key in KEYS[:2]]
    await world.start(producer_id_expiration_ms=20_000)

    await asyncio.sleep(125)

    assert [world.journal.stored[key].producers for key in KEYS[:3]] == [*damaged, b""]


@in_world
async def test_producers_expire_in_logs_that_get_no_batches(world):
    seed(world, KEYS[0], 1_000)
    seed(world, KEYS[1], 3)
    owner = await world.start(producer_id_expiration_ms=20_000)
    await owner.commit(commit_of(KEYS[2], producer=1, sequence=0))

    await asyncio.sleep(125)

    assert [log.producers for log in world.journal.stored.values()] == [b""] * len(KEYS)
    rounds = len(world.journal.history)
    await asyncio.sleep(125)
    assert len(world.journal.history) == rounds


@in_world
async def test_followers_at_one_offset_share_the_encoding_of_an_update(world, monkeypatch):
    encoded, encode = [], log_module.encode_update
    monkeypatch.setattr(
        log_module, "encode_update", lambda *fields: encoded.append(fields) or encode(*fields)
    )
    owner = await world.start()
    await owner.commit(commit_of())

    updates = [await owner.follow(Position(KEYS[0], 0), session=each) for each in range(3)]

    assert updates == [updates[0]] * 3
    assert len(encoded) == 1
