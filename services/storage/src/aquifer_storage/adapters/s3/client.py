"""Blocking requests to an S3 bucket, and their options."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from itertools import islice
from pathlib import Path
from typing import Final

import urllib3
from aquifer_core.errors import InvalidConfigurationError, RemoteStorageUnavailableError
from minio.credentials.credentials import Credentials
from minio.credentials.providers import Provider, StaticProvider
from minio.datatypes import Object
from minio.error import S3Error
from minio.helpers import DictType
from urllib3.exceptions import IncompleteRead

from aquifer_storage.adapters.long_keys import join_key, split_key
from aquifer_storage.adapters.s3.aws_credentials import (
    RefreshingCredentials,
    aws_provider,
    default_region,
)
from aquifer_storage.adapters.s3.connections import connection_pools
from aquifer_storage.adapters.s3.endpoint import (
    check_bucket,
    checked_address,
    chosen_regions,
    uses_tls,
)
from aquifer_storage.adapters.s3.errors import RETRY_AFTER_MS
from aquifer_storage.adapters.s3.file_credentials import FileCredentials
from aquifer_storage.adapters.s3.hedging import ResponseTimer
from aquifer_storage.adapters.s3.surcharges import s3_lifecycle_rules, s3_surcharges
from aquifer_storage.adapters.s3.trusted_cas import RELOAD_INTERVAL_S, TrustedCas
from aquifer_storage.adapters.s3.writes import SSE_HEADER, STAMP, CheckedWrites
from aquifer_storage.domain.maintenance.store_check import FOLDER
from aquifer_storage.domain.maintenance.store_check import FOLDER as CHECK_FOLDER
from aquifer_storage.domain.ports import LifecycleRule, Surcharges

PAGE_OBJECTS: Final = 1000
_NEVER_MS: Final = 1 << 62


@dataclass(frozen=True, slots=True, kw_only=True)
class S3Options:
    """Connection options of a bucket. `settings.S3Settings` describes those that are not listed here.

    Attributes:
        region: of the bucket, unless an AWS endpoint names one; None: `default_region`.
        connections: number of connections and threads; further requests wait.
        ca_reload_interval_s: minimum interval between checks of `ca_file`.
        key_prefix: the part of the bucket to which a policy may restrict the credentials.
        marks_split_keys: record in the bucket that its long keys are split.
    """

    endpoint: str
    bucket: str
    access_key: str
    secret_key: str = field(repr=False)
    region: str | None = None
    secure: bool = False
    connections: int = 32
    hedge_ratio: float = 0.04
    connect_timeout_s: float = 5.0
    read_timeout_s: float = 30.0
    retry_timeout_s: float = 20.0
    create_bucket: bool = False
    ca_file: str | None = None
    ca_reload_interval_s: float = RELOAD_INTERVAL_S
    credentials_file: str | None = None
    profile: str = "default"
    virtual_host_style: bool | None = None
    sign_payloads: bool = True
    credentials_provider: str = "static"
    credentials_endpoint: str | None = None
    sse: str = "none"
    sse_kms_key_id: str | None = None
    key_prefix: str = ""
    marks_split_keys: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class UploadsPage:
    """Some unfinished uploads in the order of their keys, and whether there are more."""

    keys: list[str]
    is_truncated: bool


class S3Client(CheckedWrites):
    """Blocking requests to one bucket. A request is made once: retries belong to the caller.

    Some stores, such as MinIO, reject keys with a path component of over 255 bytes. In those, such
    keys are *split*, and `stored_key` returns the name under which a key is stored. A *marker*
    object records that a bucket has split keys.
    """

    def __init__(self, options: S3Options) -> None:
        secure = uses_tls(options.endpoint, secure=options.secure)
        if options.ca_file and not secure:
            raise InvalidConfigurationError(
                "s3.ca_file needs TLS; remove it, or begin the endpoint with https://",
                metadata={"key": "s3.ca_file"},
            )
        address = checked_address(options.endpoint)
        regions = chosen_regions(
            address, options.region, default_region(options.credentials_provider)
        )
        check_bucket(
            address,
            secure=secure,
            region=regions.first,
            bucket=options.bucket,
            key_prefix=options.key_prefix,
        )
        provider = _credentials(options)
        super().__init__(
            address,
            region=regions.first,
            secure=secure,
            http_client=connection_pools(
                urllib3.Timeout(connect=options.connect_timeout_s, read=options.read_timeout_s),
                trusted_cas(options) if secure else None,
                {
                    "num_pools": 4,
                    "maxsize": options.connections,
                    "retries": False,
                    "cert_reqs": "CERT_REQUIRED",
                },
            ),
            credentials=provider,
        )
        self.bucket = options.bucket
        self.regions = regions
        self.sign_payloads = options.sign_payloads
        self.sse_headers = _sse_headers(options)
        self._credentials = provider
        self._key_prefix = options.key_prefix
        self._split_marker = split_key(f"{options.key_prefix}_aquifer/split-keys")
        self._must_mark = options.marks_split_keys  # Becomes False once the marker exists.
        self._may_head_bucket = True  # Becomes False if a policy denies HeadBucket.
        self._splits_keys: bool | None = None  # None until the first long key has probed the store.
        # If the option is None, the library chooses the style from the endpoint.
        if options.virtual_host_style:
            self.enable_virtual_style_endpoint()  # type: ignore[no-untyped-call]
        elif options.virtual_host_style is not None:
            self.disable_virtual_style_endpoint()  # type: ignore[no-untyped-call]

    def credentials(self) -> Credentials | None:
        """Return the current credentials without a network request; a new object after each change."""
        if isinstance(self._credentials, RefreshingCredentials):
            return self._credentials.current
        return self._credentials.retrieve()

    def stored_key(self, key: str) -> str:
        """Returns the name under which a key is stored in the bucket.

        A long key is split only in stores that reject long components, so that existing objects in
        other stores keep their names.

        This method can send requests. For the first long key, it probes whether the store needs
        splitting. For the first key that it splits, it writes the marker, unless the key belongs to
        a test object of the store check (`CHECK_FOLDER`).
        """
        split = split_key(key)
        if split == key:
            return key
        if self._splits_keys is None:
            self._splits_keys = self._must_split()
        if self._splits_keys and self._must_mark and CHECK_FOLDER not in key:
            self.put(self._split_marker, b"1")
            self._must_mark = False
        return split if self._splits_keys else key

    def _must_split(self) -> bool:
        """Returns whether long keys must be split in this bucket.

        They must if the store rejects a probe with a long component, or if the bucket has the
        marker. The marker keeps a copy of the bucket readable in a store that accepts long keys.
        """
        if self._exists(self._split_marker):
            self._must_mark = False
            return True
        try:
            self._exists(f"{self._key_prefix}_aquifer/{'x' * 256}/probe")
        except S3Error as error:
            if error.code not in ("XMinioInvalidObjectName", "KeyTooLongError"):
                raise
            return True
        return False

    def _exists(self, stored_key: str) -> bool:
        """Returns whether the bucket has an object with this stored name."""
        try:
            release(self._look_up(stored_key, lambda name: self.get_object(self.bucket, name)))
        except S3Error as error:
            if error.code not in ("NoSuchKey", "NoSuchObject"):
                raise
            return False
        return True

    def _look_up[T](self, stored_key: str, request: Callable[[str], T]) -> T:
        """Makes a GET or HEAD `request` for a stored name, and turns a false denial into NoSuchKey.

        Where a policy allows listing only Aquifer's prefix, older Ceph RGW answers 403 for a
        missing key. So after a denial, a listing decides whether the key exists.
        """
        try:
            return request(stored_key)
        except S3Error as error:
            if error.code != "AccessDenied" or not self._key_prefix:
                raise
            listed = self.list_objects(self.bucket, prefix=stored_key, recursive=True)
            if all(info.object_name != stored_key for info in listed):
                raise error.copy("NoSuchKey", "the key is not listed") from error
        # The key is listed, so try again: it may have been written since the denial.
        return request(stored_key)

    def _head(self, key: str) -> urllib3.BaseHTTPResponse:
        return self._look_up(self.stored_key(key), lambda _: self.send("HEAD", key))

    def upload_ids(self, key: str) -> list[str]:
        """Ids of the unfinished uploads of a key."""
        page = self.list_uploads(key, "", PAGE_OBJECTS)
        return [
            str(upload.upload_id)
            for upload in page.uploads
            if upload.object_name == self.stored_key(key)
        ]

    def uploads_page(self, prefix: str, after_key: str) -> UploadsPage:
        """List up to one page of unfinished uploads after those of a key."""
        page = self.list_uploads(prefix, after_key, PAGE_OBJECTS)
        keys = [join_key(str(upload.object_name)) for upload in page.uploads]
        return UploadsPage(keys=keys, is_truncated=page.is_truncated)

    def get(self, key: str, position: int, length_bytes: int | None, timer: ResponseTimer) -> bytes:
        """Read a range; empty if it starts past the end."""
        try:
            with timer:
                response = self.open(key, position, length_bytes)
        except S3Error as error:
            if error.code == "InvalidRange":
                return b""
            raise
        try:
            return response.read(decode_content=False)
        finally:
            release(response)

    def get_with_etag(self, key: str) -> tuple[bytes, str | None]:
        """Read a whole object and its ETag; None if the response has no strong ETag."""
        response = self.open(key, 0, None)
        try:
            etag = response.headers.get("etag")
            is_strong = etag is not None and etag.startswith('"')
            return response.read(decode_content=False), etag if is_strong else None
        finally:
            release(response)

    def open(self, key: str, position: int, length_bytes: int | None) -> urllib3.BaseHTTPResponse:
        """Begin to read a range; the response's connection must be released.

        Raises:
            RemoteStorageUnavailableError: the response has another range or encoding.
        """
        response = self._look_up(
            self.stored_key(key),
            lambda name: self.get_object(
                self.bucket, name, offset=position, length=length_bytes or 0
            ),
        )
        if (mismatch := unasked(response, position, length_bytes)) is not None:
            release(response)
            raise RemoteStorageUnavailableError(
                f"requested {key} from byte {position}, but received {mismatch}",
                retry_after_ms=RETRY_AFTER_MS,
            )
        return response

    def size_bytes(self, key: str) -> int:
        return int(self._head(key).headers.get("content-length", "0"))

    def is_stamped(self, key: str) -> bool:
        """Whether Aquifer wrote an object."""
        headers = self._head(key).headers
        return all(headers.get(name) == value for name, value in STAMP.items())

    def surcharges(self, key: str) -> Surcharges:
        """The costly settings of the bucket, given a new object."""
        return s3_surcharges(self, self._head(key).headers, key.rpartition(FOLDER)[0])

    def lifecycle_rules(self, key: str) -> Sequence[LifecycleRule] | None:
        """The bucket's rules that expire or archive current objects, given a new object."""
        return s3_lifecycle_rules(self, self._head(key).headers)

    def remove(self, key: str) -> None:
        self.remove_object(self.bucket, self.stored_key(key))

    def remove_many(self, keys: Sequence[str]) -> list[str]:
        """Delete objects with one request; returns the keys that the store reports as gone."""
        names = {self.stored_key(key): key for key in keys}
        return [names[name] for name in self.delete_objects(names) if name in names]

    def list_page(
        self, prefix: str, start_after: str, page_objects: int = PAGE_OBJECTS
    ) -> list[Object]:
        """List up to one page of objects after a key."""
        objects: Iterator[Object] = self.list_objects(
            self.bucket,
            prefix=self.stored_key(prefix),
            recursive=True,
            start_after=self.stored_key(start_after) or None,
        )
        return list(islice(objects, page_objects))

    def ensure_bucket(self, *, create: bool) -> bool:
        """Returns whether the bucket exists, after creating a missing one if `create` is set.

        No bucket is created while the settings name two different regions.
        """
        create = create and self.regions.contradiction is None
        try:
            self._probe()
        except S3Error as error:
            if error.code != "NoSuchBucket":
                raise
        else:
            return True
        if create:
            try:
                self.make_bucket(self.bucket)
            except S3Error as error:
                if error.code != "BucketAlreadyOwnedByYou":  # another process was faster
                    raise
        return create

    def time_ms(self) -> int | None:
        """The store's time, from the Date header of a response plus half a second, since the header is rounded down."""
        date = self._probe().headers.get("date")
        if date is None:
            return None
        return int(parsedate_to_datetime(date).timestamp() * 1000) + 500

    def _probe(self) -> urllib3.BaseHTTPResponse:
        """Sends a cheap request that fails unless the bucket can be used, and returns the response.

        That is HeadBucket. If a policy denies it because it covers only Aquifer's prefix, a one-key
        listing is used from then on.
        """
        if self._may_head_bucket:
            try:
                return self.send("HEAD", None)
            except S3Error as error:
                if error.code != "AccessDenied" or not self._key_prefix:
                    raise
        query: DictType = {
            "list-type": "2",
            "max-keys": "1",
            "prefix": f"{self._key_prefix}_aquifer/probe/",
        }
        response = self.send("GET", None, query=query)
        self._may_head_bucket = False
        return response


