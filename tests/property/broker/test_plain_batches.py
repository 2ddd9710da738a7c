"""A batch that is taken for plain is one that the full validation stores unchanged."""

import random
from dataclasses import replace

import pytest
from aquifer_broker.log.append.client_batch import validate_client_batch
from aquifer_broker.log.append.lanes import INLINE, LaneMeter
from aquifer_broker.log.append.plain_batches import plain_headers
from aquifer_broker.log.append.validation import check_append_size
from aquifer_broker.log.config import LogConfig
from aquifer_core.formats.batches.batch_layout import ATTRIBUTES_POSITION, CRC_POSITION
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.formats.batches.record_batch import TimestampType
from aquifer_core.formats.batches.records import Record, encode_batch

NOW_MS = 1_700_000_000_000
CONFIGS = [
    LogConfig(),
    LogConfig(cleanup_policy=frozenset({"compact"})),
    LogConfig(compression_type="uncompressed", message_timestamp_type=TimestampType(1)),
    LogConfig(message_timestamp_before_max_ms=10, message_timestamp_after_max_ms=10),
    LogConfig(max_message_bytes=80),
    LogConfig(segment_bytes=80),
]


def batch(times_ms=(NOW_MS,), key=b"k", **producer):
    records = [
        Record(offset=offset, timestamp_ms=time_ms, key=key, value=b"value")
        for offset, time_ms in enumerate(times_ms)
    ]
    return bytes(encode_batch(records, **producer))


def headers_of(batches, config=CONFIGS[0], lane=INLINE):
    return plain_headers(LaneMeter(lane), batches, config, NOW_MS)


def variants(rng):
    """Valid batches, and each with every byte changed in turn. Most get a new checksum."""
    for valid in (
        batch(),
        batch(key=None),
        batch((-1,)),
        batch((NOW_MS, -1, NOW_MS + 11)),
        batch((NOW_MS + 3, NOW_MS - 5), producer_id=7, producer_epoch=0, base_sequence=0),
    ):
        yield from (valid, valid[:-1], valid + b"\0", valid * 2, valid[:30])
        for position in range(len(valid)):
            for mask in (1, 2, 0x10, 0x80, rng.randrange(1, 256)):
                data = bytearray(valid)
                data[position] ^= mask
                if rng.random() < 0.9:
                    crc = crc32c(data[ATTRIBUTES_POSITION:])
                    data[CRC_POSITION:ATTRIBUTES_POSITION] = crc.to_bytes(4)
                yield bytes(data)


@pytest.mark.parametrize("config", CONFIGS)
def test_plain_batches_pass_the_full_validation_unchanged(config):
    plain = 0
    for data in variants(random.Random(0)):
        for header in headers_of([data], config):
            stored = validate_client_batch(data, config, NOW_MS)
            check_append_size(len(data), config)
            assert (stored.data, stored.header, stored.is_transactional) == (data, header, False)
            plain += 1
    assert plain > 100


def test_a_run_ends_before_the_first_other_batch():
    assert len(headers_of([batch(), batch(), batch()[:-1], batch()])) == 2
    assert len(headers_of([batch(), None, batch()])) == 1
    assert headers_of([batch()], LogConfig(compression_type="lz4")) == []


@pytest.mark.parametrize("limit", [{"records": 3}, {"size_bytes": 3 * len(batch())}])
def test_a_run_costs_no_more_than_its_lane_allows(limit):
    assert len(headers_of([batch()] * 5, lane=replace(INLINE, **limit))) == 3
