"""Validation of a producer's batch, in every codec. Length and checksum are repaired.

The first byte of the input selects the topic's settings, and whether the target compresses the
records or they are as sent.

Invariant: a batch is accepted or raises one of `_REFUSALS`. What is accepted decodes to the records
that were sent, numbered from 0, can be searched by time, and keeps them when it is compacted.
"""

import random
import struct
from dataclasses import replace

from aquifer_broker.log.append.client_batch import validate_client_batch
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.errors import InvalidRecordError, InvalidTimestampError, RecordTooLargeError
from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.batch_layout import CODEC_MASK, CompressionCodec, TimestampType
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.formats.batches.record_batch import RecordBatch, validate_crc
from aquifer_core.formats.batches.record_compression import compress_records
from aquifer_core.formats.batches.record_decompression import open_batch
from aquifer_core.formats.batches.record_search import first_record_since
from aquifer_core.formats.compaction.batch_filter import BatchFilter
from fixtures.raw_batches import BASE_MS, raw_batch, records_at

MEMORY_BYTES = 8 << 20

_REFUSALS = (CorruptRecordError, InvalidRecordError, InvalidTimestampError, RecordTooLargeError)
_COMPRESS = 0x80
_CONFIGS = (
    LogConfig(),
    LogConfig(cleanup_policy=frozenset({"compact"})),
    LogConfig(message_timestamp_type=TimestampType.LOG_APPEND_TIME),
    *(
        LogConfig(compression_type=each)
        for each in ("uncompressed", "gzip", "snappy", "lz4", "zstd")
    ),
)


def seeds():
    rng = random.Random(1)
    headers = (("h", b"1"), ("", None))
    samples = (
        records_at(BASE_MS, value=None),
        [replace(each, key=b"%d" % each.offset) for each in records_at(BASE_MS, -1, BASE_MS + 900)],
        [replace(each, headers=headers) for each in records_at(*[BASE_MS] * 70)],
        [replace(each, offset=0, value=bytes(70)) for each in records_at(BASE_MS, BASE_MS)],
    )
    for records in samples:
        header = {"last_offset_delta": len(records) - 1}
        for codec in CompressionCodec:
            config = rng.randrange(len(_CONFIGS))
            yield bytes([config]) + raw_batch(records, codec, **header)
            yield bytes([config | _COMPRESS]) + raw_batch(records, flags=codec, **header)
    yield b"\0" + raw_batch(flags=0x10, producer_id=1, producer_epoch=0, base_sequence=0)


def check(data):
    mode, sent = sum(data[:1]), data[1:]
    config = _CONFIGS[mode % len(_CONFIGS)]
    if len(sent) < 61:
        return _validate(sent, config)
    payload, codec = sent[61:], sent[22] & CODEC_MASK
    if mode & _COMPRESS and codec < len(CompressionCodec):
        payload = compress_records(CompressionCodec(codec), payload)
    tail = sent[21:61] + payload
    length, crc = struct.pack(">i", len(tail) + 9), struct.pack(">I", crc32c(tail))
    return _validate(sent[:8] + length + sent[12:17] + crc + tail, config)


def _validate(sent, config):
    try:
        batch = validate_client_batch(sent, config, BASE_MS)
    except _REFUSALS:
        return False
    validate_crc(batch)
    records = list(open_batch(batch))
    numbered = enumerate(open_batch(RecordBatch(sent)))
    assert records == [replace(each, offset=offset) for offset, each in numbered]
    assert batch.max_timestamp_ms == max(-1, *(each.timestamp_ms for each in records))
    newest = max(records, key=lambda each: each.timestamp_ms)
    assert first_record_since(batch, newest.timestamp_ms, 0) == (newest.timestamp_ms, newest.offset)
    latest = {each.key: each for each in records}
    kept = [each for each in records if each.key is None or latest[each.key] is each]
    assert list(open_batch(_compacted(batch))) == kept
    return True


def _compacted(batch):
    cleaner = BatchFilter(
        end_offset=batch.next_offset,
        aborted=(),
        producers={},
        now_ms=BASE_MS,
        delete_retention_ms=86_400_000,
    )
    cleaner.index([batch], 0, 1 << 20)
    return cleaner.filter(batch)
