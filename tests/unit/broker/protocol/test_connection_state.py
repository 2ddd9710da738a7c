"""Backpressure bounds memory per connection and in total."""

import random
import struct
import time
import tracemalloc

import pytest
from aquifer_broker.protocol.budget import ResponseBudget
from aquifer_broker.protocol.connection import ConnectionState
from aquifer_broker.protocol.request_budget import RequestBudget
from aquifer_core.runtime.limits import WeightedSemaphore

MIB = 1024 * 1024


class Connection:
    """A connection state, and a socket that is read only while the state wants bytes."""

    def __init__(self, budget: RequestBudget, sender: str = "") -> None:
        self.resumed = 0
        self.unread = memoryview(b"")
        self.state = ConnectionState(
            max_request_bytes=100 * MIB, budget=budget, resume=self._resume
        )
        self.state.sender = sender

    def _resume(self) -> None:
        self.resumed += 1

    def receive(self, data: bytes = b"", most: int = 100 * MIB) -> bool:
        """Whether anything was read."""
        if data:
            self.unread = memoryview(bytes(self.unread) + data)
        left = most
        while self.unread and self.state.wants_bytes and left:
            buffer = self.state.buffer()
            size = min(len(buffer), len(self.unread), left)
            buffer[:size] = self.unread[:size]
            self.state.received(size)
            self.unread, left = self.unread[size:], left - size
        return left < most

    def begin(self, size: int, sent: int) -> None:
        self.receive(struct.pack(">i", size) + bytes(sent))

    def answer_one(self) -> int:
        """The size of the request; 0 if none is complete."""
        frame = self.state.next_frame()
        if frame is None:
            return 0
        self.state.release(len(frame))
        self.state.done()
        return len(frame)


def new_budget(capacity: int) -> RequestBudget:
    return RequestBudget(WeightedSemaphore(capacity))


def frame(size: int) -> bytes:
    return struct.pack(">i", size) + bytes(size)


def test_requests_keep_arrival_order() -> None:
    connection = Connection(new_budget(1000))
    connection.receive(struct.pack(">i", 1) + b"a" + struct.pack(">i", 1) + b"b")
    frames = [connection.state.next_frame() for _ in range(3)]
    assert [bytes(each) if each is not None else None for each in frames] == [b"a", b"b", None]


def test_reading_pauses_on_full_queue_and_resumes() -> None:
    connection = Connection(new_budget(1_000_000))
    while connection.state.wants_bytes:
        connection.receive(frame(10))
    assert connection.resumed == 0
    connection.answer_one()
    assert connection.resumed == 1
    assert connection.state.wants_bytes


def test_announcing_a_request_takes_neither_budget_nor_memory() -> None:
    budget = new_budget(256 * MIB)
    tracemalloc.start()
    try:
        connections = [Connection(budget) for _ in range(100)]
        for number, connection in enumerate(connections):
            connection.begin(MIB if number % 2 else 100 * MIB, 1)
            connection.receive(b"x")
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < MIB
    assert budget.memory.used == 0


@pytest.mark.parametrize("size", [MIB, 100 * MIB])
def test_stalled_senders_hold_about_what_they_sent(size: int) -> None:
    budget = new_budget(16 * MIB)
    connections = [Connection(budget) for _ in range(50)]
    tracemalloc.start()
    try:
        for connection in connections:
            connection.begin(size, 70_000)
            connection.unread = memoryview(b"")
        held_bytes, _ = tracemalloc.get_traced_memory()
        assert budget.memory.used == 50 * 70_000
        for connection in connections:
            connection.state.close()
        left_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert held_bytes < 50 * 200_000 + 4 * MIB
    assert left_bytes < 100_000
    assert (budget.memory.used, budget.preallocated_bytes) == (0, 0)


def test_an_ordinary_request_is_received_in_one_buffer() -> None:
    connection = Connection(new_budget(256 * MIB))
    connection.begin(MIB, 70_000)
    buffer = connection.state.buffer()
    assert len(buffer) == MIB - 70_000
    connection.receive(bytes(len(buffer)))
    received = connection.state.next_frame()
    assert received is not None
    assert received.obj is buffer.obj


