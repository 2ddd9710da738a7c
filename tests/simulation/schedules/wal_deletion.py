"""Rules W1 to W6 of docs/internals/wal.md. For each, a planted bug makes a schedule fail.

DL-9, DL-29, DL-39.
"""

import asyncio
import time
from functools import wraps

from aquifer_broker.peers.messages import RequestKind
from aquifer_client import GrpcRemoteLogMetadataManager
from aquifer_core.ids import KafkaUuid, RemoteLogSegmentId
from aquifer_core.segment import RemoteLogSegmentMetadata, RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState

from simulation.machine.world import world
from simulation.schedules.faults import METADATA
from simulation.schedules.stage import client_batch, schedule

# Broker 1 can neither replicate nor change the ISR, and broker 2 cannot remove it.
_ISOLATED = {(1, 2), (1, 3), (1, METADATA), (2, METADATA)}


def _must_lose_nothing(steps):
    """Registers steps that run on an open stage. The files are checked once their faults have ended."""

    @wraps(steps)
    async def play(stage):
        await stage.open()
        await steps(stage)
        stage.faults.held.clear()
        stage.faults.dropped.clear()
        await asyncio.sleep(10)
        stage.check_files()

    return schedule(play)


async def _delete_file_before_its_commit(stage):
    stage.faults.dropped.add(RequestKind.COMMIT_BATCHES)
    stage.send(3, client_batch())
    await asyncio.sleep(1)
    await stage.collect()
    assert stage.faults.uploads
    assert not stage.files


async def _collect_past_unreplicated_placeholder(stage):
    stage.faults.held |= _ISOLATED
    await stage.send(1, client_batch(), acks_all=False)
    await stage.collect()


@_must_lose_nothing
async def late_commit(stage):
    await _delete_file_before_its_commit(stage)


@_must_lose_nothing
async def late_commit_to_new_leader(stage):
    await _delete_file_before_its_commit(stage)
    await stage.elect(2)


@_must_lose_nothing
async def unreplicated_placeholder(stage):
    await _collect_past_unreplicated_placeholder(stage)


@_must_lose_nothing
async def former_leader_returns(stage):
    await _collect_past_unreplicated_placeholder(stage)
    await stage.elect(2)
    await stage.collect()
    await stage.elect(1)


@_must_lose_nothing
async def former_leader_wins_log_comparison(stage):
    await _collect_past_unreplicated_placeholder(stage)
    stage.crash(1)
    await stage.expire(1)
    await asyncio.sleep(3)
    await stage.collect()
    # Without the file, broker 1 would have to drop its placeholder by rule W7.
    assert stage.files
    stage.crash(2)
    stage.crash(3)
    stage.faults.fenced.clear()
    await stage.start(2, 3, 1)


@_must_lose_nothing
async def leader_with_an_old_floor_reports(stage):
    stage.faults.held.add((METADATA, 1))
    stage.faults.dropped.add(RequestKind.COMMIT_BATCHES)
    sent = stage.send(3, client_batch())
    await asyncio.sleep(1)
    await stage.collect()
    stage.faults.dropped.clear()
    assert (await sent).base_offset == 0


@_must_lose_nothing
async def deposed_leader_is_unaware(stage):
    stage.faults.held.add((METADATA, 1))
    await stage.elect(2)
    await stage.send(2, client_batch())
    await stage.collect()


@_must_lose_nothing
async def log_start_is_forgotten(stage):
    await stage.send(1, client_batch())
    stage.faults.held |= _ISOLATED
    world.failing_methods.add("UpdateEarliestLogOffset")
    await stage.inside(1, stage.log(1).increase_log_start_offset(1))
    await asyncio.sleep(2)
    await stage.collect()
    await stage.elect(2)


@_must_lose_nothing
async def tiering_leaves_a_gap(stage):
    log = stage.log(1)
    for _ in range(2):
        await stage.send(1, client_batch())
    await _record_segment(stage, offset=1)
    world.failing_methods.add("AddRemoteLogSegmentMetadata")
    await stage.inside(1, log.roll_active())
    log.update_highest_offset_in_remote_storage(1)
    await asyncio.sleep(2)
    await stage.collect()


async def _record_segment(stage, offset):
    """Tells the metadata service that a segment with one offset has been copied."""
    metadata, now_ms = GrpcRemoteLogMetadataManager(), int(time.time() * 1000)
    await metadata.configure({"endpoints": stage.cluster.endpoints("metadata")})
    segment_id = RemoteLogSegmentId(stage.topic.id_of(0), KafkaUuid.random())
    common = {"segment_id": segment_id, "broker_id": 1, "event_timestamp_ms": now_ms}
    await metadata.add_remote_log_segment_metadata(
        RemoteLogSegmentMetadata(
            start_offset=offset,
            end_offset=offset,
            max_timestamp_ms=now_ms,
            segment_size_bytes=100,
            segment_leader_epochs={0: offset},
            **common,
        )
    )
    await metadata.update_remote_log_segment_metadata(
        RemoteLogSegmentMetadataUpdate(state=RemoteLogSegmentState.COPY_SEGMENT_FINISHED, **common)
    )


@schedule
async def restored_database_does_not_lower_the_floor(stage):
    await stage.open()
    await _delete_file_before_its_commit(stage)
    await stage.metadata.rewrite("UPDATE cluster SET wal_epoch = 0, wal_floor = -1")
    await stage.elect(2)
    stage.faults.dropped.clear()
    await asyncio.sleep(5)
    await stage.send(3, client_batch(value=b"new"))
    stage.check_files()
    await asyncio.sleep(1)
    assert await stage.values(2) == [b"new"]