def modified_ms(listed: Object) -> int:
    """Return when a listed object was written; an object without a date counts as new."""
    written = listed.last_modified
    return _NEVER_MS if written is None else int(written.timestamp() * 1000)


def trusted_cas(options: S3Options) -> TrustedCas:
    """Return the CAs that a bucket's certificate is checked against."""
    ca_file = None if options.ca_file is None else Path(options.ca_file)
    return TrustedCas(ca_file, interval_s=options.ca_reload_interval_s)


def _sse_headers(options: S3Options) -> dict[str, str]:
    """Returns the headers that request server-side encryption, after checking its options."""
    algorithms = {"none": None, "s3": "AES256", "kms": "aws:kms"}
    if options.sse not in algorithms:
        raise InvalidConfigurationError(f"unknown sse {options.sse!r}; use none, s3 or kms")
    if options.sse_kms_key_id and options.sse != "kms":
        raise InvalidConfigurationError("a KMS key id is set; set sse to kms, or remove it")
    headers = {
        SSE_HEADER: algorithms[options.sse],
        f"{SSE_HEADER}-aws-kms-key-id": options.sse_kms_key_id,
    }
    return {name: value for name, value in headers.items() if value}


def _credentials(options: S3Options) -> Provider:
    """Returns the configured provider of credentials, and refuses options that it would ignore."""
    source = options.credentials_provider
    if options.credentials_endpoint and source in ("static", "environment"):
        raise InvalidConfigurationError(
            f"the {source} credentials provider uses no endpoint; remove it, or choose another provider"
        )
    if source != "static":
        if options.access_key or options.secret_key or options.credentials_file:
            raise InvalidConfigurationError(
                f"the {source} credentials provider uses no keys or credentials file; remove them"
            )
        return aws_provider(source, options.credentials_endpoint, ca_file=options.ca_file)
    if options.credentials_file is not None:
        return FileCredentials(Path(options.credentials_file), options.profile)
    return StaticProvider(options.access_key, options.secret_key)


