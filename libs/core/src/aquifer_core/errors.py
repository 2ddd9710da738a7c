"""Aquifer's exception hierarchy.

Domain code raises these; `aquifer_rpc` carries them over the wire as `google.rpc.Status` and back
without loss. `reason` is stable; the message text may change::

    AquiferError
    ├── RemoteResourceNotFoundError     NOT_FOUND
    ├── InvalidRequestError             INVALID_ARGUMENT
    │   └── InvalidConfigurationError
    ├── AlreadyExistsError              ALREADY_EXISTS
    ├── PositionOutOfRangeError         OUT_OF_RANGE
    ├── OffsetOutOfRangeError           OUT_OF_RANGE
    ├── PreconditionError               FAILED_PRECONDITION
    │   ├── InvalidStateTransitionError
    │   ├── StaleLeaderEpochError
    │   └── NotLeaderError
    ├── ConcurrentUpdateError           ABORTED
    ├── QuotaExceededError              RESOURCE_EXHAUSTED
    ├── UnavailableError                UNAVAILABLE
    │   └── RemoteStorageUnavailableError
    ├── DeadlineExceededError           DEADLINE_EXCEEDED
    ├── CorruptDataError                DATA_LOSS
    │   ├── CorruptSegmentError
    │   ├── CorruptRecordError
    │   └── CorruptIndexError
    ├── UnauthenticatedError            UNAUTHENTICATED
    ├── PermissionDeniedError           PERMISSION_DENIED
    └── InternalError                   INTERNAL
"""

from collections.abc import Mapping
from enum import StrEnum
from typing import ClassVar


class ErrorReason(StrEnum):
    """Machine-readable reasons; equal by name to `aquifer.errors.v1.ErrorReason`."""

    SEGMENT_NOT_FOUND = "SEGMENT_NOT_FOUND"
    INDEX_NOT_FOUND = "INDEX_NOT_FOUND"
    NO_SEGMENT_FOR_OFFSET = "NO_SEGMENT_FOR_OFFSET"
    PARTITION_NOT_FOUND = "PARTITION_NOT_FOUND"
    TOPIC_NOT_FOUND = "TOPIC_NOT_FOUND"
    BROKER_NOT_FOUND = "BROKER_NOT_FOUND"
    GROUP_NOT_FOUND = "GROUP_NOT_FOUND"
    INVALID_REQUEST = "INVALID_REQUEST"
    INVALID_SEGMENT = "INVALID_SEGMENT"
    INVALID_OFFSET_RANGE = "INVALID_OFFSET_RANGE"
    INVALID_CONFIGURATION = "INVALID_CONFIGURATION"
    INVALID_TOPIC = "INVALID_TOPIC"
    INVALID_PARTITIONS = "INVALID_PARTITIONS"
    INVALID_REPLICATION_FACTOR = "INVALID_REPLICATION_FACTOR"
    TOPIC_ALREADY_EXISTS = "TOPIC_ALREADY_EXISTS"
    POSITION_PAST_END = "POSITION_PAST_END"
    OFFSET_OUT_OF_RANGE = "OFFSET_OUT_OF_RANGE"
    INVALID_SEGMENT_TRANSITION = "INVALID_SEGMENT_TRANSITION"
    INVALID_PARTITION_TRANSITION = "INVALID_PARTITION_TRANSITION"
    STALE_LEADER_EPOCH = "STALE_LEADER_EPOCH"
    STALE_BROKER_EPOCH = "STALE_BROKER_EPOCH"
    NOT_LEADER = "NOT_LEADER"
    OFFSET_CONSTRAINT = "OFFSET_CONSTRAINT"
    SCHEMA_MISMATCH = "SCHEMA_MISMATCH"
    CONCURRENT_UPDATE = "CONCURRENT_UPDATE"
    COPY_QUOTA = "COPY_QUOTA"
    FETCH_QUOTA = "FETCH_QUOTA"
    READER_QUEUE_FULL = "READER_QUEUE_FULL"
    NOT_READY = "NOT_READY"
    OBJECT_STORE_UNAVAILABLE = "OBJECT_STORE_UNAVAILABLE"
    DATABASE_UNAVAILABLE = "DATABASE_UNAVAILABLE"
    PEER_UNAVAILABLE = "PEER_UNAVAILABLE"
    DEADLINE_EXCEEDED = "DEADLINE_EXCEEDED"
    CHECKSUM_MISMATCH = "CHECKSUM_MISMATCH"
    CORRUPT_RECORD = "CORRUPT_RECORD"
    CORRUPT_INDEX = "CORRUPT_INDEX"
    UNAUTHENTICATED = "UNAUTHENTICATED"
    PERMISSION_DENIED = "PERMISSION_DENIED"
    INTERNAL = "INTERNAL"
    ENCRYPTION_KEY_UNAVAILABLE = "ENCRYPTION_KEY_UNAVAILABLE"
    STORE_MISMATCH = "STORE_MISMATCH"
    DATABASE_OUTDATED = "DATABASE_OUTDATED"
    CLUSTER_MISMATCH = "CLUSTER_MISMATCH"
    LINK_NOT_FOUND = "LINK_NOT_FOUND"
    LINK_ALREADY_EXISTS = "LINK_ALREADY_EXISTS"
    CHANGE_NOT_IN_BUCKET = "CHANGE_NOT_IN_BUCKET"


