"""What copies receive."""

import asyncio
from dataclasses import replace

import pytest
from aquifer_coordinator.domain import feed
from aquifer_core.errors import ConcurrentUpdateError, UnavailableError
from aquifer_core.journal.entries import Bounds
from aquifer_core.journal.following import Position
from fixtures.coordinator.commits import KEYS, commit_of, offsets_in
from fixtures.coordinator.journals import now_s
from fixtures.coordinator.world import in_world


async def owner_with_chunks(world, keys, count):
    """Each log gets chunks of two batches with two records, then one batch in memory."""
    owner = await world.start()
    for _ in range(count):
        await owner.commit(*(commit_of(key, 2) for key in keys * 2))
        await owner.checkpoint()
    await owner.commit(*(commit_of(key, 2) for key in keys))
    return owner


@in_world
async def test_only_written_entries_are_sent_and_they_are_repeated_until_confirmed(world):
    owner = await world.start()
    [empty] = await owner.follow(Position(KEYS[0], 0))
    owner.cut.add("append")
    committed = asyncio.create_task(owner.commit(commit_of()))
    assert await owner.follow(Position(KEYS[0], 0, empty.version), max_wait_s=1) == []
    assert await owner.follow(Position(KEYS[0], 0), session=2) == [empty]

    owner.cut.clear()
    [update] = await owner.follow(max_wait_s=10)

    assert offsets_in(update.entries) == [(await committed)[0].base_offset]
    assert await owner.follow() == [update]
    assert await owner.follow(Position(KEYS[0], 1, update.version)) == []


@in_world
async def test_new_copies_share_reads_and_begin_with_the_batch_that_holds_their_offset(world):
    owner = await owner_with_chunks(world, KEYS, 2)
    positions = [Position(key, offset) for key, offset in zip(KEYS, (0, 3, 4, 8), strict=True)]
    received = {key: [] for key in KEYS}

    while updates := await owner.follow(*positions):
        for each in updates:
            received[each.key] += offsets_in(each.entries)
        positions = [
            Position(each.key, received[each.key][-1] + 2, each.version) for each in updates
        ]

    assert list(received.values()) == [list(range(start, 10, 2)) for start in (0, 2, 4, 8)]
    assert owner.calls["chunks"] == 1


@in_world
async def test_a_copy_below_the_released_offset_gets_the_bounds_alone(world):
    owner = await owner_with_chunks(world, KEYS[:1], 2)
    await owner.follow(Position(KEYS[0], 10, bounds=Bounds(0, 0, 4, 0)))
    await owner.checkpoint()

    [update] = await owner.follow(Position(KEYS[0], 0), session=2)

    assert (update.version, update.bounds.released_offset, update.entries) == (-1, 4, b"")


@pytest.mark.parametrize("fault", ["first chunk", "all chunks", "deleted topic", "database"])
@in_world
async def test_unreadable_chunks_neither_spin_nor_hold_up_other_logs(world, fault):
    owner, journal = await owner_with_chunks(world, KEYS[:2], 2), world.journal
    chunks = journal.stored_chunks[KEYS[0]]
    if fault == "database":
        owner.cut.add("chunks")
    else:
        journal.stored_chunks[KEYS[0]] = chunks[1:] if fault == "first chunk" else []
    if fault == "deleted topic":
        del journal.stored[KEYS[0]]

    [other] = await owner.follow(Position(KEYS[0], 0), Position(KEYS[1], 8))
    assert other.key == KEYS[1]
    until_s = now_s() + 10
    while now_s() < until_s:
        assert await owner.follow(forgotten=[KEYS[1]], max_wait_s=10) == []
        assert owner.calls["chunks"] < 10
    assert ("lacks journal entries" in journal.info.problem) == ("chunk" in fault)

    journal.stored_chunks[KEYS[0]] = chunks
    owner.cut.clear()
    [update] = await owner.follow(max_wait_s=10)
    assert offsets_in(update.entries) == [0, 2, 4, 6]
    await asyncio.sleep(2)
    assert not journal.info.problem


@in_world
async def test_sessions_are_limited_and_end_when_unused(world, monkeypatch):
    monkeypatch.setattr(feed, "COORDINATOR_SESSIONS", replace(feed.COORDINATOR_SESSIONS, most=1))
    owner = await world.start()
    await owner.follow(Position(KEYS[0], 0))
    with pytest.raises(UnavailableError, match="Brokers that follow"):
        await owner.follow(session=2)

    await asyncio.sleep(62)

    shard = await owner.shard()
    assert not shard.feed.is_followed(KEYS[0])
    with pytest.raises(ConcurrentUpdateError):
        await shard.follow(1, [], [], opens=False, max_wait_s=0)
    assert await owner.follow(session=2) == []


@in_world
async def test_a_session_has_one_waiting_request(world):
    owner = await world.start()
    requests = [asyncio.create_task(owner.follow(max_wait_s=10)) for _ in range(3)]

    await asyncio.sleep(1)

    assert [each.done() for each in requests] == [True, True, False]
    await requests[2]


@pytest.mark.parametrize(("brokers", "most_responses"), [(8, None), (30, 12), (200, 6)])
@in_world
async def test_many_brokers_get_several_rounds_in_a_response_and_few_get_each(
    world, brokers, most_responses
):
    owner, responses = await world.start(), []

    async def follow(session, update):
        while update.end_offset < 20:
            position = Position(KEYS[0], update.end_offset, update.version)
            [update] = await owner.follow(position, session=session, max_wait_s=10)
            if not session:
                responses.append(offsets_in(update.entries))

    async with asyncio.TaskGroup() as tasks:
        for session in range(brokers):
            [update] = await owner.follow(Position(KEYS[0], 0), session=session)
            tasks.create_task(follow(session, update))
        await asyncio.sleep(1)
        for _ in range(20):
            await asyncio.gather(owner.commit(commit_of()), asyncio.sleep(0.05))

    assert [offset for offsets in responses for offset in offsets] == list(range(20))
    assert responses[0] == [0]
    assert len(responses) <= most_responses if most_responses else len(responses) == 20


@in_world
async def test_among_many_brokers_one_that_catches_up_or_cannot_wait_is_not_held_back(
    world, monkeypatch
):
    owner = await world.start()
    for session in range(2, 100):
        await owner.follow(session=session)
    await owner.commit(*map(commit_of, KEYS))
    monkeypatch.setattr(feed, "_RESPONSE_BYTES", 1)
    positions, started_s = [Position(key, 0) for key in KEYS], now_s()

    for key in KEYS:
        [update] = await owner.follow(*positions, max_wait_s=10)
        assert update.key == key
        positions = [Position(key, update.end_offset, update.version)]
    assert await owner.follow(Position(KEYS[0], 0))

    assert now_s() == started_s
