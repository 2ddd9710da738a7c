"""Converts domain errors (`AquiferError`) to and from `google.rpc.Status`, by one table.

The status code and the error's reason together determine the exception class. If those two would
select a different class than the one raised, the metadata key `kind` names the class, which must be
one of `CODES`.

Only the client retries, because retries at several layers would multiply.
"""

import asyncio
import re
from contextlib import suppress
from typing import Final

import grpc
import grpc.aio
from aquifer_core import errors as core
from aquifer_core.errors import AquiferError, ErrorReason
from google.protobuf import any_pb2, duration_pb2
from google.protobuf.message import DecodeError
from google.rpc import error_details_pb2, status_pb2  # type: ignore[import-untyped]
from grpc import StatusCode

DOMAIN: Final = "aquifer"
STATUS_DETAILS_KEY: Final = "grpc-status-details-bin"
REQUEST_ID_METADATA: Final = "requestId"

_KIND = "kind"
# Trailers are limited to 8 KiB by default, and they contain the text twice.
_MAX_MESSAGE_BYTES = 1000
_MAX_VALUE_BYTES = 200
_MAX_PAIRS = 8

_R = ErrorReason
CODES: Final[dict[type[AquiferError], StatusCode]] = {
    core.RemoteResourceNotFoundError: StatusCode.NOT_FOUND,
    core.InvalidRequestError: StatusCode.INVALID_ARGUMENT,
    core.InvalidConfigurationError: StatusCode.INVALID_ARGUMENT,
    core.AlreadyExistsError: StatusCode.ALREADY_EXISTS,
    core.PositionOutOfRangeError: StatusCode.OUT_OF_RANGE,
    core.OffsetOutOfRangeError: StatusCode.OUT_OF_RANGE,
    core.PreconditionError: StatusCode.FAILED_PRECONDITION,
    core.InvalidStateTransitionError: StatusCode.FAILED_PRECONDITION,
    core.StaleLeaderEpochError: StatusCode.FAILED_PRECONDITION,
    core.NotLeaderError: StatusCode.FAILED_PRECONDITION,
    core.ConcurrentUpdateError: StatusCode.ABORTED,
    core.QuotaExceededError: StatusCode.RESOURCE_EXHAUSTED,
    core.UnavailableError: StatusCode.UNAVAILABLE,
    core.RemoteStorageUnavailableError: StatusCode.UNAVAILABLE,
    core.DeadlineExceededError: StatusCode.DEADLINE_EXCEEDED,
    core.CorruptDataError: StatusCode.DATA_LOSS,
    core.CorruptSegmentError: StatusCode.DATA_LOSS,
    core.CorruptRecordError: StatusCode.DATA_LOSS,
    core.CorruptIndexError: StatusCode.DATA_LOSS,
    core.UnauthenticatedError: StatusCode.UNAUTHENTICATED,
    core.PermissionDeniedError: StatusCode.PERMISSION_DENIED,
    core.InternalError: StatusCode.INTERNAL,
    AquiferError: StatusCode.INTERNAL,
}

_BY_REASON: Final[dict[tuple[StatusCode, ErrorReason], type[AquiferError]]] = {
    (StatusCode.INVALID_ARGUMENT, _R.INVALID_CONFIGURATION): core.InvalidConfigurationError,
    (StatusCode.OUT_OF_RANGE, _R.OFFSET_OUT_OF_RANGE): core.OffsetOutOfRangeError,
    (StatusCode.FAILED_PRECONDITION, _R.INVALID_SEGMENT_TRANSITION): (
        core.InvalidStateTransitionError
    ),
    (StatusCode.FAILED_PRECONDITION, _R.INVALID_PARTITION_TRANSITION): (
        core.InvalidStateTransitionError
    ),
    (StatusCode.FAILED_PRECONDITION, _R.STALE_LEADER_EPOCH): core.StaleLeaderEpochError,
    (StatusCode.FAILED_PRECONDITION, _R.NOT_LEADER): core.NotLeaderError,
    (StatusCode.DATA_LOSS, _R.CHECKSUM_MISMATCH): core.CorruptSegmentError,
    (StatusCode.DATA_LOSS, _R.CORRUPT_RECORD): core.CorruptRecordError,
    (StatusCode.DATA_LOSS, _R.CORRUPT_INDEX): core.CorruptIndexError,
}

