"""Contract tests of the methods that have a default, and their comparison with those defaults."""

from dataclasses import replace
from itertools import product

import builders
from aquifer_core.capabilities.bulk_deletion import DeletionStep
from aquifer_core.capabilities.segment_listings import segments_from
from contract.remote_log_metadata.running import FAR
from contract.remote_log_metadata.steps import (
    DELETED,
    DELETING,
    FINISHED,
    STARTED,
    Manager,
    brought_to,
    listed,
    tip,
)
from fixtures.metadata.plain_plugin import plain_plugin


class DefaultsContract:
    async def test_a_listing_begins_at_any_offset(self, rlmm: Manager) -> None:
        partition = tip()
        for start in (0, 100, 100, 200, 300):
            await rlmm.add_remote_log_segment_metadata(
                builders.remote_segment(partition, start, start + 99)
            )
        await brought_to(rlmm, builders.remote_segment(partition, 300, 399), DELETED)
        for first, starts in (
            (0, [0, 100, 100, 200, 300]),
            (100, [100, 100, 200, 300]),
            (101, [200, 300]),
            (301, []),
        ):
            found = [each async for each in rlmm.list_remote_log_segments_from(partition, first)]
            assert [each.start_offset for each in found] == starts
            assert [each async for each in segments_from(rlmm, partition, first)] == found

    async def test_a_bulk_step_is_taken_for_all_segments_or_declined(self, rlmm: Manager) -> None:
        partition = tip()
        segments = [
            await brought_to(rlmm, builders.remote_segment(partition, start, start + 9))
            for start in (0, 10, 20)
        ]
        step = DeletionStep(state=DELETING, reason="retention", event_timestamp_ms=1)
        ids = [segment.segment_id.id for segment in segments[:2]]
        expected = DELETING if await rlmm.record_deletions(partition, ids, step) else FINISHED
        states = [segment.state for segment in await listed(rlmm, partition)]
        assert states == [expected, expected, FINISHED]

    async def test_the_defaults_give_the_same_answers(self, rlmm: Manager) -> None:
        """They differ only where a default says that it does not know."""
        partition, defaults = tip(), plain_plugin(rlmm)
        for start, end, epochs, state in [
            (0, 9, {0: 0}, FINISHED),
            (2, 7, {0: 2}, FINISHED),
            (5, 19, {0: 5}, FINISHED),
            (20, 29, {0: 20, 2: 25}, FINISHED),
            (30, 39, {2: 30}, FINISHED),
            (40, 49, {2: 40}, DELETING),
            (50, 59, {2: 50}, FINISHED),
            (60, 69, {2: 60}, STARTED),
        ]:
            segment = builders.remote_segment(
                partition, start, end, segment_leader_epochs=epochs, segment_size_bytes=1000
            )
            await brought_to(rlmm, segment, state)
        offsets = (0, 6, 24, 25, 40, 55, 60)
        for epoch, offset, max_bytes in product((0, 2), offsets, (0, 1001, FAR)):
            own = await rlmm.segment_run(partition, epoch, offset, max_bytes)
            default = await defaults.segment_run(partition, epoch, offset, max_bytes)
            assert default == replace(own, may_have_transactions=True), (epoch, offset, max_bytes)
        for offset in offsets:
            assert [
                each async for each in rlmm.list_remote_log_segments_from(partition, offset)
            ] == [each async for each in defaults.list_remote_log_segments_from(partition, offset)]
        await rlmm.update_earliest_log_offset(partition, 5, 2)
        own_start = await rlmm.recorded_log_start(partition)
        assert await defaults.recorded_log_start(partition) == replace(own_start, leader_epoch=None)
