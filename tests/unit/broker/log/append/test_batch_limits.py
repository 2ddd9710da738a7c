"""The limits on one batch, and the lanes that keep cheap batches from waiting for expensive ones."""

import asyncio
import gzip
import threading
from contextlib import contextmanager
from dataclasses import replace

import pytest
from aquifer_broker.log.append.client_batch import validate_client_batch_async
from aquifer_broker.log.append.lanes import LARGE, MEDIUM, SMALL
from aquifer_broker.log.append.request_work import RequestWork
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.errors import InvalidRecordError, InvalidTimestampError, RecordTooLargeError
from aquifer_core.bounds import records as bounds
from aquifer_core.formats.batches.batch_layout import CompressionCodec
from aquifer_core.formats.batches.record_batch import RecordBatch, rebuild_batch
from aquifer_core.formats.batches.record_compression import compress_records
from aquifer_core.formats.batches.record_decompression import open_batch
from aquifer_core.formats.batches.record_search import first_record_since
from aquifer_core.formats.batches.snappy_framing import frame_snappy_blocks
from aquifer_core.formats.compaction.batch_filter import BatchFilter
from fixtures.raw_batches import BASE_MS, raw_batch, records_at, repeated_record

NONE, GZIP, SNAPPY, _, ZSTD = CompressionCodec
TO_GZIP = LogConfig(compression_type="gzip")


def with_payload(codec, payload):
    return bytes(rebuild_batch(RecordBatch(raw_batch()), payload, codec=codec).data)


def with_headers(count, records=1):
    return [
        replace(each, headers=(("", None),) * count) for each in records_at(*[BASE_MS] * records)
    ]


async def validate(sent, config=None, client=None):
    work = RequestWork(client)
    return await validate_client_batch_async(sent, config or LogConfig(), BASE_MS, work=work)


@contextmanager
def occupied(*lanes):
    release = threading.Event()
    for lane in lanes:
        for _ in range(2):
            lane.threads.submit(release.wait, 60)
    try:
        yield
    finally:
        release.set()


@pytest.mark.parametrize(
    ("bound", "kind", "build"),
    [
        (bounds.RENUMBERED_RECORDS, InvalidRecordError, repeated_record),
        (bounds.HEADERS_PER_RECORD, InvalidRecordError, lambda n: raw_batch(with_headers(n), ZSTD)),
        (
            bounds.BLOCKS_PER_BATCH,
            InvalidRecordError,
            lambda n: with_payload(
                SNAPPY,
                compress_records(SNAPPY, raw_batch()[61:])
                + frame_snappy_blocks([b"\0"] * (n - 1))[16:],
            ),
        ),
        (
            bounds.BLOCKS_PER_BATCH,
            InvalidRecordError,
            lambda n: with_payload(
                GZIP, gzip.compress(raw_batch()[61:]) + gzip.compress(b"") * (n - 1)
            ),
        ),
    ],
    ids=["renumbered", "headers", "snappy blocks", "gzip members"],
)
async def test_batch_at_a_limit_passes_and_one_more_is_refused(bound, kind, build):
    sent = build(bound.most)
    assert (await validate(sent)).record_count == RecordBatch(sent).record_count
    with pytest.raises(kind, match=bound.name):
        await validate(build(bound.most + 1))


async def test_records_are_counted_before_anything_is_decompressed():
    count = bounds.RECORDS_PER_BATCH.most + 1
    with (
        occupied(SMALL, MEDIUM, LARGE),
        pytest.raises(RecordTooLargeError, match="1,000,001 records"),
    ):
        await validate(raw_batch(flags=ZSTD, count=count, last_offset_delta=count - 1))


@pytest.mark.parametrize(("each", "records"), [(2, 500), (100, 10)], ids=["runs", "one by one"])
async def test_headers_of_all_records_count_together(monkeypatch, each, records):
    bound = replace(bounds.HEADERS_PER_BATCH, most=1000)
    monkeypatch.setattr("aquifer_broker.log.append.lanes.HEADERS_PER_BATCH", bound)
    assert (await validate(raw_batch(with_headers(each, records)))).record_count == records
    with pytest.raises(RecordTooLargeError, match=bound.name):
        await validate(raw_batch(with_headers(each, records + 1)))


@pytest.mark.parametrize(
    ("build", "config"),
    [
        (lambda: repeated_record(30_000), LogConfig()),
        (lambda: raw_batch(records_at(BASE_MS, value=bytes(3 << 20)), ZSTD), TO_GZIP),
        (lambda: raw_batch(records_at(BASE_MS, value=bytes(100_000)), ZSTD), TO_GZIP),
        (lambda: raw_batch(with_headers(30_000, 2), ZSTD), LogConfig()),
        (
            lambda: raw_batch(records_at(BASE_MS, value=bytes(10_000))),
            replace(TO_GZIP, compression_gzip_level=9),
        ),
    ],
    ids=["records", "bomb", "recompression", "headers", "slow level"],
)
async def test_cheap_batches_overtake_an_expensive_one(build, config):
    with occupied(MEDIUM, LARGE):
        expensive = asyncio.create_task(validate(build(), config))
        for _ in range(3):
            assert (await validate(raw_batch(), TO_GZIP)).codec is GZIP
        assert not expensive.done()
    assert (await expensive).base_offset == 0


async def test_one_client_leaves_a_thread_for_large_batches_of_others():
    release, large = threading.Event(), repeated_record(30_000)
    greedy = [
        asyncio.create_task(RequestWork("a").run_in_thread(LARGE, lambda _: release.wait(60)))
        for _ in range(5)
    ]
    try:
        await asyncio.sleep(0)
        assert (await validate(large, client="b")).record_count == 30_000
        assert not any(each.done() for each in greedy)
    finally:
        release.set()
        await asyncio.gather(*greedy)


def compacted(batch):
    cleaner = BatchFilter(
        end_offset=batch.next_offset,
        aborted=(),
        producers={},
        now_ms=BASE_MS,
        delete_retention_ms=1,
    )
    cleaner.index([batch], 0, 1 << 20)
    return cleaner.filter(batch)


def test_stored_batch_beyond_the_limits_is_read_and_compacted():
    records = with_headers(bounds.HEADERS_PER_RECORD.most + 1, 2)
    stored = RecordBatch(raw_batch(records, ZSTD))
    assert first_record_since(stored, BASE_MS, 1) == (BASE_MS, 1)
    assert list(open_batch(compacted(stored))) == records[1:]


async def test_earliest_timestamp_survives_a_delete_horizon():
    """Its distance from the horizon exceeds 64 bits."""
    records = records_at(BASE_MS - (2**63 - 1), value=None)
    assert list(open_batch(compacted(await validate(raw_batch(records))))) == records


async def test_timestamp_beyond_64_bits_is_refused():
    sent = raw_batch(records_at(0, 2**63 - 1), base_timestamp=2**62)
    config = LogConfig(message_timestamp_after_max_ms=2**63 - 1)
    with pytest.raises(InvalidTimestampError, match="64 bits"):
        await validate(sent, config)
