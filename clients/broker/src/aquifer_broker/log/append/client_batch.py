"""Validation and recompression of a producer's batch (Kafka's `LogValidator`).

Validation needs only the topic's configuration, not a log. Rules run in Kafka's order, so a batch
with several faults gets the same error code as in Kafka. Producer sequences and offsets are the
caller's concern.

A batch is validated in a *lane*: `INLINE` on the event loop, or `SMALL`, `MEDIUM` or `LARGE` on
threads. A `LaneMeter` counts the work, and raises `LaneOverrunError` if the batch costs more than
its lane allows. Validation then starts over in a larger lane.
"""

from contextlib import suppress
from itertools import islice
from typing import Final

from aquifer_core.bounds.records import RECORDS_PER_BATCH
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.batch_layout import (
    ATTRIBUTES_POSITION,
    BATCH_HEADER,
    BATCH_PREFIX,
    CODEC_MASK,
    CONTROL_MASK,
    DELETE_HORIZON_MASK,
    LOG_OVERHEAD_BYTES,
    MAGIC,
    TIMESTAMP_TYPE_MASK,
    TRANSACTIONAL_MASK,
    CompressionCodec,
    TimestampType,
)
from aquifer_core.formats.batches.checksum import Buffer, crc32c
from aquifer_core.formats.batches.record_batch import (
    RecordBatch,
    iter_batches,
    rebuild_batch,
    validate_crc,
)
from aquifer_core.formats.batches.record_compression import compress_records
from aquifer_core.formats.batches.record_decompression import ExpansionError, decompress_new_records
from aquifer_core.formats.batches.record_scan import renumber_records, scan_records
from aquifer_core.formats.batches.records import decode_records
from aquifer_core.formats.batches.varint import read_varint
from aquifer_core.journal.placeholder import PLACEHOLDER_MASK

from aquifer_broker.log.append.lanes import (
    INLINE,
    LARGE,
    MEDIUM,
    SMALL,
    LaneMeter,
    LaneOverrunError,
    check_limit,
)
from aquifer_broker.log.append.request_work import RequestWork
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.errors import (
    InvalidRecordError,
    InvalidTimestampError,
    RecordTooLargeError,
    UnsupportedCompressionError,
)

_NO_TIMESTAMP: Final = -1
_ZSTD: Final = int(CompressionCodec.ZSTD)
_LOG_APPEND_TIME: Final = TimestampType.LOG_APPEND_TIME
# The codec for each `compression.type`. With `producer`, a batch keeps its own codec.
_TARGET_CODECS: Final[dict[str, int]] = {
    codec.name.lower() if codec else "uncompressed": codec for codec in CompressionCodec
}
_MAX_RECORD_ERRORS: Final = 1000
# With these codecs, input that keeps rebuilding the code tables is slow to decompress, however little it yields.
_ENTROPY_CODECS: Final = (CompressionCodec.GZIP, CompressionCodec.ZSTD)
_INLINE_ENTROPY_BYTES: Final = 256 << 10
_FAST_LEVELS: Final = {
    CompressionCodec.GZIP: range(-1, 7),
    CompressionCodec.LZ4: (1, 2, 9),
    CompressionCodec.ZSTD: range(-131_072, 10),
}
_SLOW_LEVEL_FACTOR: Final = 32


def validate_client_batch(records: Buffer, config: LogConfig, now_ms: int) -> RecordBatch:
    """Returns the batch to store, with base offset 0.

    It is a view of `records` unless the max timestamp, offset deltas or codec had to change.
    LogAppendTime is left to the caller.

    Raises:
        CorruptRecordError: The checksum or the batch length is wrong.
        RecordTooLargeError: The batch exceeds `max.message.bytes`, as sent or as stored, or has too
            many records or headers.
        InvalidRecordError: The header or a record is malformed, a required key is missing, or
            another limit is exceeded.
        InvalidTimestampError: A timestamp is outside the topic's limits.
    """
    return _validate_records(LaneMeter(LARGE), _validate_header(records, config), config, now_ms)


