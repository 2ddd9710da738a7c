"""The only module that uses private members of minio, which is why its version is capped.

minio has no public way to send single multipart requests, conditional headers or a precomputed payload digest.
"""

import hashlib
from collections.abc import Iterable
from datetime import datetime
from typing import Any, Final, cast
from urllib.parse import SplitResult

import structlog
from aquifer_core.formats.batches.checksum import Buffer
from minio import Minio
from minio.credentials.credentials import Credentials
from minio.datatypes import ListMultipartUploadsResult
from minio.deleteobjects import DeleteObject
from minio.error import InvalidResponseError, S3Error
from minio.helpers import DictType
from minio.signer import sign_v4_s3
from urllib3 import BaseHTTPResponse

from aquifer_storage.adapters.s3.endpoint import Regions

logger = structlog.get_logger(__name__)

CRC32C_HEADER: Final = "x-amz-checksum-crc32c"
MD5_HEADER: Final = "Content-MD5"
# Never sent: carries a known digest to `_build_headers`.
_SHA256_HEADER: Final = "aquifer-sha256"


class BucketRequests(Minio):
    """Low-level requests to one bucket."""

    bucket: str
    regions: Regions
    sign_payloads: bool
    """Whether signatures cover the SHA-256 of bodies sent without TLS, rather than only their checksum."""
    _found_in: str | None = None
    """`regions.other`, once AWS has said that the bucket is there."""

    def stored_key(self, key: str) -> str:
        """Return the name of a key or prefix in the bucket."""
        return key

    def send(
        self,
        method: str,
        key: str | None,
        data: Buffer | None = None,
        headers: DictType | None = None,
        query: DictType | None = None,
        *,
        sha256: str | None = None,
    ) -> BaseHTTPResponse:
        """Signs and sends one request, for an object or, without a key, for the bucket.

        `sha256` is the digest of `data`, if the caller knows it already.
        """
        body = cast("bytes | None", data)  # any buffer works
        if sha256 is not None:
            headers = {**(headers or {}), _SHA256_HEADER: sha256}
        return self._execute(
            method,
            self.bucket,
            key and self.stored_key(key),
            body=body,
            headers=headers,
            query_params=query,
        )

    def signed(
        self,
        method: str,
        name: str,
        credentials: Credentials,
        headers: DictType | None = None,
        body: bytes = b"",
    ) -> tuple[SplitResult, bytes]:
        """Returns an object's URL and the bytes of a signed HTTP request for it, without any I/O.

        `name` is the object's name in the bucket, as `stored_key` returns it.
        """
        region = self._get_region(self.bucket)
        url = self._base_url.build(
            method=method, region=region, bucket_name=self.bucket, object_name=name
        )
        headers, date = self._build_headers(url.netloc, headers, body or None, credentials)
        headers = sign_v4_s3(
            method=method,
            url=url,
            region=region,
            headers=headers,
            credentials=credentials,
            content_sha256=str(headers["x-amz-content-sha256"]),
            date=date,
        )
        lines = "".join(f"{header}: {value}\r\n" for header, value in headers.items())
        return url, f"{method} {url.path} HTTP/1.1\r\n{lines}\r\n".encode() + body

    def create_upload(self, key: str, headers: DictType) -> str:
        """Start a multipart upload and return its id."""
        return self._create_multipart_upload(self.bucket, self.stored_key(key), headers)

    def abort_upload(self, key: str, upload_id: str) -> None:
        self._abort_multipart_upload(self.bucket, self.stored_key(key), upload_id)

    def delete_objects(self, names: Iterable[str]) -> list[str]:
        """Delete objects by their names in the bucket; returns those that the response lists as deleted."""
        result = self._delete_objects(self.bucket, [DeleteObject(name) for name in names])
        return [deleted.name for deleted in result.object_list]

    def list_uploads(self, prefix: str, after_key: str, limit: int) -> ListMultipartUploadsResult:
        """List one page of incomplete multipart uploads."""
        return self._list_multipart_uploads(
            self.bucket,
            prefix=self.stored_key(prefix),
            key_marker=self.stored_key(after_key) or None,
            max_uploads=limit,
        )

    def close(self) -> None:
        """Close idle connections; those in use are closed when their requests end."""
        self._http.clear()

    def _get_region(self, bucket_name: str | None = None) -> str:
        return self._found_in or super()._get_region(bucket_name)

    def _execute(self, *args: Any, **kwargs: Any) -> BaseHTTPResponse:
        """Sends a request as minio does, but switches to `regions.other` if AWS says the bucket is there.

        The request is then repeated, and all later requests use that region.
        """
        other_region = None if self._found_in else self.regions.other
        try:
            return super()._execute(*args, **kwargs)
        except S3Error as error:
            if (
                other_region is None
                or error.response.headers.get("x-amz-bucket-region") != other_region
            ):
                raise
        self._found_in = other_region
        logger.warning(
            "bucket_not_in_region_of_endpoint",
            bucket=self.bucket,
            region=other_region,
            remedy="set s3.endpoint to this region",
        )
        return super()._execute(*args, **kwargs)

    def _build_headers(
        self,
        host: str,
        headers: DictType | None = None,
        body: bytes | None = None,
        creds: Credentials | None = None,
    ) -> tuple[DictType, datetime]:
        """Builds a request's headers as minio does, but avoids hashing a body that has a checksum.

        minio would hash every body. Here a body with a CRC-32C or MD5 header is signed with its
        SHA-256 only if `sign_payloads` is set and there is no TLS. A digest that `send` has passed
        in `_SHA256_HEADER` is then reused.
        """
        headers = dict(headers or {})
        known_sha256 = headers.pop(_SHA256_HEADER, None)
        has_checksum = CRC32C_HEADER in headers or MD5_HEADER in headers
        if not body or creds is None or not has_checksum:
            return super()._build_headers(host, headers, body, creds)
        # minio is not given the body, so the body's length and digest are added here.
        built, date = super()._build_headers(host, headers, None, creds)
        built["Content-Length"] = str(len(body))
        if self.sign_payloads and not self._base_url.is_https:
            built["x-amz-content-sha256"] = known_sha256 or hashlib.sha256(body).hexdigest()
        else:
            built["x-amz-content-sha256"] = "UNSIGNED-PAYLOAD"
        return built, date


def status_of(error: InvalidResponseError) -> int:
    """Return the HTTP status of a response that was not an S3 error document."""
    return int(error._code)
