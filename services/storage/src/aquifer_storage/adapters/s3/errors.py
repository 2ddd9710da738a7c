"""Translates S3 and network errors to Aquifer's errors.

An *unavailable* error is temporary, and is retried. A *refused* error needs an operator, so an
immediate retry does not help. The parameter `what` names the request in the message.
"""

import ssl
from collections.abc import Mapping
from typing import Final
from xml.etree.ElementTree import ParseError

from aquifer_core.errors import (
    AquiferError,
    ConcurrentUpdateError,
    InternalError,
    RemoteResourceNotFoundError,
    RemoteStorageUnavailableError,
)
from minio.error import InvalidResponseError, MinioException, S3Error, ServerError
from urllib3.exceptions import HTTPError

from aquifer_storage.adapters.s3.minio_internals import status_of

RETRY_AFTER_MS: Final = 1_000

_BUSY: Final = frozenset(
    {
        "SlowDown",
        "ServiceUnavailable",
        "InternalError",
        "RequestTimeout",
        "OperationAborted",
        "ConditionalRequestConflict",
        "TooManyRequests",
        "Throttling",
        "ThrottlingException",
        "KMS.ThrottlingException",
        "RequestLimitExceeded",
        "RequestThrottled",
        "BandwidthLimitExceeded",
        "ServerBusy",
        "XMinioServerNotInitialized",
    }
)
DAMAGED: Final = frozenset(
    {"BadDigest", "IncompleteBody", "XAmzContentChecksumMismatch", "XAmzContentSHA256Mismatch"}
)
"""The body was corrupted in transit."""
_CREDENTIALS: Final = "this service's credentials are invalid or lack permission"
_ELSEWHERE: Final = "the bucket is in another region or at another endpoint"
_FULL: Final = "the store or its quota is full"
_NO_TLS: Final = "the object store does not speak TLS; to reach it in plain text, begin its endpoint with http://"
_NOT_A_HANDSHAKE: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "PACKET_LENGTH_TOO_LONG")
_REFUSALS: Final[Mapping[str, str]] = {
    "AccessDenied": _CREDENTIALS,
    "InvalidAccessKeyId": _CREDENTIALS,
    "SignatureDoesNotMatch": _CREDENTIALS,
    "ExpiredToken": _CREDENTIALS,
    "InvalidToken": _CREDENTIALS,
    "TokenRefreshRequired": _CREDENTIALS,
    "AuthorizationHeaderMalformed": "the region or the credentials are wrong",
    "IllegalLocationConstraintException": _ELSEWHERE,
    "InvalidLocationConstraint": _ELSEWHERE,
    "EndpointNotFound": _ELSEWHERE,
    "InvalidBucketName": "the bucket name is invalid",
    "BucketAlreadyExists": "the bucket name belongs to another account",
    # The library's name for a 400 without a body, which S3 returns for HEAD with an expired token
    # or for another region.
    "BadRequest": _CREDENTIALS,
    "RequestTimeTooSkewed": "the clock of this service, or of the store, is wrong",
    "InvalidObjectState": "the object was archived; lifecycle rules must not archive segments",
    "QuotaExceeded": _FULL,
    "XMinioAdminBucketQuotaExceeded": _FULL,
    "XMinioStorageFull": _FULL,
}
_BUSY_STATUS: Final = frozenset({408, 429, 499})
_UNSUPPORTED_STATUS: Final = frozenset({501, 505})
_ELSEWHERE_STATUS: Final = frozenset({301, 302, 307, 308})
_FULL_STATUS: Final = 507


class RefusedByStoreError(RemoteStorageUnavailableError):
    """A credentials or bucket error, which affects every request. An immediate retry does not help."""


class PreconditionFailedByStoreError(ConcurrentUpdateError):
    """The condition of a write does not hold."""


class UnsupportedByStoreError(InternalError):
    """The store does not support the request."""


class UploadGoneError(ConcurrentUpdateError):
    """The multipart upload was already aborted or completed."""


class PastEndError(InternalError):
    """The range starts at or after the end of the object."""


