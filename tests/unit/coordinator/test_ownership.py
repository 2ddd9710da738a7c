"""Leases, takeovers and handovers, and a database that went back."""

import asyncio
import copy
from dataclasses import replace

import pytest
from aquifer_core.errors import NotLeaderError, UnavailableError
from aquifer_core.journal.commits import Code
from aquifer_core.journal.following import Position
from aquifer_core.journal.rounds import Head
from aquifer_core.journal.store import LEASE_S
from fixtures.coordinator.commits import KEYS, commit_of, offsets_in
from fixtures.coordinator.world import in_world


@in_world
async def test_a_standby_reads_no_round_when_it_takes_over_and_knows_every_result(world):
    """DL-57: a resend gets its first result from the next owner."""
    owner, standby = await world.start(), await world.start()
    commits = [commit_of(), commit_of(producer=1, sequence=0), commit_of(producer=1, sequence=0)]
    commits.append(commit_of(producer=1, sequence=7)._replace(is_last_try=True))
    commits.append(commit_of()._replace(log_append_time=True))
    results = await owner.commit(*commits[:2])
    await owner.checkpoint()
    results += await owner.commit(*commits[2:])
    assert [each[:2] for each in results] == [(0, 0), (0, 1), (0, 1), (45, -1), (0, 2)]
    await asyncio.sleep(3)
    with pytest.raises(NotLeaderError):
        await standby.shard()
    assert standby.calls.pop("round") == len(world.journal.history)

    await owner.kill()
    await asyncio.sleep(LEASE_S + 2)

    assert await standby.commit(*commits) == results
    assert (await standby.commit(commit_of()))[0].base_offset == 3
    assert not standby.calls["round"]


@in_world
async def test_a_handover_leaves_nothing_to_replay_and_names_the_standby(world):
    owner, standby = await world.start(), await world.start()
    await owner.commit(commit_of())
    waiting = asyncio.create_task(owner.follow(max_wait_s=1000))
    await asyncio.sleep(0.01)

    await owner.stop()

    [info] = (await world.journal.describe()).shards
    assert (info.owner, info.address) == ("", standby.address)
    assert info.checkpoint_sequence == info.head.sequence
    assert world.mirror.rounds() == world.journal.history
    assert (await standby.commit(commit_of()))[0].base_offset == 1
    assert waiting.result() == []
    with pytest.raises(NotLeaderError):
        await owner.shard()


@pytest.mark.parametrize("cut", ["put", "checkpoint", "release"])
@in_world
async def test_a_handover_ends_although_a_step_fails(world, cut):
    owner, standby = await world.start(), await world.start()
    owner.cut.add(cut)
    await owner.commit(commit_of())

    await owner.stop()
    await asyncio.sleep(LEASE_S + 3)

    assert (await standby.commit(commit_of()))[0].base_offset == 1
    await standby.checkpoint()
    assert world.mirror.rounds() == world.journal.history


@in_world
async def test_an_owner_that_was_paused_beyond_its_lease_states_nothing(world):
    old, new = await world.start(), await world.start()
    shard = await old.shard()
    old.is_moving.clear()
    requests = asyncio.gather(
        shard.commit([commit_of()], {}), shard.sync(KEYS, mirrored=False), return_exceptions=True
    )
    await asyncio.sleep(LEASE_S + 2)
    assert (await new.commit(commit_of(count=5)))[0].base_offset == 0

    old.is_moving.set()

    assert [type(each) for each in await requests] == [NotLeaderError] * 2
    await asyncio.sleep(3)
    assert not world.journal.is_outdated
    assert old.ownership.followed


@in_world
async def test_a_takeover_that_was_overtaken_does_not_mark_the_database(world):
    world.cut.add("objects")
    slow = await world.start()
    slow.cut.add("claim")
    slow.is_moving.clear()
    world.cut.clear()
    await asyncio.sleep(LEASE_S + 1)
    await (await world.start()).commit(commit_of())
    await asyncio.sleep(2)

    slow.is_moving.set()
    await asyncio.sleep(3)

    assert slow.calls["require_round"]
    assert not world.journal.is_outdated


