"""Coordinators that share several shards, while they come, go and fail."""

import asyncio
from collections import Counter

import pytest
from aquifer_core.errors import NotLeaderError, UnavailableError
from aquifer_core.journal.commits import Code
from aquifer_core.journal.entries import Kind
from aquifer_core.journal.store import LEASE_S
from fixtures.coordinator.commits import EPOCH_MS, FIRST_EPOCH, KEYS, commit_of
from fixtures.coordinator.journals import MemoryShards
from fixtures.coordinator.world import in_world

BALANCED_S = 12


async def start(world, shards, processes):
    world.journal = MemoryShards(shards)
    started = [await world.start() for _ in range(processes)]
    await asyncio.sleep(BALANCED_S)
    return started


def owner_of(world, shard):
    return world.processes[world.journal.parts[shard].info.address]


def terms(world):
    return [each.info.term for each in world.journal.parts]


async def counts(world):
    shards = (await world.journal.describe()).shards
    assert all(each.owner for each in shards)
    return sorted(Counter(each.address for each in shards).values())


async def write(world, shard):
    [result] = await owner_of(world, shard).commit(commit_of(KEYS[shard]), shard=shard)
    return result.base_offset


@in_world
async def test_shards_spread_as_coordinators_come_and_go(world):
    await start(world, 4, 1)
    for offset, expected in enumerate(([2, 2], [1, 1, 2], [1, 1, 1, 1], [1, 1, 1, 1])):
        assert [await write(world, shard) for shard in range(4)] == [offset] * 4
        before = terms(world)
        await world.start()
        await asyncio.sleep(BALANCED_S)
        assert await counts(world) == expected
        assert sum(terms(world)) - sum(before) == (2, 1, 1, 0)[offset]

    for expected in ([1, 1, 1, 1], [1, 1, 2], [2, 2], [4]):
        before = terms(world)
        leaving = len((process := owner_of(world, 0)).ownership.served)
        await process.stop()
        await asyncio.sleep(BALANCED_S)
        assert await counts(world) == expected
        assert sum(terms(world)) - sum(before) == leaving
    assert [await write(world, shard) for shard in range(4)] == [4] * 4


@in_world
async def test_only_one_standby_reads_a_shard_and_a_crash_stops_no_other(world):
    processes = await start(world, 3, 3)
    sent = commit_of(KEYS[1])
    results = await owner_of(world, 1).commit(sent, shard=1)
    await asyncio.sleep(3)
    assert [len(each.ownership.followed) for each in processes] == [1, 1, 1]

    before = terms(world)
    await owner_of(world, 1).kill()
    assert [await write(world, 0), await write(world, 2)] == [0, 0]
    await asyncio.sleep(LEASE_S + 1.5)

    assert await owner_of(world, 1).commit(sent, shard=1) == results
    assert terms(world) == [before[0], before[1] + 1, before[2]]


@in_world
async def test_a_shard_moves_only_to_a_process_that_has_read_its_journal(world):
    [first] = await start(world, 2, 1)
    await write(world, 1)
    world.cut.add("rounds")
    await world.start()
    await asyncio.sleep(BALANCED_S)
    assert len(first.ownership.served) == 2

    world.cut.clear()
    await asyncio.sleep(BALANCED_S)
    assert await counts(world) == [1, 1]


@in_world
async def test_a_damaged_shard_costs_no_coordinator_its_others(world):
    [first] = await start(world, 3, 1)
    for _ in range(2):
        await write(world, 1)
    await first.kill()
    del world.journal.parts[1].kept[-1]
    await world.start(), await world.start()
    await asyncio.sleep(LEASE_S + BALANCED_S)
    before = terms(world)

    await asyncio.sleep(90)

    assert terms(world) == before
    assert [bool(each.info.problem) for each in world.journal.parts] == [False, True, False]
    assert [await write(world, 0), await write(world, 2)] == [0, 0]


@in_world
async def test_a_new_shard_mirrors_its_floor_before_it_acknowledges_and_refuses_old_files(world):
    world.journal = MemoryShards(2)
    world.cut.add("put")
    process = await world.start()
    assert await write(world, 0) == 0
    waiting = asyncio.create_task(write(world, 1))
    await asyncio.sleep(3)
    assert not waiting.done()

    world.cut.clear()
    assert await waiting == 0
    first = world.journal.parts[1].history[0]
    assert next(first.entries())[1][0] == Kind.FLOOR
    assert any(name.shard == 1 for name in world.mirror.stored)
    world.cut.add("put")
    assert await write(world, 1) == 1
    old = commit_of(KEYS[1], wal_epoch=FIRST_EPOCH - 3 * EPOCH_MS)
    assert (await process.commit(old, shard=1))[0].error_code == Code.REQUEST_TIMED_OUT


@pytest.mark.parametrize("finder", ["owner", "successor"])
@in_world
async def test_a_database_that_lost_a_whole_shard_is_marked(world, finder):
    [process] = await start(world, 2, 1)
    await write(world, 1)
    if finder == "successor":
        await process.stop()

    world.journal.parts.pop()
    if finder == "successor":
        await world.start()
    await asyncio.sleep(3)

    assert world.journal.is_outdated


@pytest.mark.parametrize("seed", range(8))
@in_world
async def test_resent_batches_keep_their_one_offset_while_shards_move(world, seed):
    await start(world, 4, 2)
    world.loss, is_running = 0.01, True

    async def produce(shard):
        offsets = []
        while is_running:
            commit = commit_of(KEYS[shard])
            while True:
                try:
                    [result] = await owner_of(world, shard).commit(commit, shard=shard)
                    break
                except NotLeaderError, UnavailableError, KeyError:
                    await asyncio.sleep(0.2)
            offsets.append(result.base_offset)
            await asyncio.sleep(0.3)
        return offsets

    producers = asyncio.gather(*map(produce, range(4)))
    for _ in range(10):
        process = world.rng.choice(list(world.processes.values()))
        steps = [world.start, world.start, process.stop, process.kill]
        await world.rng.choice(steps if len(world.processes) > 1 else steps[:1])()
        await asyncio.sleep(world.rng.uniform(0, BALANCED_S))
    world.loss, is_running = 0.0, False

    for offsets in await producers:
        assert offsets == list(range(len(offsets)))
    await asyncio.sleep(60)
    shares = await counts(world)
    assert len(shares) == min(4, len(world.processes))
    assert shares[-1] - shares[0] <= 1
    assert not world.journal.is_outdated