_ERROR_BY_CODE: Final[Mapping[str, type[AquiferError]]] = {
    "NoSuchKey": RemoteResourceNotFoundError,
    "NoSuchObject": RemoteResourceNotFoundError,
    "NoSuchUpload": UploadGoneError,
    "InvalidRange": PastEndError,
    "PreconditionFailed": PreconditionFailedByStoreError,
    "NotImplemented": UnsupportedByStoreError,
    "MethodNotAllowed": UnsupportedByStoreError,
}


def translated(error: Exception, operation: str, key: str) -> AquiferError:
    """Convert a request's exception to an Aquifer error."""
    what = f"{operation} of {key or 'the bucket'}"
    if isinstance(error, AquiferError):
        return error
    if isinstance(error, S3Error):
        # S3 requires a new upload after this conflict; repeating the completion cannot succeed.
        is_upload_gone = (
            operation == "complete_upload" and error.code == "ConditionalRequestConflict"
        )
        return (
            UploadGoneError(f"{what}: a concurrent write cancelled the upload")
            if is_upload_gone
            else _from_s3(error, what)
        )
    if isinstance(error, MinioException):
        return _from_status(_status(error), what, str(error))
    if isinstance(error, HTTPError | OSError):
        unreachable = _unavailable(f"{what}: the object store is unreachable: {error}")
        return _refused(f"{what}: {_NO_TLS}") if _lacks_tls(error) else unreachable
    if isinstance(error, ParseError):
        return _unavailable(f"{what}: invalid response from the object store: {error}")
    return InternalError(f"{what}: {error!r}")


def _lacks_tls(error: BaseException | None) -> bool:
    """Whether the store has answered a TLS handshake with something else."""
    while error is not None and not isinstance(error, ssl.SSLError):
        error = error.__cause__ or error.__context__
    return getattr(error, "reason", None) in _NOT_A_HANDSHAKE


def _from_s3(error: S3Error, what: str) -> AquiferError:
    """Converts an S3 error document by its code or, for an unknown code, by its HTTP status."""
    code = error.code or ""
    text = f"{what}: the object store returned {code}: {error.message}"
    if code in _ERROR_BY_CODE:
        return _ERROR_BY_CODE[code](text)
    if code == "NoSuchBucket":
        return _refused(f"bucket {error.bucket_name} does not exist; {text}")
    if code in _REFUSALS:
        return _refused(f"{_REFUSALS[code]}; {text}")
    # S3 can report an error in the body of a 200 response. Such an error is retried too.
    if code in _BUSY or code in DAMAGED or error.response.status == 200:
        return _unavailable(text)
    if code.upper().startswith("KMS") and error.response.status < 500:
        return _refused(f"the KMS key is missing, disabled or not permitted; {text}")
    return _from_status(error.response.status, what, text)


def _from_status(status: int, what: str, text: str) -> AquiferError:
    """Converts an error response by its HTTP status alone."""
    message = f"{what}: HTTP status {status}: {text}"
    if status == _FULL_STATUS:
        return _refused(f"{_FULL}; {message}")
    if status in _ELSEWHERE_STATUS:
        return _refused(f"{_ELSEWHERE}; {message}")
    if status in _BUSY_STATUS or (status >= 500 and status not in _UNSUPPORTED_STATUS):
        return _unavailable(message)
    if status == 412:
        return PreconditionFailedByStoreError(text)
    if status in (401, 403):
        return _refused(f"{_CREDENTIALS}; {message}")
    return InternalError(message)


def _status(error: MinioException) -> int:
    if isinstance(error, ServerError):
        return error.status_code
    if isinstance(error, InvalidResponseError):
        return status_of(error)
    return 0


def _unavailable(text: str) -> RemoteStorageUnavailableError:
    return RemoteStorageUnavailableError(text, retry_after_ms=RETRY_AFTER_MS)


def _refused(text: str) -> RefusedByStoreError:
    return RefusedByStoreError(text, retry_after_ms=RETRY_AFTER_MS)