_BY_CODE: Final[dict[StatusCode, type[AquiferError]]] = {
    StatusCode.NOT_FOUND: core.RemoteResourceNotFoundError,
    StatusCode.INVALID_ARGUMENT: core.InvalidRequestError,
    StatusCode.ALREADY_EXISTS: core.AlreadyExistsError,
    StatusCode.OUT_OF_RANGE: core.PositionOutOfRangeError,
    StatusCode.FAILED_PRECONDITION: core.PreconditionError,
    StatusCode.ABORTED: core.ConcurrentUpdateError,
    StatusCode.RESOURCE_EXHAUSTED: core.QuotaExceededError,
    # The plugin interfaces promise this class for any unavailability, so it also represents its base.
    StatusCode.UNAVAILABLE: core.RemoteStorageUnavailableError,
    StatusCode.DEADLINE_EXCEEDED: core.DeadlineExceededError,
    StatusCode.DATA_LOSS: core.CorruptDataError,
    StatusCode.UNAUTHENTICATED: core.UnauthenticatedError,
    StatusCode.PERMISSION_DENIED: core.PermissionDeniedError,
    StatusCode.INTERNAL: core.InternalError,
}

# Only Aquifer services can make these claims about data; they are not trusted from a proxy or another server.
_TRUSTED_ONLY_FROM_AQUIFER: Final = frozenset(
    {StatusCode.NOT_FOUND, StatusCode.ALREADY_EXISTS, StatusCode.OUT_OF_RANGE, StatusCode.DATA_LOSS}
)

RESPONSE_TOO_LARGE: Final = "the response is too large"
RESPONSE_LIMIT: Final = "response size"
_TOO_LARGE: Final = "message larger than max"
_REQUESTS_TOO_LARGE: Final = ("CLIENT: Sent", "SERVER: Received")

# gRPC's own texts name parts of HTTP/2 and of its implementation. The first match applies.
_PLAIN_WORDS: Final = (
    (
        re.compile(r"^failed to connect.*(SETTINGS frame|timed out|timeout|deadline)", re.I | re.S),
        "failed to connect: no answer",
    ),
    (
        re.compile(r"^(?!failed to connect).*(ping|watchdog) timeout", re.I),
        "the peer stopped answering",
    ),
    (
        re.compile(r"^(Stream removed|Socket closed|Cancelling all calls|(Received )?RST_STREAM)"),
        "the connection was closed during the call",
    ),
)
_HANDSHAKE_FAILED: Final = re.compile(
    r"failed to connect.*(Socket closed|reset by peer|End of TCP|(SSL|TLS) handshake|name .* not in peer)",
    re.I,
)
_GRPC_DEADLINE: Final = re.compile(r"^(Stream removed|Deadline Exceeded)")

_BY_KIND: Final[dict[str, type[AquiferError]]] = {cls.__name__: cls for cls in CODES}
_CODE_OF_NUMBER: Final[dict[int, StatusCode]] = {code.value[0]: code for code in StatusCode}


def code_of(error: BaseException) -> StatusCode:
    """The gRPC status code of an error; INTERNAL unless it is an `AquiferError`."""
    if isinstance(error, AquiferError):
        return CODES[_known_class(type(error))]
    return StatusCode.INTERNAL


