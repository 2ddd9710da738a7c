"""A command waits for moves for as long as they advance, and no longer."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from aquifer_admin.cluster.lookup import no_such_broker
from aquifer_admin.moves import execution
from aquifer_admin.moves.progress import MoveInProgress


@pytest.mark.parametrize(
    ("sizes", "is_given_up"),
    [([9, 8, 7], False), ([None] * 3, False), ([9, 9], True), ([9, 10], True), ([0, 0], True)],
)
async def test_a_move_that_comes_no_closer_is_given_up(monkeypatch, sizes, is_given_up):
    fields = {"topic": "t", "partition": 0, "original_replicas": [1], "target_replicas": [2]}
    polls = [
        [MoveInProgress(**fields, waiting_for=[2], remaining_bytes=each, blocked_by=None)]
        for each in sizes
    ]
    monkeypatch.setattr(execution, "read_moves", AsyncMock(side_effect=[*polls, []]))
    monkeypatch.setattr(execution, "_POLL_S", 0)
    monkeypatch.setattr(execution, "_PATIENCE_S", -1)
    session = SimpleNamespace(metadata=AsyncMock())
    left = await execution.await_moves(session, [polls[0][0].name], lambda _: None)
    assert ["no closer" in move.blocked_by for move in left] == [True] * is_given_up


@pytest.mark.parametrize(
    ("registered", "hint"),
    [([3, 1], "the brokers are [1, 3]"), ([], "none is, so start the brokers")],
)
def test_an_unknown_broker_is_refused_with_a_remedy(registered, hint):
    assert no_such_broker(2, registered).message == f"broker 2 is not registered; {hint}"
