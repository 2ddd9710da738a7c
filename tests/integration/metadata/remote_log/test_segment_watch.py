"""One stream for many partitions: loads, changes, resumption, and what each costs."""

from collections import defaultdict
from dataclasses import replace

import builders
import grpc
import pytest
from aquifer.metadata.v1 import segment_watch_service_pb2 as pb
from aquifer.metadata.v1.segment_watch_service_pb2_grpc import SegmentWatchServiceStub
from aquifer_core.bounds import services as bounds
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.runtime.clock import SystemClock
from aquifer_core.segment import RemoteLogSegmentMetadataUpdate
from aquifer_core.state import RemoteLogSegmentState
from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal
from aquifer_metadata.adapters.postgres.engine.history_tail import HistoryTail
from aquifer_metadata.adapters.postgres.remote_log.manager import PostgresRemoteLogMetadataManager
from aquifer_metadata.domain.segment_watch import Cursor
from fixtures.metadata.tiered_topics import seed_topics
from sqlalchemy import event, text

TOPIC_ID = KafkaUuid.random()
FINISHED = RemoteLogSegmentState.COPY_SEGMENT_FINISHED
DELETING = RemoteLogSegmentState.DELETE_SEGMENT_STARTED
DELETED = RemoteLogSegmentState.DELETE_SEGMENT_FINISHED
ENTRY = text("""
INSERT INTO remote_log_segment_event (topic_id, partition, version, timestamp_ms, reason, trace_id)
VALUES (gen_random_uuid(), :partition, 1, 1, '', '')
""")


def tip(number):
    return TopicIdPartition(TOPIC_ID, "orders", number)


@pytest.fixture
async def manager(metadata_database):
    """It sends no notifications, so other processes learn of its writes only by polling. A page has two rows."""
    signal = ChangeSignal(metadata_database)
    yield PostgresRemoteLogMetadataManager(
        metadata_database, signal, clock=SystemClock(), trace_id=lambda: "", page_size=2
    )
    await signal.__aexit__()


@pytest.fixture
async def channel(metadata_server):
    """A plain channel, since Aquifer's own expects one response to each request of a stream."""
    async with grpc.aio.insecure_channel(f"127.0.0.1:{metadata_server.port}") as opened:
        yield opened


async def copy(manager, number, start, **fields):
    segment = replace(builders.remote_segment(tip(number), start, start + 9), **fields)
    await manager.add_remote_log_segment_metadata(segment)
    await move(manager, segment, FINISHED)
    return segment


async def move(manager, segment, *states):
    for state in states:
        await manager.update_remote_log_segment_metadata(
            RemoteLogSegmentMetadataUpdate(
                segment_id=segment.segment_id, event_timestamp_ms=1, state=state, broker_id=1
            )
        )


async def caught_up(watch, count):
    """Reads until so many partitions have caught up, and returns the updates."""
    updates = []
    while sum(update.caught_up or bool(update.error) for update in updates) < count:
        await watch.wait()
        updates += await watch.read()
    return updates


def states(updates):
    """The last state of each segment, by start offset."""
    changes = (change for update in updates for change in update.changes)
    return {change.segment.start_offset: change.segment.state for change in changes}


class Stream:
    """A call of WatchSegments, and what it has delivered. A partition's id is its number."""

    def __init__(self, channel):
        self.call = SegmentWatchServiceStub(channel).WatchSegments(timeout=120)
        self.changes, self.cursors, self.errors = defaultdict(list), {}, {}
        self.responses = []
        self.current = set()

    async def add(self, cursors, topic_id=str(TOPIC_ID)):
        partitions = [
            pb.WatchedPartition(id=number, partition=number, cursor=cursor)
            for number, cursor in cursors.items()
        ]
        topic = pb.WatchedTopic(topic_id=topic_id, name="orders", partitions=partitions)
        await self.call.write(pb.WatchSegmentsRequest(added=[topic]))

    async def until(self, condition):
        while not condition():
            self.responses.append(response := await self.call.read())
            for update in response.updates:
                self.changes[update.id] += update.changes
                if update.HasField("cursor"):
                    self.cursors[update.id] = update.cursor
                if update.caught_up:
                    self.current.add(update.id)
                if update.error:
                    self.errors[update.id] = update.error

    async def end(self):
        await self.call.done_writing()
        while await self.call.read() is not grpc.aio.EOF:
            continue
        assert await self.call.code() == grpc.StatusCode.OK


async def test_a_resumed_stream_gets_only_what_changed(channel, metadata_database, manager):
    await seed_topics(metadata_database, {TOPIC_ID: "orders"}, partitions=1_200, segments=2)
    first = Stream(channel)
    await first.add(dict.fromkeys(range(1_201)))
    await first.until(lambda: len(first.current) == 1_201)
    assert [len(first.changes[number]) for number in range(1_201)] == [2] * 1_200 + [0]
    assert len(first.responses) < 10
    await first.end()

    await copy(manager, 7, 1_000)
    second = Stream(channel)
    await second.add(first.cursors)
    await second.until(lambda: len(second.current) == 1_201)
    assert {number for number, changes in second.changes.items() if changes} == {7}
    assert second.responses[0].history == first.responses[0].history != ""

    await second.call.write(pb.WatchSegmentsRequest(removed=[8]))
    answered = len(second.responses) + 1
    await second.until(lambda: len(second.responses) == answered)
    await copy(manager, 8, 1_000)
    await copy(manager, 1_200, 0)
    await second.until(lambda: len(second.changes[1_200]) == 2)
    assert not second.changes[8]
    await second.end()