async def validate_client_batch_async(
    records: Buffer,
    config: LogConfig,
    now_ms: int,
    *,
    allow_zstd: bool = True,
    work: RequestWork | None = None,
) -> RecordBatch:
    """Validates a producer's batch in the cheapest lane that fits, and returns the batch to store.

    Large batches and those that need recompression go to a thread. The result and the other errors
    are those of `validate_client_batch`.

    Raises:
        UnsupportedCompressionError: The batch uses zstd and `allow_zstd` is false.
        RequestBudgetError: Earlier batches have used up `work`, the budget of the request.
    """
    work = work or RequestWork()
    work.check_budget()
    batch = _validate_header(records, config)
    _, length, _, _, _, attributes, _, _, _, _, _, _, count = batch.header
    codec, size_bytes = attributes & CODEC_MASK, LOG_OVERHEAD_BYTES + length
    if codec == _ZSTD and not allow_zstd:
        raise UnsupportedCompressionError("zstd requires Produce version 7 or later")
    # Crafted gzip or zstd input is slow to decompress, so less of it is allowed on the event loop.
    inline_bytes = _INLINE_ENTROPY_BYTES if codec in _ENTROPY_CODECS else INLINE.size_bytes
    fits_inline = count <= INLINE.records and size_bytes <= inline_bytes
    keeps_codec = _TARGET_CODECS.get(config.compression_type, codec) == codec
    if fits_inline and keeps_codec:
        try:
            return work.run_inline(INLINE, _validate_records, batch, config, now_ms)
        except LaneOverrunError:
            pass  # The batch starts over in the largest lane, below.
    else:
        for lane in (SMALL, MEDIUM):
            if count <= lane.records and size_bytes <= lane.size_bytes:
                with suppress(LaneOverrunError):
                    return await work.run_in_thread(lane, _validate_records, batch, config, now_ms)
    return await work.run_in_thread(LARGE, _validate_records, batch, config, now_ms)


def check_batch_size(batch: RecordBatch, config: LogConfig) -> None:
    """Raises `RecordTooLargeError` if the batch exceeds `max.message.bytes`."""
    if batch.size_bytes > config.max_message_bytes:
        raise RecordTooLargeError(
            f"a record batch has {batch.size_bytes} bytes, max.message.bytes allows {config.max_message_bytes}"
        )


def _only_batch(records: Buffer) -> RecordBatch:
    """Returns the one v2 batch that `records` must consist of, or raises an error that says why not."""
    # The usual case needs only the header.
    if len(records) >= BATCH_HEADER.size:
        header = BATCH_HEADER.unpack_from(records)
        _, length, _, magic = header[:4]
        if magic == MAGIC and LOG_OVERHEAD_BYTES + length == len(records):
            return RecordBatch.with_header(records, header)
    # The rest finds out what is wrong: an old message format, damage, or the number of batches.
    if len(records) >= BATCH_PREFIX.size:
        _, length, _, magic = BATCH_PREFIX.unpack_from(records)
        if length > 0 and 0 <= magic < MAGIC:
            raise InvalidRecordError(f"message format v{magic} is not supported; use v2")
    batches = list(islice(iter_batches(records), 2))
    if len(batches) != 1:
        raise InvalidRecordError("a client must send exactly one record batch per partition")
    return batches[0]


