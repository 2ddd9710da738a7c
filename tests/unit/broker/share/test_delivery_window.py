"""The delivery state machine of a share partition."""

import random
from collections import Counter

import pytest
from aquifer_broker.coordination.assigned.values import GroupError
from aquifer_broker.share.window import (
    Acknowledgement,
    AcknowledgeType,
    Batch,
    DeliverySettings,
    DeliveryWindow,
)

_, ACCEPT, RELEASE, REJECT, RENEW = AcknowledgeType
SETTINGS = DeliverySettings(lock_ms=10, delivery_limit=3, max_locks=20)
LOG = [Batch(first, first + 9) for first in range(0, 50, 10)]


def acquire(window, member="m", count=10, log=LOG, **options):
    if (offset := window.next_offset()) is None:
        return []
    batches = [each for each in log if each.last >= offset]
    return window.acquire(member, offset, batches, max_records=count, now_ms=0, **options)


@pytest.fixture
def window():
    return DeliveryWindow(0, (), SETTINGS)


def test_window_is_bounded_and_acknowledgements_are_atomic(window):
    assert acquire(window, count=3, exact=True) == [(0, 2, 1)]
    assert acquire(window, "n", 99) == [(3, 19, 1)]
    with pytest.raises(GroupError):
        window.acknowledge("m", [(0, 2, ACCEPT), (3, 3, ACCEPT)], 0)
    assert acquire(window) == []
    window.fit(25, 50)
    assert acquire(window, count=1) == [(25, 29, 1)]


def test_locks_expire_unless_renewed_and_the_last_attempt_is_alone(window):
    acquire(window)
    window.acknowledge("m", [(0, 4, RENEW)], 9)
    window.expire(10)
    assert acquire(window, "n", 5) == [(5, 9, 2)]
    window.release("n")
    assert acquire(window, "n") == [(5, 5, 3)]
    window.release("n")
    assert (window.exhausted, window.next_offset()) == (1, 6)


@pytest.mark.parametrize("seed", range(20))
def test_every_record_is_finished_once_across_gaps_and_reloads(window, seed):
    rng = random.Random(seed)
    log = [Batch(n, n + rng.randrange(6), rng.random() < 0.8) for n in range(2, 150, 6)]
    pending = {n for first, last, deliverable in log if deliverable for n in range(first, last + 1)}
    held, failures = {}, Counter()
    for _ in range(1000):
        member = rng.choice("mn")
        for first, last, count in acquire(window, member, 4, log, exact=rng.random() < 0.5):
            for offset in range(first, last + 1):
                assert offset in pending - held.keys()
                assert count == failures[offset] + 1
                held[offset] = member
        if rng.random() < 0.05:
            window, held = DeliveryWindow(window.start_offset, window.snapshot(), SETTINGS), {}
        if held:
            offset, kind = rng.choice(list(held)), rng.choice([ACCEPT, REJECT, RELEASE, RELEASE])
            window.acknowledge(held.pop(offset), [(offset, offset, kind)], 0)
            failures[offset] += 1
            if kind is not RELEASE or failures[offset] == SETTINGS.delivery_limit:
                pending.remove(offset)
    assert (pending, window.start_offset) == (set(), log[-1].last + 1)


def held_batch(records):
    made = DeliveryWindow(0, (), DeliverySettings(lock_ms=10, delivery_limit=5, max_locks=100))
    made.acquire("m", 0, [Batch(0, records - 1)], max_records=1, now_ms=0)
    return made


@pytest.mark.parametrize(("member", "last"), [("m", 2**62), ("other", 5)])
def test_a_refused_acknowledgement_leaves_the_ranges_as_they_were(member, last):
    made = held_batch(10)
    before = made.snapshot()
    accepted = [Acknowledgement(1, 1, ACCEPT), Acknowledgement(3, last, ACCEPT)]
    with pytest.raises(GroupError):
        made.acknowledge(member, accepted, 0)
    assert made.snapshot() == before


def test_acknowledgements_cannot_split_a_window_without_limit():
    made = held_batch(30_000)
    every_other = [Acknowledgement(n, n, AcknowledgeType.ACCEPT) for n in range(1, 30_000, 2)]
    with pytest.raises(GroupError, match="exceed the limit of 20,000"):
        made.acknowledge("m", every_other, 0)
    made.acknowledge("m", every_other[:9_999], 0)
    between = [Acknowledgement(n, n, AcknowledgeType.ACCEPT) for n in range(0, 19_998, 2)]
    made.acknowledge("m", between, 0)
    assert made.start_offset == 19_998
