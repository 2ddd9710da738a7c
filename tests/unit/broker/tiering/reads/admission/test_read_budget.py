"""Readers share the remote read capacity fairly."""

import random
from collections import Counter

import pytest
from aquifer_broker.tiering.reads.admission.budget import ReadBudget

_MAX_READS = 100


def _fill(budget: ReadBudget, reader: str, size_bytes: int = 1) -> int:
    """Takes reads until the reader has its share; returns their number."""
    taken = 0
    while budget.has_room(reader, size_bytes):
        budget.take(reader, size_bytes)
        taken += 1
    return taken


def test_single_reader_leaves_a_fifth_free() -> None:
    budget = ReadBudget(max_reads=_MAX_READS, budget_bytes=1 << 30)

    assert _fill(budget, "greedy") == 80
    assert _fill(budget, "second") > 10
    assert _fill(budget, "third") > 1


def test_bytes_are_shared_out_as_reads_are() -> None:
    budget = ReadBudget(max_reads=_MAX_READS, budget_bytes=50)

    assert _fill(budget, "greedy", size_bytes=5) == 8
    assert budget.reserved_bytes == 40
    assert _fill(budget, "second", size_bytes=5) >= 1


@pytest.mark.parametrize("readers", [2, 5, 10])
def test_greedy_readers_converge_to_equal_shares(readers: int) -> None:
    """One starts with its full share; they converge in any order of completions and requests."""
    budget = ReadBudget(max_reads=_MAX_READS, budget_bytes=1 << 30)
    names = [f"reader {number}" for number in range(readers)]
    chance = random.Random(1)
    under_way = ["reader 0"] * _fill(budget, "reader 0")
    seen: Counter[str] = Counter()
    for step in range(5000):
        budget.release(under_way.pop(chance.randrange(len(under_way))), 1)
        for name in chance.sample(names, readers):
            under_way += [name] * _fill(budget, name)
        if step >= 1000:
            seen.update(under_way)

    even = seen.total() / readers
    assert all(abs(seen[name] - even) < even / 4 for name in names)


def test_new_reader_is_admitted_while_there_is_capacity() -> None:
    budget = ReadBudget(max_reads=4, budget_bytes=100)
    for name in ("a", "b", "c"):
        budget.take(name, 1)

    assert not budget.is_full(1)
    assert not budget.has_its_share("d")


def test_single_read_may_exceed_total_capacity() -> None:
    budget = ReadBudget(max_reads=4, budget_bytes=100)

    assert not budget.is_full(1000)
    budget.take("a", 1000)
    assert budget.is_full(1)
    budget.release("a", 1000)
    assert (budget.reads, budget.reserved_bytes) == (0, 0)
