"""A tail and a classic log that get the same batches give the same answers, and the same segments for tiering."""

import random
from types import SimpleNamespace

import pytest
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.values import AppendOrigin, FetchIsolation
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import CorruptDataError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.record_batch import (
    RecordBatch,
    iter_batches,
    patch_header,
    patch_max_timestamp_and_type,
)
from aquifer_core.formats.batches.records import Record, encode_batch
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.journal.entries import Kind, Marker, offset_of
from aquifer_core.journal.placeholder import encode_placeholder
from fixtures.broker.logs import NOW_MS
from fixtures.coordinator.commits import snapshot_with
from structlog.testing import capture_logs

CONFIG = LogConfig(segment_bytes=6000, index_interval_bytes=500, remote_storage_enable=True)
ISOLATIONS = (FetchIsolation.HIGH_WATERMARK, FetchIsolation.TXN_COMMITTED)


class Journal:
    """Orders random batches, holds their WAL files, and is a tail's `Journal` and `RecordSource`."""

    def __init__(self, rng):
        self.all, self.files, self.end, self.epoch = [], {}, 0, 0
        self._rng, self._sequences, self._open = rng, {}, set()

    def add(self):
        """Returns the entry, and the batch as a classic log holds it."""
        rng = self._rng
        self.epoch += rng.random() < 0.05
        time_ms, producer = NOW_MS + rng.randrange(1000), rng.choice([-1, 1, 2, 3])
        if producer in self._open and rng.random() < 0.4:
            self._open.remove(producer)
            marker = Marker(self.end, self.epoch, time_ms, producer, 0, 0, rng.random() < 0.5)
            entry, batch = marker.encode(), bytes(marker.batch().data)
        else:
            entry, batch = self._stored(producer, time_ms)
        self.all.append(entry)
        self.end = RecordBatch(batch).next_offset
        return entry, batch

    def _stored(self, producer, time_ms):
        rng, count = self._rng, self._rng.randint(1, 4)
        month_ago_ms = time_ms - 30 * 86_400_000
        first_ms, step_ms = rng.choices([(time_ms, 1), (month_ago_ms, 1), (-1, 0)], [8, 2, 1])[0]
        values = [rng.randbytes(rng.randrange(200)) for _ in range(count)]
        records = [
            Record(offset=n, timestamp_ms=first_ms + n * step_ms, value=value)
            for n, value in enumerate(values)
        ]
        sequence, options = self._sequences.get(producer, 0), {}
        if producer >= 0:
            self._sequences[producer] = sequence + count
            self._open |= {producer} - {1}
            options = {"producer_id": producer, "producer_epoch": 0, "base_sequence": sequence}
        file = WalFileId(1, 1, 1, len(self.files))
        stored = self.files[file] = encode_batch(records, is_transactional=producer > 1, **options)
        both = [
            bytearray(encode_placeholder(RecordBatch(stored).header, file, 0)),
            bytearray(stored),
        ]
        is_stamped = rng.random() < 0.2
        for each in both:
            patch_header(each, 0, self.end, self.epoch)
            if is_stamped:
                patch_max_timestamp_and_type(each, 0, time_ms)
        return bytes([Kind.BATCH]) + both[0], bytes(both[1])

    async def entries(self, offsets):
        return b"".join(each for each in self.all if offset_of(each) in offsets)

    async def await_mirror(self):
        return

    def from_memory(self, segment, batches):
        return segment.materialise(batches, lambda file, *_: self.files[file])

    async def read(self, segment, batches):
        return self.from_memory(segment, batches)


@pytest.fixture
async def logs(tmp_path):
    async with LogManager([tmp_path], broker_id=1, cluster_id="c") as manager:
        topic_id = KafkaUuid.random()
        classic = await manager.open_log(TopicIdPartition(topic_id, "t", 0), CONFIG)
        tail = await manager.create_tail(TopicIdPartition(topic_id, "t", 1), CONFIG)
        yield SimpleNamespace(classic=classic, tail=tail)


def connect(tail, seed=0):
    tail.journal = tail.diskless.source = Journal(random.Random(seed))
    return tail.journal


async def exported(log, base_offset):
    async with log.segment_data(base_offset) as data:
        records = b"".join([each async for each in data.log_segment.chunks()])
    small = (
        "offset_index",
        "time_index",
        "transaction_index",
        "producer_snapshot",
        "leader_epochs",
    )
    return {"records": records} | {name: getattr(data, name) for name in small}


