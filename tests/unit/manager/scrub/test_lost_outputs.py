"""The loss of a merged segment costs nothing while its inputs or its leader have the records."""

from dataclasses import replace

import pytest
from aquifer_core.errors import PreconditionError
from aquifer_core.remote_log.replacement import REPLACED_BROKER_ID
from aquifer_core.segment import RemoteLogSegmentMetadataUpdate, SegmentRewrite
from aquifer_core.state import RemoteLogSegmentState
from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskType
from aquifer_manager.domain.scrub.task import ScrubTask
from fixtures.manager.segments import Segment, batch
from fixtures.manager.tasks import TIP
from fixtures.manager.telemetry import NoTelemetry

THREE = [(0, 99), (100, 199), (200, 299)]


async def scrub(world, **options):
    task = ScrubTask(
        world.storage,
        world.metadata,
        world.healing,
        clock=world.clock,
        telemetry=NoTelemetry(),
        grace_ms=0,
    )
    return (await task.run(TaskKey(TIP, TaskType.SCRUB), heal=True, **options)).actions


async def move(world, segment, state, broker_id):
    await world.metadata.update_remote_log_segment_metadata(
        RemoteLogSegmentMetadataUpdate(
            segment_id=segment.segment_id, event_timestamp_ms=1, state=state, broker_id=broker_id
        )
    )


async def stored(world, **fields):
    segment = Segment(tip=TIP, batches=[batch(0), batch(299)], epochs={0: 0})
    metadata = replace(segment.metadata(), **fields)
    await world.storage.copy_log_segment_data(metadata, segment.data())
    return metadata


async def merged(world, **rewrite):
    world.roll(world.leading(), 3)
    await world.copy()
    inputs = [each async for each in world.metadata.list_remote_log_segments(TIP)]
    output = await stored(world, rewrite=SegmentRewrite(generation=1, **rewrite))
    await world.metadata.add_remote_log_segment_metadata(output)
    await move(world, output, RemoteLogSegmentState.COPY_SEGMENT_FINISHED, 1)
    for each in inputs:
        await move(world, each, RemoteLogSegmentState.DELETE_SEGMENT_STARTED, REPLACED_BROKER_ID)
    return inputs, output


async def test_inputs_outlast_a_lost_output_and_take_its_place_again(world):
    inputs, output = await merged(world)
    world.broker.logs[TIP].segments.clear()
    world.broker.logs[TIP].local_log_start_offset = 300
    await world.storage.delete_log_segment_data(output)

    with pytest.raises(PreconditionError, match="aquifer scrub --heal"):
        await world.expire()
    assert set(world.storage.segment_ids) == {each.segment_id for each in inputs}

    assert [each.healed for each in await scrub(world)] == [True]
    await world.expire()
    assert await world.finished() == THREE
    assert await world.nothing_dangles()
    assert not await scrub(world)


@pytest.mark.parametrize(
    ("compacted_below", "local", "healed", "after_accepting"),
    [(0, 3, True, THREE), (0, 2, False, THREE[1:]), (300, 3, False, [])],
)
async def test_the_leader_supplies_what_it_has_in_any_bounds(
    world, compacted_below, local, healed, after_accepting
):
    _, output = await merged(world, compacted_below=compacted_below)
    await world.expire()
    await world.storage.delete_log_segment_data(output)
    log = world.broker.logs[TIP]
    log.segments = log.segments[-local:]
    log.local_log_start_offset = log.segments[0].base_offset

    assert [each.healed for each in await scrub(world)] == [healed]
    await scrub(world, discard_lost=True)
    assert await world.finished() == after_accepting


async def test_an_orphan_in_a_gap_is_no_duplicate_of_the_segment_that_spans_it(world):
    world.roll(world.leading(), 3)
    await world.copy()
    late = await stored(world)
    await world.clock.sleep(120)
    [found] = await scrub(world, discard_lost=True, gaps=[range(150, 160)])
    assert (found.reason, found.healed) == ("MAY_BE_THE_ONLY_COPY", False)
    assert late.segment_id in world.storage.segment_ids