async def test_bad_partitions_fail_alone(channel, metadata_database, manager, monkeypatch):
    monkeypatch.setattr(bounds, "WATCHED_PARTITIONS", replace(bounds.WATCHED_PARTITIONS, most=2))
    await copy(manager, 0, 0)
    await copy(manager, 1, 0)
    await metadata_database.execute(
        text("UPDATE remote_log_segment SET leader_epochs = '{1,2,3}' WHERE partition = 0")
    )
    stream = Stream(channel)
    await stream.add({9: None}, topic_id="not an id")
    await stream.add(dict.fromkeys(range(3)))
    await stream.until(lambda: len(stream.errors) == 3 and stream.current)
    assert stream.current == {1}
    assert "invalid segment" in stream.errors[0]
    assert "exceed the limit of 2" in stream.errors[2]
    assert "topic_id" in stream.errors[9]
    await stream.add({1: None})
    with pytest.raises(grpc.aio.AioRpcError, match="is in use"):
        await stream.until(lambda: False)


async def test_large_segments_are_spread_over_responses(channel, metadata_database):
    await seed_topics(metadata_database, {TOPIC_ID: "orders"}, partitions=1, segments=6)
    await metadata_database.execute(
        text("""
UPDATE remote_log_segment SET start_offset = 0, end_offset = 40000,
  (leader_epochs, leader_epoch_offsets) = (SELECT array_agg(n), array_agg(n) FROM generate_series(0, 40000) n)
""")
    )
    stream = Stream(channel)
    await stream.add({0: None})
    await stream.until(lambda: stream.current or stream.errors)
    assert len(stream.changes[0]) == 6
    assert max(response.ByteSize() for response in stream.responses) < 1 << 20
    parts = [update for response in stream.responses for update in response.updates]
    assert [part.HasField("cursor") for part in parts] == [False, False, True]
    await stream.end()


async def test_a_large_partition_delays_no_other(manager, metadata_database):
    await seed_topics(metadata_database, {TOPIC_ID: "orders"}, partitions=5, segments=9)
    await copy(manager, 5, 0)
    async with manager.watches.open() as watch:
        for number in range(6):
            watch.add(number, tip(number), None)
        updates = await caught_up(watch, 6)
    assert next(update.id for update in updates if update.caught_up) == 5
    for number in range(5):
        assert len(states(update for update in updates if update.id == number)) == 9


async def test_a_load_that_is_resumed_misses_no_concurrent_change(manager):
    segments = [await copy(manager, 0, start) for start in range(0, 50, 10)]
    async with manager.watches.open() as watch:
        watch.add(0, tip(0), None)
        [first] = await watch.read()
    assert not first.caught_up
    await move(manager, segments[0], DELETING, DELETED)
    await move(manager, segments[3], DELETING)
    await move(manager, segments[4], DELETING, DELETED)
    async with manager.watches.open() as watch:
        watch.add(0, tip(0), first.cursor)
        rest = await caught_up(watch, 1)
    expected = {0: DELETED, 10: FINISHED, 20: FINISHED, 30: DELETING, 40: DELETED}
    assert states([first, *rest]) == expected
    assert [offset for update in rest for _, offset in update.highest_offsets] == [49]


@pytest.mark.parametrize("version", [1, 99], ids=["pruned", "lost"])
async def test_a_cursor_outside_the_history_starts_a_load(manager, metadata_database, version):
    await copy(manager, 0, 0)
    await metadata_database.execute(
        text("UPDATE remote_log_partition SET history_from_version = 2")
    )
    async with manager.watches.open() as watch:
        watch.add(0, tip(0), Cursor(version))
        updates = await caught_up(watch, 1)
    assert updates[0].reset
    assert states(updates) == {0: FINISHED}


async def test_an_idle_poll_is_one_statement_whatever_is_watched(manager, metadata_database):
    statements = []
    poll = manager.watches.poll
    for number in range(5_000):
        poll.add(tip(number), None)
    await poll._poll_once()
    event.listen(
        metadata_database.engine.sync_engine,
        "before_cursor_execute",
        lambda connection, cursor, statement, values, *_: statements.append(values),
    )
    await poll._poll_once()
    assert [len(values["firsts"]) for values in statements] == [1]


async def test_the_tail_finds_a_late_commit_and_notices_another_history(metadata_database):
    tail = HistoryTail(metadata_database)
    assert await tail.read() is None

    async def commit_late(connection):
        await connection.execute(ENTRY, {"partition": 1})
        await metadata_database.execute(ENTRY, {"partition": 2})
        assert [entry.partition for entry in await tail.read()] == [2]

    await metadata_database.write(commit_late)
    assert [entry.partition for entry in await tail.read()] == [1]
    assert await tail.read() == []
    await metadata_database.execute(text("TRUNCATE remote_log_segment_event RESTART IDENTITY"))
    for number in range(3):
        await metadata_database.execute(ENTRY, {"partition": number})
    assert await tail.read() is None
    assert await tail.read() == []
