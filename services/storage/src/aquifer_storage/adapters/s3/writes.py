"""S3 writes with server-verified checksums.

Only such a checksum detects corruption in transit, since some stores ignore the signature's payload
digest. The checksum is CRC-32C, with a permanent fallback to Content-MD5 for stores that do not
support it. A store *confirms* a CRC-32C by repeating it in its response.
"""

import base64
import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final
from xml.etree import ElementTree

import structlog
from aquifer_core.errors import RemoteStorageUnavailableError
from aquifer_core.formats.batches.checksum import Buffer, crc32c
from minio.datatypes import CompleteMultipartUploadResult
from minio.error import S3Error, ServerError
from minio.helpers import DictType
from urllib3 import BaseHTTPResponse

from aquifer_storage.adapters.s3.errors import DAMAGED, RETRY_AFTER_MS, RefusedByStoreError
from aquifer_storage.adapters.s3.minio_internals import CRC32C_HEADER, MD5_HEADER, BucketRequests

logger = structlog.get_logger(__name__)

SSE_HEADER: Final = "x-amz-server-side-encryption"
STAMP: Final = {"x-amz-meta-writer": "aquifer"}
"""User metadata that proves Aquifer wrote an object."""
_ALGORITHM_HEADER: Final = "x-amz-checksum-algorithm"
_CONTENT_TYPE: Final = "application/octet-stream"
_CREATION: Final = {**STAMP, "Content-Type": _CONTENT_TYPE, "If-None-Match": "*"}
_NAMESPACE: Final = "http://s3.amazonaws.com/doc/2006-03-01/"
# Error codes for an unsupported header.
_UNKNOWN_HEADER: Final = frozenset({"NotImplemented", "InvalidArgument", "InvalidRequest"})


@dataclass(frozen=True, slots=True, kw_only=True)
class WrittenPart:
    """An uploaded part.

    Attributes:
        crc32c: Base64, as confirmed by the store; None if the store does not support it.
    """

    number: int
    etag: str
    crc32c: str | None


