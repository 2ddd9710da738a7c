from aquifer_broker.protocol.client import Client
from aquifer_broker.tiering.reads.hot_traffic import HotTraffic


class _Clock:
    def __init__(self) -> None:
        self.now_s = 100.0

    def __call__(self) -> float:
        return self.now_s


def _client() -> Client:
    return Client(host="127.0.0.1", port=1, listener="PLAINTEXT")


def test_traffic_stays_hot_for_the_given_window() -> None:
    clock = _Clock()
    hot = HotTraffic(clock)
    assert not hot.is_within(1000)
    hot.seen()
    clock.now_s += 1
    assert hot.is_within(1)
    clock.now_s += 0.1
    assert not hot.is_within(1)


def test_local_reads_are_not_hot_right_after_remote_reads() -> None:
    """A consumer of many partitions that catches up would throttle itself."""
    clock = _Clock()
    hot, catching_up, other = HotTraffic(clock), _client(), _client()
    hot.fetched(catching_up, local=True, remote=True)
    clock.now_s += 9
    hot.fetched(catching_up, local=True, remote=False)
    assert not hot.is_within(1)
    hot.fetched(other, local=False, remote=False)
    assert not hot.is_within(1)
    hot.fetched(other, local=True, remote=False)
    assert hot.is_within(1)

    clock.now_s += 5
    hot.fetched(catching_up, local=True, remote=False)
    assert hot.is_within(1)
