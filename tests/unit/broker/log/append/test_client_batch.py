"""Validation and recompression of a producer's batch; tests/differential compares it with Kafka."""

import random
from dataclasses import replace

import cramjam
import pytest
from aquifer_broker.log.append.client_batch import (
    validate_client_batch,
    validate_client_batch_async,
)
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.errors import InvalidRecordError, InvalidTimestampError
from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.record_batch import CompressionCodec, RecordBatch, validate_crc
from aquifer_core.formats.batches.record_decompression import open_batch
from aquifer_core.formats.batches.record_scan import scan_records
from aquifer_core.formats.batches.records import encode_batch
from fixtures.raw_batches import BASE_MS, random_records, raw_batch, records_at


@pytest.mark.parametrize("stored", CompressionCodec)
@pytest.mark.parametrize("sent", CompressionCodec)
async def test_batch_gets_the_topic_codec_and_its_true_max_timestamp(sent, stored):
    records = random_records(random.Random(sent * 5 + stored))
    config = LogConfig(compression_type=stored.name.lower() if stored else "uncompressed")
    batch = await validate_client_batch_async(
        raw_batch(records, sent, max_timestamp=-1), config, BASE_MS
    )
    validate_crc(batch)
    assert (batch.codec, list(open_batch(batch))) == (stored, records)
    assert batch.max_timestamp_ms == max(each.timestamp_ms for each in records)


@pytest.mark.parametrize(
    ("codec", "levels"), [("gzip", (1, 9)), ("lz4", (1, 17)), ("zstd", (-131_072, 12))]
)
def test_higher_level_compresses_better(codec, levels):
    text = b" ".join(random.Random(1).choices([b"topic", b"offset", b"log", b"key"], k=5000))
    sent = raw_batch(records_at(BASE_MS, value=text))
    fast, small = (
        validate_client_batch(
            sent,
            LogConfig(compression_type=codec, **{f"compression_{codec}_level": level}),
            BASE_MS,
        ).size_bytes
        for level in levels
    )
    assert small < fast


async def test_valid_batch_above_the_inline_limit_is_stored_as_sent():
    sent = raw_batch(records_at(*[BASE_MS] * 9000, value=bytes(300)), CompressionCodec.ZSTD)
    assert (await validate_client_batch_async(sent, LogConfig(), BASE_MS)).data.obj is sent


def test_wrong_offset_deltas_are_renumbered():
    records = records_at(*[BASE_MS] * 70)
    sent = raw_batch([replace(each, offset=0) for each in records], last_offset_delta=69)
    assert list(open_batch(validate_client_batch(sent, LogConfig(), BASE_MS))) == records


def test_invalid_records_are_named():
    sent = raw_batch(
        records_at(BASE_MS, BASE_MS + 3_600_001, BASE_MS + 3_600_000), max_timestamp=-1
    )
    with pytest.raises(InvalidTimestampError) as error:
        validate_client_batch(sent, LogConfig(), BASE_MS)
    assert [index for index, _ in error.value.record_errors] == [1]


def test_batch_that_expands_beyond_the_limit_is_rejected():
    frames = bytes(cramjam.zstd.compress(bytes(1 << 20))) * 129
    sent = encode_batch(records_at(BASE_MS), codec=CompressionCodec.ZSTD, compress=lambda _: frames)
    with pytest.raises(InvalidRecordError, match="expands beyond"):
        validate_client_batch(sent, LogConfig(), BASE_MS)


@pytest.mark.parametrize(
    ("records", "attempts"),
    [
        pytest.param(
            [
                replace(each, value=bytes(each.offset * 33), headers=(("h", None),) * each.offset)
                for each in records_at(0, 0, 900)
            ],
            5000,
            id="different sizes",
        ),
        pytest.param(
            [
                replace(each, headers=(("h", b""),))
                for each in records_at(*[0] * 100, *[70, 71] * 20)
            ],
            1500,
            id="equal sizes",
        ),
        pytest.param(records_at(*range(8300), key=None), 5, id="three-byte deltas"),
    ],
)
def test_scan_agrees_with_the_decoder_on_damaged_records(records, attempts):
    rng = random.Random(1)
    valid, count = raw_batch(records), len(records)
    for attempt in range(attempts):
        damaged = bytearray(valid)
        if attempt:
            damaged[rng.randrange(61, len(valid))] = rng.randrange(rng.choice([4, 256]))
        try:
            decoded = list(open_batch(RecordBatch(damaged)))
        except CorruptRecordError:
            with pytest.raises(CorruptRecordError):
                scan_records(bytes(damaged[61:]), count)
        else:
            assert scan_records(bytes(damaged[61:]), count) == (
                {each.timestamp_ms for each in decoded},
                all(each.key is not None for each in decoded),
                [each.offset for each in decoded] == list(range(count)),
            )
    for data, claimed in ((valid[61:], count - 1), (valid[61:], count + 40), (valid[61:-1], count)):
        with pytest.raises(CorruptRecordError):
            scan_records(data, claimed)