@in_world
async def test_an_owner_refuses_requests_during_an_outage_and_continues_after_it(world):
    owner = await world.start()
    await owner.commit(commit_of())
    world.cut.add("everything")
    await asyncio.sleep(LEASE_S + 2)
    with pytest.raises(UnavailableError, match="lease cannot be renewed"):
        await owner.commit(commit_of())
    with pytest.raises(UnavailableError):
        await owner.ownership.probe()

    world.cut.clear()
    await asyncio.sleep(3)

    await owner.ownership.probe()
    assert (await owner.commit(commit_of()))[0].base_offset == 1


@pytest.mark.parametrize("finder", ["owner", "successor"])
@in_world
async def test_a_database_that_lost_a_round_is_marked_and_the_mirror_has_the_round(world, finder):
    owner = await world.start()
    backup = copy.deepcopy(vars(world.journal))
    owner.cut.add("put")
    await owner.commit(commit_of())
    written = world.journal.history
    owner.cut.clear()
    if finder == "successor":
        await owner.stop()

    vars(world.journal).update(backup)
    process = owner if finder == "owner" else await world.start()
    await asyncio.sleep(LEASE_S + 3)

    assert world.journal.is_outdated
    assert world.mirror.rounds() == written
    with pytest.raises((NotLeaderError, UnavailableError)):
        await process.commit(commit_of())
    await process.ownership.probe()


@pytest.mark.parametrize("lost", [0, 1, 2], ids=["first", "middle", "last"])
@in_world
async def test_a_journal_with_a_hole_is_not_served_and_says_why(world, lost):
    owner = await world.start()
    for _ in range(3):
        await owner.commit(commit_of())
    await owner.kill()
    del world.journal.kept[lost]

    successor = await world.start()
    await asyncio.sleep(LEASE_S + 3)

    with pytest.raises(UnavailableError, match="lacks a round"):
        await successor.commit(commit_of())
    assert "aquifer metadata rebuild" in world.journal.info.problem


@in_world
async def test_a_log_that_the_rounds_do_not_continue_is_not_served(world):
    owner = await world.start()
    await owner.commit(commit_of())
    await owner.kill()
    world.journal.stored[KEYS[0]] = world.journal.stored[KEYS[0]]._replace(end_offset=7)

    successor = await world.start()
    await asyncio.sleep(LEASE_S + 3)

    with pytest.raises(UnavailableError, match="at offset 0, not at its end 7"):
        await successor.commit(commit_of())


@in_world
async def test_owner_and_standby_forget_a_journal_that_a_rebuild_replaced(world):
    processes, journal = [await world.start(), await world.start()], world.journal
    await processes[0].commit(old := commit_of())
    await asyncio.sleep(3)
    head = Head(1 << 40, b"r" * 16)

    journal.stored[KEYS[0]] = journal.stored[KEYS[0]]._replace(end_offset=9)
    journal.kept, journal.expires_s = [], 0
    journal.info = replace(
        journal.info, head=head, checkpoint_sequence=head.sequence, floor=journal.wal_epoch
    )
    journal.next_epoch()
    await asyncio.sleep(5)

    for each in sorted(processes, key=lambda each: each.address != journal.info.address):
        results = await each.commit(old, commit_of(wal_epoch=journal.wal_epoch))
        assert results[0].error_code == Code.REQUEST_TIMED_OUT
        assert results[1].base_offset == 9 + (len(world.processes) == 1)
        await each.stop()


@in_world
async def test_a_version_from_another_owner_does_not_hide_entries(world):
    owner = await world.start()
    [first] = await owner.follow(Position(KEYS[0], 0))
    await owner.commit(commit_of())
    await owner.stop()

    [update] = await (await world.start()).follow(Position(KEYS[0], 0, first.version))

    assert offsets_in(update.entries) == [0]