class CheckedWrites(BucketRequests):
    """The requests of the minio client that carry a body."""

    sse_headers: dict[str, str]
    """Server-side encryption headers for each new object."""
    _proved_crc32c = False
    """Whether the store has confirmed the checksum of the last write."""
    _knows_crc32c = True
    """Whether the store is assumed to support CRC-32C."""

    def put(self, key: str, data: Buffer, *, instead_of: str | None = None) -> bool:
        """Writes an object, and returns whether the store has confirmed its checksum.

        Args:
            instead_of: The ETag of the object to replace, which makes the write conditional. The
                store returns 412 if that object has changed, or 404 if it is missing.
        """
        headers: DictType = {**STAMP, "Content-Type": _CONTENT_TYPE}
        if instead_of is not None:
            return self._write_once(key, data, {**headers, "If-Match": instead_of})
        answer = self._write(key, data, headers)
        return answer.headers.get(CRC32C_HEADER) == _crc32c(data)

    def create(self, key: str, data: Buffer, sha256: str | None = None) -> bool:
        """Write an object unless it exists (412); returns whether the store confirmed the checksum."""
        return self._write_once(key, data, {**_CREATION}, sha256)

    def direct_creation(self, data: bytes) -> tuple[DictType, dict[str, str]] | None:
        """Returns the headers for a write like `create`, which the caller sends without minio.

        The result is a pair: the request's headers, and the headers that the response must have to
        confirm the write. Returns None until the store has confirmed a CRC-32C.
        """
        if not (self._knows_crc32c and self._proved_crc32c):
            return None
        confirming = {CRC32C_HEADER: _crc32c(data)}
        headers: DictType = {**_CREATION, **confirming, **self.sse_headers}
        if self.sse_headers:
            confirming[SSE_HEADER] = self.sse_headers[SSE_HEADER]
        return headers, confirming

    def _write_once(
        self, key: str, data: Buffer, headers: DictType, sha256: str | None = None
    ) -> bool:
        """Makes a conditional write, and returns whether the store confirmed its CRC-32C.

        If the store ignores the CRC-32C, a plain write can be repeated with Content-MD5. A
        conditional write cannot, because its condition fails once it has succeeded. So both
        checksums are sent until the store has confirmed a CRC-32C.
        """
        if not self._knows_crc32c:
            self._send("PUT", key, data, {**headers, MD5_HEADER: _md5(data)}, sha256=sha256)
            return False
        checksum = _crc32c(data)
        relies_on_crc32c = self._proved_crc32c
        checksum_headers: DictType = {**headers, CRC32C_HEADER: checksum}
        if not relies_on_crc32c:
            checksum_headers[MD5_HEADER] = _md5(data)
        try:
            answer = self._send("PUT", key, data, checksum_headers, sha256=sha256)
        except S3Error as error:
            if error.code not in _UNKNOWN_HEADER:
                raise
            # The store rejected the CRC-32C header and wrote nothing, so repeat with Content-MD5.
            self._send("PUT", key, data, {**headers, MD5_HEADER: _md5(data)}, sha256=sha256)
            self._forget_crc32c()
            return False
        confirmed = answer.headers.get(CRC32C_HEADER)
        self._proved_crc32c = confirmed == checksum
        if confirmed == checksum:
            return True
        if confirmed is None:  # The store ignored the CRC-32C.
            self._forget_crc32c()
            if not relies_on_crc32c:
                return False  # Content-MD5 was sent too, and has protected the write.
        # The checksum differs, or the store ignored the only one that was sent. The error causes a
        # retry. That retry fails its condition, and the object is then read back.
        raise _checksum_mismatch_error(key, data, confirmed, checksum)

    def begin_upload(self, key: str) -> str:
        """Starts a multipart upload, with CRC-32C if the store accepts it, and returns its id."""
        if self._knows_crc32c:
            try:
                return self.create_upload(
                    key, {**STAMP, **self.sse_headers, _ALGORITHM_HEADER: "CRC32C"}
                )
            except S3Error as error:
                if error.code not in _UNKNOWN_HEADER:
                    raise
        return self.create_upload(key, {**STAMP, **self.sse_headers})

    def put_part(self, key: str, upload_id: str, number: int, data: Buffer) -> WrittenPart:
        answer = self._write(key, data, {}, {"partNumber": str(number), "uploadId": upload_id})
        etag = answer.headers.get("etag", "").replace('"', "")
        return WrittenPart(number=number, etag=etag, crc32c=answer.headers.get(CRC32C_HEADER))

    def complete_upload(
        self, key: str, upload_id: str, parts: Sequence[WrittenPart], *, replace: bool
    ) -> None:
        """Completes a multipart upload.

        Unless `replace` is set, the store refuses with status 412 if the object already exists.
        """
        body = _parts_document(parts)
        headers: DictType = {"Content-Type": "application/xml", MD5_HEADER: _md5(body)}
        if not replace:
            headers["If-None-Match"] = "*"
        answer = self._send("POST", key, body, headers, {"uploadId": upload_id})
        # S3 can return 200 with an error in the body.
        if b"<Error>" in answer.data:
            raise S3Error.fromxml(answer)
        if not CompleteMultipartUploadResult(answer).etag:
            raise ServerError("the upload returned status 200 with an error body", 500)

    def refuses_damage(self, key: str, data: Buffer) -> bool:
        """Writes `data` with a wrong checksum on purpose, and returns whether the store refused it."""
        other = b"other"
        wrong: DictType = {MD5_HEADER: _md5(other)}
        if self._knows_crc32c:
            wrong = {CRC32C_HEADER: _crc32c(other)}
        try:
            self._send("PUT", key, data, wrong)
        except S3Error as error:
            if error.code in DAMAGED:
                return True
            raise  # rejected for an unrelated reason
        return False

    def _write(
        self, key: str, data: Buffer, headers: DictType, query: DictType | None = None
    ) -> BaseHTTPResponse:
        """Sends a PUT with CRC-32C, or with Content-MD5 if the store does not support CRC-32C."""
        if self._knows_crc32c:
            answer = self._write_with_crc32c(key, data, headers, query)
            if answer is not None:
                return answer
        answer = self._send("PUT", key, data, {**headers, MD5_HEADER: _md5(data)}, query)
        self._forget_crc32c()
        return answer

    def _forget_crc32c(self) -> None:
        """Falls back to Content-MD5 for all later writes, and logs that once."""
        self._proved_crc32c = False
        if self._knows_crc32c:
            self._knows_crc32c = False
            logger.warning(
                "object_store_does_not_confirm_crc32c", bucket=self.bucket, instead="Content-MD5"
            )

    def _write_with_crc32c(
        self, key: str, data: Buffer, headers: DictType, query: DictType | None
    ) -> BaseHTTPResponse | None:
        """Sends a PUT with a CRC-32C, and returns the response that confirms the checksum.

        Returns None if the store rejects or ignores the checksum header.

        Raises:
            RemoteStorageUnavailableError: The store reports a different checksum.
        """
        checksum = _crc32c(data)
        try:
            answer = self._send("PUT", key, data, {**headers, CRC32C_HEADER: checksum}, query)
        except S3Error as error:
            if error.code in _UNKNOWN_HEADER:
                return None
            raise
        confirmed = answer.headers.get(CRC32C_HEADER)
        if confirmed is None:
            return None
        if confirmed != checksum:
            raise _checksum_mismatch_error(key, data, confirmed, checksum)
        self._proved_crc32c = True
        return answer

    def _send(
        self,
        method: str,
        key: str,
        data: Buffer,
        headers: DictType,
        query: DictType | None = None,
        *,
        sha256: str | None = None,
    ) -> BaseHTTPResponse:
        """Sends a request, with the configured server-side encryption (SSE) headers where they apply.

        Raises:
            RefusedByStoreError: Encryption was requested, but the response does not confirm it.
        """
        # S3 rejects encryption headers on parts and on completion, which have a query.
        sse = {} if query else self.sse_headers
        response = self.send(method, key, data, {**headers, **sse}, query, sha256=sha256)
        if sse and SSE_HEADER not in response.headers:
            raise RefusedByStoreError(
                (
                    f"the store did not confirm server-side encryption of {key}; enable it there, "
                    "or turn the sse setting off"
                ),
                retry_after_ms=RETRY_AFTER_MS,
            )
        return response


