"""Maps Aquifer errors to Kafka error codes."""

from collections.abc import Mapping
from typing import Final

from aquifer_core.errors import (
    AquiferError,
    CorruptRecordError,
    DeadlineExceededError,
    ErrorReason,
    OffsetOutOfRangeError,
    QuotaExceededError,
    UnavailableError,
)
from kio.schema.errors import ErrorCode

_BY_REASON: Final[Mapping[ErrorReason, ErrorCode]] = {
    ErrorReason.PARTITION_NOT_FOUND: ErrorCode.unknown_topic_or_partition,
    ErrorReason.TOPIC_NOT_FOUND: ErrorCode.unknown_topic_or_partition,
    ErrorReason.GROUP_NOT_FOUND: ErrorCode.group_id_not_found,
    ErrorReason.INVALID_REQUEST: ErrorCode.invalid_request,
    ErrorReason.INVALID_CONFIGURATION: ErrorCode.invalid_config,
    ErrorReason.INVALID_TOPIC: ErrorCode.invalid_topic_exception,
    ErrorReason.INVALID_PARTITIONS: ErrorCode.invalid_partitions,
    ErrorReason.INVALID_REPLICATION_FACTOR: ErrorCode.invalid_replication_factor,
    ErrorReason.TOPIC_ALREADY_EXISTS: ErrorCode.topic_already_exists,
    ErrorReason.OFFSET_OUT_OF_RANGE: ErrorCode.offset_out_of_range,
    # Clients see this only when re-enabling tiering while the remote data is being deleted.
    ErrorReason.INVALID_PARTITION_TRANSITION: ErrorCode.invalid_config,
    ErrorReason.STALE_LEADER_EPOCH: ErrorCode.fenced_leader_epoch,
    ErrorReason.STALE_BROKER_EPOCH: ErrorCode.stale_broker_epoch,
    ErrorReason.NOT_LEADER: ErrorCode.not_leader_or_follower,
    ErrorReason.CONCURRENT_UPDATE: ErrorCode.concurrent_transactions,
    ErrorReason.CORRUPT_RECORD: ErrorCode.corrupt_message,
    ErrorReason.PERMISSION_DENIED: ErrorCode.cluster_authorization_failed,
}

_BY_CLASS: Final[tuple[tuple[type[AquiferError], ErrorCode], ...]] = (
    (OffsetOutOfRangeError, ErrorCode.offset_out_of_range),
    (CorruptRecordError, ErrorCode.corrupt_message),
    (QuotaExceededError, ErrorCode.throttling_quota_exceeded),
    (DeadlineExceededError, ErrorCode.request_timed_out),
)


def error_code_of(
    error: BaseException, *, unavailable: ErrorCode = ErrorCode.request_timed_out
) -> ErrorCode:
    """Returns the Kafka error code for an exception.

    `unavailable` is the code to return if a dependency did not respond.
    """
    if (kafka_error_code := getattr(error, "kafka_error_code", None)) is not None:
        return ErrorCode(kafka_error_code)
    if isinstance(error, UnavailableError | TimeoutError):
        return unavailable
    if isinstance(error, AquiferError):
        for kind, code in _BY_CLASS:
            if isinstance(error, kind):
                return code
        return error_code_of_reason(error.reason)
    return ErrorCode.unknown_server_error


def coordinator_error_code(error: BaseException, unavailable: ErrorCode) -> ErrorCode:
    """Returns the Kafka error code for a failure of a coordinator API.

    `unavailable` is the code to return for any dependency that is down or slow. Clients retry only
    a few codes of each coordinator API, and often treat REQUEST_TIMED_OUT as fatal.
    """
    code = error_code_of(error, unavailable=unavailable)
    is_outage = code in (ErrorCode.request_timed_out, ErrorCode.coordinator_not_available)
    return unavailable if is_outage else code


def error_code_of_reason(reason: ErrorReason) -> ErrorCode:
    """The error code for the reason in a per-item result."""
    return _BY_REASON.get(reason, ErrorCode.unknown_server_error)
