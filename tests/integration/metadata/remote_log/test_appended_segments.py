"""A rebuild records in bulk only what overlaps no recorded segment."""

import builders
from aquifer_core.runtime.clock import SystemClock
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.recovery.appended_segments import SqlRebuiltSegments
from sqlalchemy import text


async def test_a_segment_that_returns_to_a_gap_is_left_to_single_writes(metadata_database):
    """Only those hide the copies that it covers. Otherwise a lookup behind such a copy finds nothing."""
    signal, partition = ChangeSignal(metadata_database), builders.topic_id_partition()
    rebuilt = SqlRebuiltSegments(metadata_database, signal, SystemClock(), lambda: "")

    async def is_appended(*ranges):
        run = [builders.remote_segment(partition, start, end, {0: start}) for start, end in ranges]
        return await rebuilt.append([run]) == [0]

    assert await is_appended((0, 99), (200, 299))
    # A completed recovery does this, so that the leader copies the gap again.
    await metadata_database.execute(text("UPDATE remote_log_epoch SET highest_offset = 99"))

    assert not await is_appended((100, 399))
    assert not await is_appended((250, 399))
    assert await is_appended((300, 399))
