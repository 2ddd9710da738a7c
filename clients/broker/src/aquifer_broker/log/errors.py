"""Errors of the local log, each with its Kafka error code."""

# Producer state shares some of these with the batch coordinator.
# ruff: noqa: PLC0414

from collections.abc import Sequence
from typing import ClassVar

from aquifer_core.errors import ErrorReason, InvalidRequestError, UnavailableError
from aquifer_core.producers.errors import InvalidProducerEpochError as InvalidProducerEpochError
from aquifer_core.producers.errors import InvalidTxnStateError as InvalidTxnStateError
from aquifer_core.producers.errors import OutOfOrderSequenceError as OutOfOrderSequenceError
from aquifer_core.producers.errors import (
    TransactionCoordinatorFencedError as TransactionCoordinatorFencedError,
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
