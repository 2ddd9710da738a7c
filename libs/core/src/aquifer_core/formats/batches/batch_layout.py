"""Layout of the record batch of magic 2 (Kafka's DefaultRecordBatch)."""

import struct
from enum import IntEnum
from typing import Final

__all__ = [
    "ATTRIBUTES_POSITION",
    "BATCH_HEADER",
    "BATCH_HEADER_BYTES",
    "BATCH_PREFIX",
    "CODEC_MASK",
    "CONTROL_MASK",
    "CRC_POSITION",
    "DELETE_HORIZON_MASK",
    "LEADER_EPOCH_POSITION",
    "LOG_OVERHEAD_BYTES",
    "MAGIC",
    "MAX_TIMESTAMP_POSITION",
    "MIN_STORED_LENGTH",
    "TIMESTAMP_TYPE_MASK",
    "TRANSACTIONAL_MASK",
    "CompressionCodec",
    "Field",
    "TimestampType",
]

LOG_OVERHEAD_BYTES: Final = 12
"""Size of the base offset and length fields, which `batchLength` excludes."""
BATCH_HEADER_BYTES: Final = 61
MAGIC: Final = 2

BATCH_HEADER: Final = struct.Struct(">qiibIhiqqqhii")
BATCH_PREFIX: Final = struct.Struct(">qiib")
"""Base offset, length, leader epoch and magic: what every format version starts with."""

MIN_STORED_LENGTH: Final = 14
"""Below it no format version has a batch (Kafka's RemoteLogInputStream)."""
LEADER_EPOCH_POSITION: Final = 12
CRC_POSITION: Final = 17
ATTRIBUTES_POSITION: Final = 21
MAX_TIMESTAMP_POSITION: Final = 35

CODEC_MASK: Final = 0x07
TIMESTAMP_TYPE_MASK: Final = 0x08
TRANSACTIONAL_MASK: Final = 0x10
CONTROL_MASK: Final = 0x20
DELETE_HORIZON_MASK: Final = 0x40


class Field:
    """Indexes into an unpacked `BATCH_HEADER`. They are plain integers, which index faster than an enum."""

    BASE_OFFSET: Final = 0
    LENGTH: Final = 1
    LEADER_EPOCH: Final = 2
    MAGIC: Final = 3
    CRC: Final = 4
    ATTRIBUTES: Final = 5
    LAST_OFFSET_DELTA: Final = 6
    BASE_TIMESTAMP: Final = 7
    MAX_TIMESTAMP: Final = 8
    PRODUCER_ID: Final = 9
    PRODUCER_EPOCH: Final = 10
    BASE_SEQUENCE: Final = 11
    RECORD_COUNT: Final = 12


class CompressionCodec(IntEnum):
    """Codec of the records of a batch; the values are Kafka's."""

    NONE = 0
    GZIP = 1
    SNAPPY = 2
    LZ4 = 3
    ZSTD = 4


class TimestampType(IntEnum):
    """Timestamp type of a batch, with Kafka's values."""

    CREATE_TIME = 0
    LOG_APPEND_TIME = 1