def _validate_header(records: Buffer, config: LogConfig) -> RecordBatch:  # noqa: C901
    """Returns the only batch in `records`, after checking its header and CRC.

    This runs for every batch, so the size, CRC and count are tested inline for speed. The helpers
    that repeat those tests are called only to raise their errors.
    """
    batch = _only_batch(records)
    offset, length, _, _, crc, attributes, delta, _, _, producer_id, epoch, sequence, count = (
        batch.header
    )
    if offset != 0:
        raise InvalidRecordError(f"a client's base offset must be 0, not {offset}")
    if LOG_OVERHEAD_BYTES + length > config.max_message_bytes:
        check_batch_size(batch, config)
    if crc32c(batch.data[ATTRIBUTES_POSITION:]) != crc:
        validate_crc(batch)
    if attributes & CODEC_MASK > _ZSTD:
        raise InvalidRecordError(f"unknown codec {attributes & CODEC_MASK}")
    if count != delta + 1 or count < 1:
        raise InvalidRecordError(f"record count {count} does not match offset deltas 0..{delta}")
    if attributes & PLACEHOLDER_MASK:
        raise InvalidRecordError("batch attribute bit 14 is reserved for diskless placeholders")
    if attributes & (CONTROL_MASK | DELETE_HORIZON_MASK):
        raise InvalidRecordError("clients may not write control records or a delete horizon")
    if producer_id >= 0 and (sequence < 0 or epoch < 0):
        raise InvalidRecordError(
            f"producer {producer_id} sent epoch {epoch} and sequence {sequence}"
        )
    if producer_id < 0 and attributes & TRANSACTIONAL_MASK:
        raise InvalidRecordError("a transactional batch must have a producer id")
    if count > RECORDS_PER_BATCH.most:
        # On this error the Java producer splits the batch and sends it again.
        check_limit(RECORDS_PER_BATCH, count, RecordTooLargeError)
    return batch


def _validate_records(
    meter: LaneMeter, batch: RecordBatch, config: LogConfig, now_ms: int
) -> RecordBatch:
    """Checks every record of a batch whose header is valid, and returns the batch to store.

    The batch is rebuilt if the topic requires another codec, if its offset deltas do not count up
    from 0, or if its header states the wrong max timestamp.
    """
    attributes, _, base_ms, stated_max_ms, _, _, _, count = batch.header[5:]
    sent_codec = attributes & CODEC_MASK
    try:
        data = _decompressed(meter, batch) if sent_codec else bytes(batch.records_data)
        timestamp_deltas, all_have_keys, has_sequential_offsets = scan_records(data, count, meter)
    except CorruptRecordError as error:
        # The checksum matched, so a retry, which CORRUPT_MESSAGE invites, cannot help.
        raise InvalidRecordError(error.message) from error
    if sent_codec and len(data) > config.max_decompressed_message_bytes:
        _check_record_sizes(meter, data, count, config.max_decompressed_message_bytes)
    if attributes & TIMESTAMP_TYPE_MASK:
        raise InvalidTimestampError("a producer must not set the timestamp type to LogAppendTime")
    # Records without a timestamp are exempt from the timestamp limits, so the delta that yields the
    # timestamp -1 is removed from the set.
    timestamp_deltas.discard(_NO_TIMESTAMP - base_ms)
    earliest_allowed_ms, latest_allowed_ms = allowed_timestamps(config, now_ms)
    newest_ms = base_ms + max(timestamp_deltas) if timestamp_deltas else _NO_TIMESTAMP
    is_in_time = not timestamp_deltas or (
        earliest_allowed_ms <= base_ms + min(timestamp_deltas) and newest_ms <= latest_allowed_ms
    )
    lacks_required_keys = not all_have_keys and config.compact
    if not is_in_time or lacks_required_keys:
        allowed = range(earliest_allowed_ms, latest_allowed_ms + 1)
        raise _record_errors(meter, batch, data, allowed, keys_required=config.compact)
    newest_ms = max(newest_ms, _NO_TIMESTAMP)  # As in Kafka, the max timestamp is at least -1.
    target_codec = _TARGET_CODECS.get(config.compression_type, sent_codec)
    if target_codec != sent_codec or not has_sequential_offsets:
        if not has_sequential_offsets:
            data = renumber_records(data, meter)
        codec = CompressionCodec(target_codec)
        payload = _compressed(meter, codec, data, config)
        batch = rebuild_batch(batch, payload, codec=codec, max_timestamp_ms=newest_ms)
        check_batch_size(batch, config)
    elif newest_ms != stated_max_ms:
        batch = rebuild_batch(batch, batch.records_data, max_timestamp_ms=newest_ms)
    return batch