class AquiferError(Exception):
    """Base class of Aquifer's errors.

    Attributes:
        message: human-readable text.
        reason: stable, machine-readable code.
        metadata: string pairs for programs; keys are lowerCamel and documented with the reason.
        retry_after_ms: how long to wait before a retry can help; None when a retry cannot help.
    """

    default_reason: ClassVar[ErrorReason] = ErrorReason.INTERNAL

    def __init__(
        self,
        message: str,
        *,
        reason: ErrorReason | None = None,
        metadata: Mapping[str, str] | None = None,
        retry_after_ms: int | None = None,
    ) -> None:
        super().__init__(message)
        self.message = message
        self.reason = reason or self.default_reason
        self.metadata = dict(metadata or {})
        self.retry_after_ms = retry_after_ms

    def __eq__(self, other: object) -> bool:
        if type(other) is not type(self):
            return NotImplemented
        return (self.message, self.reason, self.metadata, self.retry_after_ms) == (
            other.message,
            other.reason,
            other.metadata,
            other.retry_after_ms,
        )

    def __hash__(self) -> int:
        return hash((type(self), self.message, self.reason))


class RemoteResourceNotFoundError(AquiferError):
    """The segment, index, partition or topic does not exist. Never raised when the lookup itself failed."""

    default_reason = ErrorReason.SEGMENT_NOT_FOUND


class InvalidRequestError(AquiferError):
    """The request is invalid; retrying cannot help."""

    default_reason = ErrorReason.INVALID_REQUEST


class InvalidConfigurationError(InvalidRequestError):
    """A configuration key or value is invalid; the text names key, value and remedy."""

    default_reason = ErrorReason.INVALID_CONFIGURATION


class AlreadyExistsError(AquiferError):
    """The resource already exists with different content."""

    default_reason = ErrorReason.TOPIC_ALREADY_EXISTS


class PositionOutOfRangeError(AquiferError):
    """A byte position past the end of a segment file."""

    default_reason = ErrorReason.POSITION_PAST_END


class OffsetOutOfRangeError(AquiferError):
    """The offset is outside the range of the queried tier."""

    default_reason = ErrorReason.OFFSET_OUT_OF_RANGE


class PreconditionError(AquiferError):
    """The system is not in the state that the request needs."""

    default_reason = ErrorReason.OFFSET_CONSTRAINT


class InvalidStateTransitionError(PreconditionError):
    """A state change that the segment or partition state machine forbids (Kafka's RemoteLogSegmentMetadata)."""

    default_reason = ErrorReason.INVALID_SEGMENT_TRANSITION


class StaleLeaderEpochError(PreconditionError):
    """A write by a leader that has been replaced; metadata keys `given` and `current`."""

    default_reason = ErrorReason.STALE_LEADER_EPOCH


class NotLeaderError(PreconditionError):
    """The broker does not lead the partition in the given epoch."""

    default_reason = ErrorReason.NOT_LEADER


class ConcurrentUpdateError(AquiferError):
    """A concurrent update conflicted; read again, then retry."""

    default_reason = ErrorReason.CONCURRENT_UPDATE


class QuotaExceededError(AquiferError):
    """A queue is full or a quota is exhausted; retry after `retry_after_ms`."""

    default_reason = ErrorReason.FETCH_QUOTA


class UnavailableError(AquiferError):
    """A dependency does not respond now; the operation may or may not have happened."""

    default_reason = ErrorReason.NOT_READY


class RemoteStorageUnavailableError(UnavailableError):
    """The object store, the database or a service does not respond now."""

    default_reason = ErrorReason.OBJECT_STORE_UNAVAILABLE


class DeadlineExceededError(AquiferError):
    """The deadline expired; the operation may or may not have taken effect."""

    default_reason = ErrorReason.DEADLINE_EXCEEDED


class CorruptDataError(AquiferError):
    """Bytes that do not match their checksum or format. Never retried, never served."""

    default_reason = ErrorReason.CHECKSUM_MISMATCH


class CorruptSegmentError(CorruptDataError):
    """A stored segment is corrupt; metadata keys `segmentId`, `chunk`, `position` where known."""


class CorruptRecordError(CorruptDataError):
    """A record batch is malformed or fails its CRC."""

    default_reason = ErrorReason.CORRUPT_RECORD


class CorruptIndexError(CorruptDataError):
    """An index, checkpoint or snapshot is malformed."""

    default_reason = ErrorReason.CORRUPT_INDEX


class UnauthenticatedError(AquiferError):
    """The caller is not authenticated."""

    default_reason = ErrorReason.UNAUTHENTICATED


class PermissionDeniedError(AquiferError):
    """The caller may not do this."""

    default_reason = ErrorReason.PERMISSION_DENIED


class InternalError(AquiferError):
    """An unexpected error; details are only in the log of the process that raised it."""

    default_reason = ErrorReason.INTERNAL
