"""A partition whose start stays has bounded rows and summaries, however often its leader changes."""

import builders
from aquifer_core.runtime.clock import SystemClock
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.remote_log.manager import PostgresRemoteLogMetadataManager
from contract.remote_log_metadata.steps import brought_to, found


async def test_old_epochs_leave_the_summary_and_are_still_answered(metadata_database):
    rlmm = PostgresRemoteLogMetadataManager(
        metadata_database, ChangeSignal(metadata_database), clock=SystemClock(), trace_id=lambda: ""
    )
    partition = builders.topic_id_partition()

    async def copy(first, count):
        """Copies a segment in which each epoch has ten offsets."""
        epochs = {epoch: epoch * 10 for epoch in range(first, first + count)}
        end_offset = (first + count) * 10 - 1
        segment = builders.remote_segment(partition, first * 10, end_offset, epochs)
        return await brought_to(rlmm, segment)

    async def highest_offsets():
        [summary] = await rlmm.partition_summaries([(partition, None)])
        return summary.highest_offsets

    oldest = await copy(0, 50)
    for epoch in range(100, 140):
        await copy(epoch, 1)

    assert await highest_offsets() == {epoch: epoch * 10 + 9 for epoch in range(108, 140)}
    assert await rlmm.highest_offset_for_epoch(partition, 3) == 39
    assert await rlmm.highest_offset_for_epoch(partition, 70) is None
    assert await found(rlmm, partition, 3, 35) == oldest.segment_id

    await copy(70, 1)  # by a leader that has given up the later epochs
    assert (await highest_offsets())[70] == 709