def _check_record_sizes(meter: LaneMeter, data: bytes, count: int, limit_bytes: int) -> None:
    """Raises `InvalidRecordError` if one of the `count` records in `data` exceeds `limit_bytes`."""
    position = 0
    for _ in meter.paced(range(count)):
        size_bytes, position = read_varint(data, position)
        if size_bytes > limit_bytes:
            raise InvalidRecordError(
                f"a record has {size_bytes} bytes, max.decompressed.message.bytes allows {limit_bytes}"
            )
        position += size_bytes


def _decompressed(meter: LaneMeter, batch: RecordBatch) -> bytes:
    """Returns a batch's decompressed records, and charges their size to the meter.

    Raises:
        LaneOverrunError: Decompression failed in a lane other than `LARGE`.
        CorruptRecordError: Decompression failed in `LARGE`.
    """
    codec, limit_bytes = batch.codec, meter.lane.size_bytes
    try:
        data = decompress_new_records(codec, batch.records_data, limit_bytes, meter)
    except CorruptRecordError as error:
        if isinstance(error, ExpansionError):
            # The output exceeded the limit, so that much work has been done.
            meter.decompressed_bytes = limit_bytes
        # Damaged data and output beyond the lane's limit differ only in the text of the codec's
        # error. The batch is therefore rejected only once it has failed in the largest lane.
        if meter.lane is not LARGE:
            raise LaneOverrunError from error
        raise
    meter.decompressed_bytes = len(data)
    return data


def _compressed(meter: LaneMeter, codec: CompressionCodec, data: bytes, config: LogConfig) -> bytes:
    """Compresses records at the topic's level for `codec`.

    Raises:
        LaneOverrunError: That costs more than the lane allows. A slow level counts
            `_SLOW_LEVEL_FACTOR` times as much as a fast one.
    """
    if codec is CompressionCodec.NONE:
        return data
    level = getattr(config, f"compression_{codec.name.lower()}_level", None)
    is_fast = level is None or level in _FAST_LEVELS[codec]
    if len(data) * (1 if is_fast else _SLOW_LEVEL_FACTOR) > meter.lane.compress_bytes:
        raise LaneOverrunError
    return compress_records(codec, data, level, config.max_message_bytes)


def allowed_timestamps(config: LogConfig, now_ms: int) -> tuple[int, int]:
    """The earliest and the latest record timestamp that the topic accepts now."""
    if config.message_timestamp_type is _LOG_APPEND_TIME:
        return -LONG_MAX - 1, LONG_MAX
    return (
        now_ms - config.message_timestamp_before_max_ms,
        min(now_ms + config.message_timestamp_after_max_ms, LONG_MAX),
    )


def _record_errors(
    meter: LaneMeter, batch: RecordBatch, data: bytes, allowed: range, *, keys_required: bool
) -> InvalidRecordError | InvalidTimestampError:
    """Returns an error that lists the records with a missing key or a bad timestamp (KIP-467).

    As in Kafka, it is a timestamp error if any listed record has a bad timestamp. `data` holds the
    batch's decompressed records, and `allowed` is the range of valid timestamps.
    """
    error_class: type[InvalidRecordError | InvalidTimestampError] = InvalidRecordError
    errors: list[tuple[int, str]] = []
    # The lambda stands in for decompression, which has been done already.
    records = decode_records(batch, lambda *_: data)
    for index, record in enumerate(meter.paced(records)):
        if keys_required and record.key is None:
            errors.append((index, "a compacted topic requires a key in every record"))
        elif (timestamp := record.timestamp_ms) != _NO_TIMESTAMP and timestamp not in allowed:
            error_class = InvalidTimestampError
            side = "before" if timestamp < allowed.start else "after"
            message = (
                f"timestamp {timestamp} is outside [{allowed.start}, {allowed.stop - 1}]; "
                f"check the producer's clock or raise message.timestamp.{side}.max.ms"
            )
            errors.append((index, message))
        if len(errors) == _MAX_RECORD_ERRORS:
            break
    if not errors:
        # The caller found a bad timestamp that no decoded record shows.
        return InvalidTimestampError("a record's timestamp does not fit in 64 bits")
    first_index, first_message = errors[0]
    error = error_class(f"record {first_index}: {first_message}")
    error.record_errors = errors
    return error