def unasked(
    response: urllib3.BaseHTTPResponse, position: int, length_bytes: int | None
) -> str | None:
    """Checks that a response has the requested range, and returns None if it has.

    Otherwise it returns a description of what was received, for an error message. Without this
    check, a body with another range or encoding would look like corrupt data.
    """
    encoding = response.headers.get("content-encoding", "")
    if encoding not in ("", "identity", "aws-chunked"):
        return f"a body encoded with {encoding}"
    if response.status == 206:
        content_range = response.headers.get("content-range", "")
        if content_range.startswith(f"bytes {position}-"):
            return None
        return f"range {content_range!r}"
    # Any other status sends the whole object, which is right only if the range covers all of it.
    range_is_long_enough = length_bytes is None or (response.length_remaining or 0) <= length_bytes
    if position == 0 and range_is_long_enough:
        return None
    return f"the whole object with {response.status}"


def read_piece(response: urllib3.BaseHTTPResponse, length_bytes: int) -> bytes:
    """Read the next bytes of a response; fewer only at its announced end.

    Raises:
        IncompleteRead: the connection ended early.
    """
    data = response.read(length_bytes, False)
    if len(data) < length_bytes and response.length_remaining:
        raise IncompleteRead(len(data), response.length_remaining)
    return data


def release(response: urllib3.BaseHTTPResponse) -> None:
    """Give the connection of a response back, or close it when the response was not read to its end."""
    if response.length_remaining:
        response.close()
    response.release_conn()
