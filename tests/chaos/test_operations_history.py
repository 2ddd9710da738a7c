"""A short run of random operations on three shards; tests/soak has the long ones."""

import pytest
from history.operations.backfills import backfill
from history.operations.run import run_operations
from history.operations.schedule import Step, random_steps

# Its load is paced by the clock.
pytestmark = [pytest.mark.wide, pytest.mark.alone]

KINDS = {
    "add_broker",
    "convert",
    "delete_and_undelete",
    "lose_segment_object",
    "kill",
    "roll_database_back",
}


@pytest.mark.timeout(900)
async def test_every_record_is_served_after_operations_and_database_rollbacks(tmp_path):
    rounds = list(random_steps("mixed", 529, 11, KINDS))
    drawn = [step.operation.__name__ for each in rounds for step in each]
    assert (set(drawn), drawn.count("roll_database_back")) == (KINDS, 2)
    rounds[-1].append(Step(backfill, "replica", 1))

    # The leases outlast the stalls of a busy machine.
    assert await run_operations(tmp_path, "mixed", rounds, lease_s=15, shards=3) == {}