def to_status(error: BaseException, request_id: str = "") -> status_pb2.Status:
    """Encodes an error as a status, with its reason, metadata and retry delay in the details.

    An exception that is not an `AquiferError` becomes INTERNAL with nothing but the request id,
    because its text may hold secrets and belongs in the log of the process that raised it.

    Long texts and metadata values are truncated so that the status fits in the trailers.
    """
    if isinstance(error, NotImplementedError):
        # A servicer that lacks a method of its service.
        return status_pb2.Status(
            code=StatusCode.UNIMPLEMENTED.value[0], message="method not implemented"
        )
    if not isinstance(error, AquiferError):
        text = f"internal error, see the server's log for request {request_id}"
        error = core.InternalError(text, metadata={REQUEST_ID_METADATA: request_id})
    cls = _known_class(type(error))
    code = CODES[cls]
    pairs = list(error.metadata.items())[:_MAX_PAIRS]
    metadata = {key: _cut(value, _MAX_VALUE_BYTES) for key, value in pairs}
    if _class_of(code, error.reason) is not cls:
        # The receiver would infer another class from the code and the reason, so name the class.
        metadata[_KIND] = cls.__name__
    info = error_details_pb2.ErrorInfo(reason=error.reason.value, domain=DOMAIN, metadata=metadata)
    details = [_packed(info)]
    if error.retry_after_ms is not None:
        delay = duration_pb2.Duration()
        delay.FromMilliseconds(error.retry_after_ms)
        details.append(_packed(error_details_pb2.RetryInfo(retry_delay=delay)))
    return status_pb2.Status(
        code=code.value[0], message=_cut(error.message, _MAX_MESSAGE_BYTES), details=details
    )


def from_status(status: status_pb2.Status) -> AquiferError:
    """Decodes a status into the error that `to_status` encoded.

    A status from a server that is not Aquifer's is decoded on a best-effort basis.
    """
    code = _CODE_OF_NUMBER.get(status.code, StatusCode.UNKNOWN)
    info = error_details_pb2.ErrorInfo()
    retry = error_details_pb2.RetryInfo()
    retry_after_ms: int | None = None
    is_from_aquifer = False
    for detail in status.details:
        if detail.Is(info.DESCRIPTOR):
            detail.Unpack(info)
            is_from_aquifer = info.domain == DOMAIN
        elif detail.Is(retry.DESCRIPTOR):
            detail.Unpack(retry)
            retry_after_ms = retry.retry_delay.ToMilliseconds()
    if not is_from_aquifer:
        return _bare(code, status.message, retry_after_ms)
    metadata = dict(info.metadata)
    reason = _reason(info.reason)
    # The sender may have named the exception class. If it has not, or if the name is unknown or
    # does not fit the status code, the class is inferred from the code and the reason.
    cls = _BY_KIND.get(metadata.pop(_KIND, ""))
    if cls is None or CODES[cls] is not code:
        cls = _class_of(code, reason)
    return cls(status.message, reason=reason, metadata=metadata, retry_after_ms=retry_after_ms)


def from_rpc_error(error: grpc.aio.AioRpcError) -> AquiferError:
    """Decodes the error of a failed call.

    The status details in the trailers are used if present. Otherwise, or if they are foreign or
    truncated, only the status code and text count.
    """
    for key, value in error.trailing_metadata() or ():
        if key == STATUS_DETAILS_KEY and isinstance(value, bytes):
            with suppress(DecodeError):
                return from_status(status_pb2.Status.FromString(value))
    return _bare(error.code(), error.details() or "", None)


def is_unimplemented(error: AquiferError) -> bool:
    """Whether the peer does not serve the method.

    Callers use it to explain the failure, and never to go on without an answer.
    """
    cause = error.__cause__
    return isinstance(cause, grpc.aio.AioRpcError) and cause.code() is StatusCode.UNIMPLEMENTED


def is_connect_failure(error: AquiferError) -> bool:
    """Whether gRPC has sent nothing, for lack of a connection. Only its text says so."""
    return error.message.startswith("failed to connect")


def is_handshake_failure(error: AquiferError) -> bool:
    """Whether gRPC's text suggests that the two ends disagree about TLS."""
    return error.reason is _R.PEER_UNAVAILABLE and bool(_HANDSHAKE_FAILED.search(error.message))


def is_synthetic(code: StatusCode, message: str) -> bool:
    """Whether grpc.aio generated the status locally after a failed send."""
    return code is StatusCode.INTERNAL and message == "Internal error from Core"


def from_cancellation(error: BaseException) -> AquiferError | asyncio.CancelledError:
    """Returns the error to raise for a call that was cancelled or found its channel closed.

    If the calling task itself is being cancelled, its `CancelledError` is returned unchanged.
    Otherwise the channel aborted the call, and the returned error says that the peer is
    unavailable.
    """
    task = asyncio.current_task()
    if isinstance(error, asyncio.CancelledError) and task is not None and task.cancelling() > 0:
        return error
    return core.RemoteStorageUnavailableError(
        "the call was cancelled by its channel", reason=_R.PEER_UNAVAILABLE
    )