@pytest.mark.parametrize("size", [65_532, 65_533, 200_000, 2 * MIB + 1, 5 * MIB])
def test_a_request_larger_than_the_budget_arrives_whole(size: int) -> None:
    connection = Connection(new_budget(1000))
    payload = random.Random(size).randbytes(size)
    connection.receive(struct.pack(">i", size) + payload)
    assert connection.state.next_frame() == payload


def test_a_request_over_the_budget_waits_until_others_are_answered() -> None:
    budget = new_budget(300_000)
    first, with_turn, third = (Connection(budget) for _ in range(3))
    for connection in (first, with_turn, third):
        connection.receive(frame(200_000))
    assert not third.state.wants_bytes
    assert budget.memory.used == 400_000
    first.answer_one()
    assert not third.state.wants_bytes
    with_turn.answer_one()
    assert third.resumed == 1
    third.receive()
    assert third.answer_one() == 200_000
    assert budget.memory.used == 0


def test_large_requests_leave_room_for_ordinary_ones() -> None:
    budget = new_budget(26 * MIB)
    stalled = [Connection(budget) for _ in range(5)]
    for connection in stalled:
        connection.begin(10 * MIB, 9 * MIB)
    producers = [Connection(budget) for _ in range(5)]
    for producer in producers:
        producer.receive(frame(MIB))
    assert [producer.answer_one() for producer in producers] == [MIB] * 5
    assert [each.state.holds_up_others for each in stalled] == [True, True, False, False, False]


def test_reading_ahead_takes_at_most_half_of_the_budget() -> None:
    """The request in progress may be a long poll, or its client muted."""
    budget = new_budget(8 * MIB)
    for connection in [Connection(budget) for _ in range(10)]:
        connection.receive(frame(10))
        connection.state.next_frame()
        connection.receive(frame(MIB) * 3)
        assert not connection.state.holds_up_others
    assert 3 * MIB < budget.memory.used < 4.2 * MIB


def test_a_sender_with_many_waiting_requests_is_not_served_ahead_of_others() -> None:
    budget = new_budget(MIB)
    many, other = [Connection(budget, "many") for _ in range(10)], Connection(budget, "other")
    for connection in (*many, other):
        connection.receive(frame(MIB))
    many[1].answer_one()
    many[2].receive()
    many[2].answer_one()
    assert other.state.wants_bytes


def test_a_trickle_is_no_progress() -> None:
    budget = new_budget(MIB)
    slow, waiting = Connection(budget), Connection(budget)
    slow.begin(16 * MIB, 2 * MIB)
    waiting.begin(16 * MIB, 2 * MIB)
    before_s = time.monotonic()
    slow.receive(bytes(1000))
    assert slow.state.is_stalled_since(before_s)
    assert not waiting.state.is_stalled_since(before_s)
    slow.receive(bytes(MIB))
    assert not slow.state.is_stalled_since(before_s)


@pytest.mark.parametrize("seed", range(20))
def test_interleaved_requests_all_complete_in_bounded_memory(seed: int) -> None:
    """Some connections close on the way. The budget fills up with parts of requests."""
    chance, budget = random.Random(seed), new_budget(4 * MIB)
    left = {}
    for number in range(12):
        connection = Connection(budget, str(number % 3))
        left[connection] = chance.choices([10, 70_000, MIB, 3 * MIB], k=3)
        connection.unread = memoryview(b"".join(map(frame, left[connection])))
    while left:
        moved = False
        for connection in chance.sample(list(left), len(left)):
            moved |= connection.receive(most=chance.randrange(1, 400_000))
            assert budget.memory.used < (4 + 3 + 1 + 1) * MIB
            if (chance.random() < 0.3 or not moved) and (size := connection.answer_one()):
                assert size == left[connection].pop(0)
                moved = True
            if not left[connection] or chance.random() < 0.005:
                connection.state.close()
                del left[connection]
                moved = True
        assert moved
    assert (budget.memory.used, budget.ordinary_turn.used, budget.large_turn.used) == (0, 0, 0)
    assert (budget.waiting, budget.memory.waiting, budget.preallocated_bytes) == (set(), 0, 0)


def test_fetch_budget_shrinks_to_a_floor() -> None:
    budget = ResponseBudget(1000, floor_bytes=100)
    assert budget.grant(5000) == 1000
    budget.hold(950)
    assert budget.grant(5000) == 100
    budget.release(950)
    assert budget.grant(500) == 500