def _parts_document(parts: Sequence[WrittenPart]) -> bytes:
    """Returns the XML body of the request that completes a multipart upload."""
    root = ElementTree.Element("CompleteMultipartUpload", xmlns=_NAMESPACE)
    for part in sorted(parts, key=lambda part: part.number):
        element = ElementTree.SubElement(root, "Part")
        ElementTree.SubElement(element, "PartNumber").text = str(part.number)
        ElementTree.SubElement(element, "ETag").text = f'"{part.etag}"'
        if part.crc32c is not None:
            ElementTree.SubElement(element, "ChecksumCRC32C").text = part.crc32c
    return ElementTree.tostring(root)


def _checksum_mismatch_error(
    key: str, data: Buffer, confirmed: str | None, sent: str
) -> RemoteStorageUnavailableError:
    return RemoteStorageUnavailableError(
        f"the store has {len(data)} bytes of {key} with CRC-32C {confirmed}, expected {sent}",
        retry_after_ms=RETRY_AFTER_MS,
    )


def _crc32c(data: Buffer) -> str:
    return base64.b64encode(crc32c(data).to_bytes(4, "big")).decode()


def _md5(data: Buffer) -> str:
    return base64.b64encode(hashlib.md5(data, usedforsecurity=False).digest()).decode()
