"""Translates network errors, and the error responses of Google Cloud Storage and Azure."""

import re
from dataclasses import dataclass
from typing import Final

from aquifer_core.errors import (
    AquiferError,
    InternalError,
    RemoteResourceNotFoundError,
    RemoteStorageUnavailableError,
)
from urllib3.exceptions import HTTPError

from aquifer_storage.adapters.s3.errors import (
    RETRY_AFTER_MS,
    PastEndError,
    PreconditionFailedByStoreError,
    RefusedByStoreError,
    UploadGoneError,
)

CREDENTIALS: Final = "this service's credentials are missing, invalid or lack permission"
_MAX_TEXT: Final = 500
_SIGNATURE: Final = re.compile(r"\b(sig|upload_id)=[^&\s'\"]+")
"""Parts of a URL that grant access."""
_CHECKSUM: Final = re.compile(r"crc32c|md5", re.IGNORECASE)
# 410: Google has dropped the session of a large write; the next attempt starts another.
_BUSY_STATUS: Final = frozenset({408, 410, 429, 499, 500, 502, 503, 504})
_BY_CODE: Final[dict[str, type[AquiferError]]] = {
    "BlobNotFound": RemoteResourceNotFoundError,
    "BlobAlreadyExists": PreconditionFailedByStoreError,
    "ConditionNotMet": PreconditionFailedByStoreError,
    "InvalidBlockList": UploadGoneError,
}


class MissingBucketError(RefusedByStoreError):
    """A 404 that does not say that the object is what is missing."""


class DamagedBodyError(RemoteStorageUnavailableError):
    """The store received a body that does not match its checksum."""


@dataclass(eq=False)
class AnswerError(Exception):
    """A response other than the expected one; `code` is Azure's error code."""

    status: int
    code: str
    text: str


def translated(error: Exception, what: str) -> AquiferError:
    """Convert a request's exception to an Aquifer error; `what` names the request."""
    if isinstance(error, AquiferError):
        return error
    if isinstance(error, AnswerError):
        return _from_answer(error, what)
    if isinstance(error, HTTPError | OSError):
        return unavailable(f"{what}: the object store is unreachable: {error}")
    return InternalError(_redacted_line(f"{what}: {error!r}"))


def unavailable(text: str) -> RemoteStorageUnavailableError:
    """An error that is retried."""
    return RemoteStorageUnavailableError(_redacted_line(text), retry_after_ms=RETRY_AFTER_MS)


def refused(text: str) -> RefusedByStoreError:
    """An error that needs an operator."""
    return RefusedByStoreError(_redacted_line(text), retry_after_ms=RETRY_AFTER_MS)


def _from_answer(answer: AnswerError, what: str) -> AquiferError:
    """Returns the error for an unexpected response, by Azure's error code or else by its status.

    An `unavailable` error is retried, and a `refused` one needs an operator.
    """
    status = answer.status
    text = _redacted_line(f"{what}: the object store returned {status} {answer.code} {answer.text}")
    kind = _BY_CODE.get(answer.code) or _kind_without_code(answer)
    if kind is not None:
        return kind(text)
    if status == 404:  # A 404 that names a missing object was handled above.
        cause = "the bucket or container does not exist at this endpoint"
        return MissingBucketError(f"{cause}; {text}", retry_after_ms=RETRY_AFTER_MS)
    if status == 400 and _CHECKSUM.search(f"{answer.code} {answer.text}"):
        return DamagedBodyError(text, retry_after_ms=RETRY_AFTER_MS)
    # A status below 300 is a success other than the expected one.
    if status in _BUSY_STATUS or status < 300:
        return unavailable(text)
    if status in (401, 403):
        return refused(f"{CREDENTIALS}; {text}")
    is_redirect = status < 400
    # These mean an archived, leased or immutable blob, or a policy of the organization.
    is_blocked = status in (409, 412)
    return refused(text) if is_redirect or is_blocked else InternalError(text)


def _kind_without_code(answer: AnswerError) -> type[AquiferError] | None:
    """Returns the error class that a response's status and text imply, if any.

    Google's responses have no error code. Its 412 with "violates constraint" comes from a policy of
    the organization, not from the request's condition.
    """
    if answer.status == 416:
        return PastEndError
    if answer.status == 404 and "No such object" in answer.text:
        return RemoteResourceNotFoundError
    if answer.status == 412 and not answer.code and "violates constraint" not in answer.text:
        return PreconditionFailedByStoreError
    return None


def _redacted_line(text: str) -> str:
    return _SIGNATURE.sub(r"\1=...", " ".join(text.split()))[:_MAX_TEXT]