@pytest.mark.parametrize("seed", range(6))
async def test_a_tail_equals_a_classic_log(logs, seed):
    rng, classic, tail = random.Random(seed), logs.classic, logs.tail
    journal = connect(tail, seed)
    for _ in range(60):
        added = [journal.add() for _ in range(rng.randint(1, 3))]
        tail.extend(b"".join(entry for entry, _ in added))
        for _, batch in added:
            await classic.append(batch, leader_epoch=0, origin=AppendOrigin.REPLICATION)
        if rolled := tail.diskless.all[:-1]:
            tail.fold(rng.choice(rolled))
        assert tail.offsets == classic.offsets
        assert tail.active_producers() == classic.active_producers()
        offset, isolation = rng.randrange(journal.end), rng.choice(ISOLATIONS)
        found, expected = [
            await e.read(offset, 1 << 20, isolation=isolation) for e in (tail, classic)
        ]
        assert found[:2] == expected[:2]
        assert list(found.aborted_transactions or ()) == [
            each
            for each in expected.aborted_transactions or ()
            if each.first_offset < [*iter_batches(found.records)][-1].next_offset
        ]
        assert tail.read_now(offset, 1 << 20, isolation) in (None, expected.records)
        assert tail.size_between(offset, journal.end) == classic.size_between(offset, journal.end)
        time_ms = NOW_MS + rng.randrange(1010)
        assert await tail.offset_for_timestamp(time_ms) == await classic.offset_for_timestamp(
            time_ms
        )
        assert await tail.max_timestamp() == await classic.max_timestamp()

    assert len(tail.rolled_segments()) > 3
    assert tail.rolled_segments() == classic.rolled_segments()
    for each in tail.rolled_segments():
        assert await exported(tail, each.base_offset) == await exported(classic, each.base_offset)


async def test_a_gap_is_filled_and_its_segment_stays_in_memory(logs):
    journal = connect(logs.tail)
    first, _ = journal.add()
    gap = range(journal.end, journal.end + 1000)
    journal.end = gap.stop
    logs.tail.extend(first + journal.add()[0])
    filler, following = iter_batches((await logs.tail.read(gap.start + 5, 1 << 20)).records)
    assert (filler.is_control, filler.base_offset, following.base_offset) == (
        True,
        gap.start,
        gap.stop,
    )
    assert logs.tail.diskless.all[-1].has_fillers


@pytest.mark.parametrize("damage", ["checksum", "kind", "short", "overlap"])
async def test_a_damaged_entry_is_refused_and_those_before_it_are_kept(logs, damage):
    journal = connect(logs.tail)
    first, _ = journal.add()
    end, second = journal.end, journal._stored(-1, NOW_MS)[0]
    bad = {
        "checksum": second[:-2] + b"x\0",
        "kind": b"\x09" + second[1:],
        "short": second[:-1],
        "overlap": first,
    }
    with pytest.raises(CorruptDataError, match=f"entry for offset {end} of"):
        logs.tail.extend(first + bad[damage])
    assert logs.tail.high_watermark == logs.tail.log_end_offset == end
    logs.tail.extend(second)
    assert logs.tail.high_watermark > end


async def test_the_indexes_of_a_tiered_segment_fit_their_limit(logs):
    tail = logs.tail
    tail.update_config(LogConfig(segment_index_bytes=60, index_interval_bytes=0))
    journal = connect(tail)
    tail.extend(b"".join(journal.add()[0] for _ in range(40)))
    assert len(tail.rolled_segments()) > 3
    for each in tail.rolled_segments():
        parts = await exported(tail, each.base_offset)
        assert max(len(parts["offset_index"]), len(parts["time_index"])) <= 60


async def test_a_roll_is_logged_like_that_of_a_classic_log(logs):
    entry, batch = connect(logs.tail).add()
    logs.tail.extend(entry)
    await logs.classic.append(batch, leader_epoch=0, origin=AppendOrigin.REPLICATION)
    with capture_logs() as events:
        await logs.classic.roll_active()
        await logs.tail.roll_active()
    classic, tail = [each for each in events if each["event"] == "log_rolled"]
    assert tail == classic | {"partition": str(logs.tail.topic_id_partition)}


async def test_a_tail_keeps_many_producers_only_for_segments_that_are_not_released(logs):
    tail = logs.tail
    journal = connect(tail)
    snapshot = snapshot_with(range(100, 200), NOW_MS)
    await tail.restart_from_remote(0, log_start_offset=0, epochs=(), producer_snapshot=snapshot)

    for _ in range(5):
        tail.extend(journal.add()[0])
        base_offset = tail.active_base_offset
        tail.diskless.release(base_offset)
        await tail.roll_active()

    assert [bool(each.snapshot) for each in tail.diskless.all[:-1]] == [False] * 4 + [True]
    assert len((await exported(tail, base_offset))["producer_snapshot"]) >= len(snapshot)
    with pytest.raises(RemoteResourceNotFoundError):
        await exported(tail, 0)
