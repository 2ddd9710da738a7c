"""When the lease keeper stands in for the event loop."""

import threading

from aquifer_coordinator.adapters import lease_keeper
from aquifer_coordinator.adapters.lease_keeper import STUCK_S, Claim, LeaseKeeper
from aquifer_coordinator.adapters.ownership import Ownership
from aquifer_coordinator.domain.shard import ShardOptions, ShardPorts
from aquifer_core.journal.store import LEASE_S, ShardClaim
from fixtures.coordinator.commits import KEYS
from fixtures.coordinator.journals import LoopClock, MemoryJournal, MemoryMirror

CLAIM = Claim("a", "a:1", "", "", ShardClaim(frozenset(), {}))


def renewals(seconds, note):
    """The times of the keeper's renewals, if the event loop calls `note` with the keeper and the time."""
    now_s, renewed = 0.0, []
    keeper = LeaseKeeper(lambda _: renewed.append(now_s), lambda: now_s)
    while now_s < seconds:
        note(keeper, now_s)
        keeper.check()
        now_s += 0.5
    return renewed


def test_a_loop_that_renews_in_time_and_a_standby_get_no_help():
    assert not renewals(60, lambda keeper, now_s: now_s % 1 or keeper.note(CLAIM))
    assert not renewals(60, lambda keeper, now_s: now_s or keeper.note(None))


def test_a_busy_loop_keeps_its_lease_and_a_stuck_one_loses_it():
    renewed = renewals(60, lambda keeper, now_s: now_s or keeper.note(CLAIM))

    assert all(
        later - each < LEASE_S / 2 for each, later in zip([0, *renewed], renewed, strict=False)
    )
    assert LEASE_S < renewed[-1] < STUCK_S


async def test_an_owners_claim_is_repeated_while_its_event_loop_is_blocked(monkeypatch):
    monkeypatch.setattr(lease_keeper, "_CHECK_S", 0.01)
    journal, claims, is_renewed, times_s = MemoryJournal(KEYS), [], threading.Event(), [0.0]
    keeper = LeaseKeeper(
        lambda claim: (claims.append(claim), is_renewed.set()), lambda: times_s[-1]
    )
    ports = ShardPorts(
        store=journal, mirror=MemoryMirror(), get_transaction=None, clock=LoopClock()
    )

    async with Ownership(
        journal, lambda _: ports, lambda: "a:1", ShardOptions(), keeper=keeper
    ) as owner:
        await owner.shard(0)
        times_s.append(LEASE_S / 2)

        assert is_renewed.wait(60)
        [claim] = claims
        assert claim[:4] == (journal.info.owner, "a:1", "", "")
        assert not claim.shards.wanted