def _bare(code: StatusCode, message: str, retry_after_ms: int | None) -> AquiferError:
    """Decodes a status without Aquifer's details, which gRPC, a proxy or a foreign server made.

    Codes that make a claim about data, such as NOT_FOUND, are not trusted from those sources, and
    count as an unavailable peer.
    """
    text = _in_plain_words(code, message) or code.name
    if code in (StatusCode.UNAVAILABLE, StatusCode.CANCELLED) or _is_outcome_unknown(code, message):
        return core.RemoteStorageUnavailableError(
            text, reason=_R.PEER_UNAVAILABLE, retry_after_ms=retry_after_ms
        )
    if code in _TRUSTED_ONLY_FROM_AQUIFER:
        return core.RemoteStorageUnavailableError(
            f"unexpected status {code.name}, not from an Aquifer service: {text}",
            reason=_R.PEER_UNAVAILABLE,
            retry_after_ms=retry_after_ms,
        )
    if code is StatusCode.RESOURCE_EXHAUSTED and _TOO_LARGE in message:
        return _too_large(text)
    cls = _BY_CODE.get(code, core.InternalError)
    if code not in _BY_CODE:  # The code has no class of its own, so the text has to name it.
        text = f"{code.name}: {text}"
    if code is StatusCode.UNIMPLEMENTED:
        text += "; check that the address leads to the right service, or finish the upgrade"
    return cls(text, retry_after_ms=retry_after_ms)


def _in_plain_words(code: StatusCode, message: str) -> str:
    """Rewords what gRPC says of a peer that hangs or disappears. The error's cause keeps the original."""
    if code is StatusCode.DEADLINE_EXCEEDED:
        return "no answer before the deadline" if _GRPC_DEADLINE.match(message) else message
    return next((words for pattern, words in _PLAIN_WORDS if pattern.match(message)), message)


def _too_large(text: str) -> AquiferError:
    """Returns the error for an oversized request or response.

    gRPC reports both as RESOURCE_EXHAUSTED, which normally becomes a `QuotaExceededError`. A retry
    cannot help here, so the error gets another class.
    """
    if text.startswith(_REQUESTS_TOO_LARGE):
        return core.InvalidRequestError(
            f"the request is too large; split it into smaller ones: {text}"
        )
    return core.InternalError(f"{RESPONSE_TOO_LARGE}: {text}", metadata={"limit": RESPONSE_LIMIT})


def _is_outcome_unknown(code: StatusCode, message: str) -> bool:
    """Whether an INTERNAL status leaves the call's outcome open, like RST_STREAM from a dead peer."""
    return is_synthetic(code, message) or (code is StatusCode.INTERNAL and "RST_STREAM" in message)


def _class_of(code: StatusCode, reason: ErrorReason | None) -> type[AquiferError]:
    if reason is not None and (code, reason) in _BY_REASON:
        return _BY_REASON[(code, reason)]
    return _BY_CODE.get(code, core.InternalError)


def _known_class(cls: type[BaseException]) -> type[AquiferError]:
    return next(base for base in cls.__mro__ if base in CODES)


def _reason(text: str) -> ErrorReason | None:
    """Parses a reason. It returns None for a newer peer's unknown one, so that the class's default applies."""
    return ErrorReason(text) if text in ErrorReason.__members__ else None


def _cut(text: str, limit_bytes: int) -> str:
    """Truncates a text to a byte limit, and replaces invalid Unicode, which file names can have."""
    encoded = text.encode("utf-8", "replace")
    if len(encoded) > limit_bytes:
        return encoded[: limit_bytes - 3].decode("utf-8", "ignore") + "..."
    return encoded.decode("utf-8")


def _packed(message: error_details_pb2.ErrorInfo | error_details_pb2.RetryInfo) -> any_pb2.Any:
    packed = any_pb2.Any()
    packed.Pack(message)
    return packed
