"""A store that answers no write is found out, and one that is slow or loses one connection is not."""

import pytest
from aquifer_storage.adapters.open_writes import OpenWrites

PATIENCE_S = 8


class Store:
    def __init__(self):
        self.now_s = 0
        self.writes = OpenWrites(lambda: self.now_s)

    def is_stalled_after(self, seconds):
        self.now_s += seconds
        return self.writes.stall(PATIENCE_S) is not None


@pytest.fixture
def store():
    return Store()


@pytest.mark.parametrize(("size_bytes", "allowed_s"), [(0, 8), (4 << 20, 24)])
def test_a_write_gets_time_for_its_bytes(store, size_bytes, allowed_s):
    assert not store.is_stalled_after(1000)
    store.writes.begin("a", size_bytes)
    assert not store.is_stalled_after(allowed_s)
    assert store.is_stalled_after(1)
    store.writes.end("a", is_answered=True)
    assert not store.is_stalled_after(0)


def test_a_write_that_was_overtaken_is_no_outage(store):
    store.writes.begin("stuck", 0)
    store.writes.begin("repeated", 0)
    store.writes.end("repeated", is_answered=True)
    assert not store.is_stalled_after(30)
    store.writes.end("stuck", is_answered=False)
    store.writes.begin("next", 0)
    assert not store.is_stalled_after(1)


@pytest.mark.parametrize(
    ("failed_after_s", "retried_after_s", "is_stalled"),
    [(30, 1, True), (30, 3600, False), (1, 1, False)],
)
def test_only_a_recent_timeout_counts_against_the_next_write(
    store, failed_after_s, retried_after_s, is_stalled
):
    store.writes.begin("first", 100 << 20)
    assert not store.is_stalled_after(failed_after_s)
    store.writes.end("first", is_answered=False)
    assert not store.is_stalled_after(retried_after_s)
    store.writes.begin("retry", 100 << 20)
    assert store.is_stalled_after(0) is is_stalled
