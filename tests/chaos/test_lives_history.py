"""One round in the lives of a few topics, without faults; tests/soak has the long runs."""

import pytest
from history.operations.lives.run import run_lives

KINDS = {
    "convert",
    "cancel_conversion",
    "change_policy",
    "delete_records",
    "delete_and_restore",
    "restore_segments",
    "read",
}


@pytest.mark.timeout(600)
async def test_no_topic_loses_a_record_or_regains_an_erased_key(tmp_path):
    assert await run_lives(tmp_path, "disks", 1, 1, KINDS, topics=6) == {}
