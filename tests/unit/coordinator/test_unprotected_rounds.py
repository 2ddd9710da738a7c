"""A round that the database is not known to keep is revealed only once the mirror has it."""

import asyncio

import pytest
from aquifer_core.errors import NotLeaderError
from aquifer_core.journal.following import Position
from aquifer_core.journal.rounds import decode_rounds
from fixtures.coordinator.commits import KEYS, commit_of
from fixtures.coordinator.journals import now_s
from fixtures.coordinator.world import in_world

PUT_S = 0.2


async def unprotected_owner(world):
    world.journal.is_protected = False
    owner = await world.start()
    await asyncio.sleep(2)
    return owner


async def served_end(owner):
    return (await owner.follow(Position(KEYS[0], 0)))[0].end_offset


def slow_down(world, delay_s=lambda: PUT_S):
    async def put(name, rounds, put=world.mirror.put):
        await asyncio.sleep(delay_s())
        await put(name, rounds)

    world.mirror.put = put


@in_world
async def test_each_round_follows_what_the_database_says_of_it(world):
    owner = await world.start()
    owner.cut.add("put")
    assert (await owner.commit(commit_of()))[0].base_offset == 0

    world.journal.is_protected = False
    exposed = asyncio.create_task(owner.commit(commit_of()))
    await asyncio.sleep(1)
    world.journal.is_protected = True
    later = asyncio.create_task(owner.commit(commit_of()))
    await asyncio.sleep(3)

    assert (exposed.done(), later.done(), await served_end(owner)) == (False, False, 1)
    owner.cut.clear()
    assert [(await each)[0].base_offset for each in (exposed, later)] == [1, 2]
    assert world.mirror.rounds() == world.journal.history


@in_world
async def test_the_end_offset_is_known_while_the_store_is_down(world):
    owner = await unprotected_owner(world)
    await owner.commit(commit_of())
    owner.cut.add("put")
    waiting = asyncio.create_task(owner.commit(commit_of()))
    await asyncio.sleep(1)

    assert await (await owner.shard()).sync(KEYS[:1], mirrored=False) == [1]

    await owner.kill()
    with pytest.raises(NotLeaderError):
        await waiting


@in_world
async def test_a_new_owner_reveals_no_inherited_round_that_the_mirror_lacks(world):
    owner = await unprotected_owner(world)
    world.cut.add("put")
    waiting = asyncio.create_task(owner.commit(commit_of()))
    await asyncio.sleep(1)
    await owner.kill()
    await asyncio.gather(waiting, return_exceptions=True)
    successor = await world.start()
    await asyncio.sleep(10)

    with pytest.raises(Exception, match="takeover has failed"):
        await served_end(successor)

    world.cut.clear()
    await asyncio.sleep(5)
    assert await served_end(successor) == 1
    assert world.mirror.rounds() == world.journal.history


@in_world
async def test_uploads_that_end_in_any_order_leave_no_hole(world):
    owner = await unprotected_owner(world)
    slow_down(world, lambda: world.rng.uniform(0, 2 * PUT_S))

    async def commit(delay_s):
        await asyncio.sleep(delay_s)
        [result] = await owner.commit(commit_of())
        mirrored = world.mirror.rounds()
        assert mirrored == world.journal.history[: len(mirrored)]
        assert sum(key == KEYS[0] for e in mirrored for key, _ in e.entries()) > result.base_offset

    await asyncio.gather(*(commit(number / 30) for number in range(100)))

    assert any(len(decode_rounds(data)) > 1 for data in world.mirror.stored.values())


@pytest.mark.parametrize("shards", [1, 4])
@in_world
async def test_thirty_brokers_wait_for_one_upload_and_cause_no_more_than_their_own(world, shards):
    """Every broker commits four files a second to each shard. Times are virtual."""
    owner, waits_s = await unprotected_owner(world), []
    slow_down(world, lambda: 0.04)
    mirror, before = (await owner.shard()).journal.mirror, owner.calls["put"]

    async def broker(number):
        await asyncio.sleep(number / 120)
        for _ in range(20):
            began_s, mirror.shard_count = now_s(), shards
            await owner.commit(commit_of())
            waits_s.append(now_s() - began_s)
            await asyncio.sleep(0.25 - waits_s[-1])

    await asyncio.gather(*map(broker, range(30)))

    assert (owner.calls["put"] - before) * shards <= 1.05 * len(waits_s)
    # A call of this world takes up to 20 ms, and a round may wait for the one before it.
    assert sorted(waits_s)[len(waits_s) // 2] < 0.04 + 3 * 0.02
