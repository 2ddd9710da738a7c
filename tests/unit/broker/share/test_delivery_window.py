"""The delivery state machine of a share partition."""

import random
from collections import Counter

import pytest
from aquifer_broker.coordination.assigned.values import GroupError
from aquifer_broker.share.window import AcknowledgeType, Batch, DeliverySettings, DeliveryWindow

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
