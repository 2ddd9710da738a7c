"""Errors of the local log, each with its Kafka error code."""

from collections.abc import Sequence
from typing import ClassVar

from aquifer_core.errors import (
    ErrorReason,
    InvalidRequestError,
    PreconditionError,
    UnavailableError,
)


class RecordTooLargeError(InvalidRequestError):
    """A batch is larger than `max.message.bytes` (MESSAGE_TOO_LARGE)."""

    kafka_error_code: ClassVar[int] = 10


class RecordListTooLargeError(InvalidRequestError):
    """The batches of one append are together larger than a segment (RECORD_LIST_TOO_LARGE)."""

    kafka_error_code: ClassVar[int] = 18


class InvalidTimestampError(InvalidRequestError):
    """A timestamp is further from now than the topic allows (INVALID_TIMESTAMP)."""

    kafka_error_code: ClassVar[int] = 32
    record_errors: Sequence[tuple[int, str]] = ()


class InvalidRecordError(InvalidRequestError):
    """A batch has a valid checksum but content that a client may not write (INVALID_RECORD)."""

    kafka_error_code: ClassVar[int] = 87
    record_errors: Sequence[tuple[int, str]] = ()
    """Index in the batch and cause, for each invalid record (KIP-467)."""


class UnsupportedCompressionError(InvalidRequestError):
    """The request's version predates the batch's codec (UNSUPPORTED_COMPRESSION_TYPE)."""

    kafka_error_code: ClassVar[int] = 76


class OutOfOrderSequenceError(PreconditionError):
    """The sequence does not follow the producer's last one (OUT_OF_ORDER_SEQUENCE_NUMBER)."""

    kafka_error_code: ClassVar[int] = 45


class InvalidProducerEpochError(PreconditionError):
    """The producer was replaced by one with a higher epoch (INVALID_PRODUCER_EPOCH)."""

    kafka_error_code: ClassVar[int] = 47


class InvalidTxnStateError(PreconditionError):
    """A non-transactional batch inside a transaction (INVALID_TXN_STATE)."""

    kafka_error_code: ClassVar[int] = 48


class TransactionCoordinatorFencedError(PreconditionError):
    """A transaction marker of a replaced coordinator (TRANSACTION_COORDINATOR_FENCED)."""

    kafka_error_code: ClassVar[int] = 52


class LogStorageError(UnavailableError):
    """The log dir is offline after an I/O error (KAFKA_STORAGE_ERROR)."""

    kafka_error_code: ClassVar[int] = 56
    default_reason = ErrorReason.NOT_READY


class TooManyOpenFilesError(UnavailableError):
    """File descriptors are exhausted (KAFKA_STORAGE_ERROR). Nothing was changed, and the disk is healthy."""

    kafka_error_code: ClassVar[int] = 56
    default_reason = ErrorReason.NOT_READY


class OffsetsOutOfOrderError(InvalidRequestError):
    """A replicated batch does not follow the end of the log; the follower must truncate first."""

    kafka_error_code: ClassVar[int] = -1
