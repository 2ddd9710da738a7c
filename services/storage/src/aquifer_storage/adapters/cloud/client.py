"""The blocking client that `CloudObjectStore` needs from a cloud's library."""

from abc import ABC, abstractmethod
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from typing import TYPE_CHECKING, ClassVar, Final

from aquifer_core.errors import AquiferError, RemoteResourceNotFoundError
from aquifer_core.formats.batches.checksum import Buffer
from urllib3 import BaseHTTPResponse

from aquifer_storage.adapters.cloud.errors import AnswerError, DamagedBodyError, unavailable
from aquifer_storage.adapters.cloud.options import CloudOptions
from aquifer_storage.adapters.s3.client import release, unasked
from aquifer_storage.adapters.s3.hedging import ResponseTimer
from aquifer_storage.domain.object_key import INTERNAL_FOLDER
from aquifer_storage.domain.ports import LifecycleRule, ObjectInfo, Surcharges

if TYPE_CHECKING:
    from requests import Response

STAMP: Final = {"writer": "aquifer"}
"""User metadata that proves Aquifer wrote an object."""
CONTENT_TYPE: Final = "application/octet-stream"
ABSENT: Final = "0"
"""The version of an object that does not exist."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectHead:
    """What a store knows of an object."""

    size_bytes: int
    is_stamped: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectsPage:
    """Part of a listing. It may be short or empty, and is the last only if it has no token."""

    objects: list[ObjectInfo]
    next_token: str | None


class CloudClient(ABC):
    """Blocking requests to one bucket, each made once: retries belong to the caller.

    Methods raise the library's errors; `translated` converts them. An object is *stamped* if its
    user metadata has `STAMP`, which shows that Aquifer wrote it.
    """

    backend: ClassVar[str]
    bulk_keys: ClassVar[int]
    """The most keys that `remove_many` takes."""
    _VERSION_HEADER: ClassVar[str]

    def __init__(self, options: CloudOptions) -> None:
        self._probe_key = f"{options.key_prefix}{INTERNAL_FOLDER}probe"

    @abstractmethod
    def write(
        self, key: str, data: Buffer, *, instead_of: str | None = None, summed: bytes | None = None
    ) -> None:
        """Write a stamped object, with a checksum that the store verifies.

        Args:
            instead_of: the version to replace, or `ABSENT`; None replaces any.
            summed: send the checksum of these bytes in place of that of `data`, to test whether the
                store verifies it.
        """

    @abstractmethod
    def put_part(self, key: str, part_key: str, data: Buffer) -> None:
        """Write a part of an object. A store that has no place for parts keeps it under `part_key`."""

    @abstractmethod
    def join(self, key: str, part_keys: Sequence[str]) -> None:
        """Make a stamped object of parts, unless it exists. Temporary keys begin with a part's key."""

    @abstractmethod
    def head(self, key: str) -> ObjectHead: ...

    @abstractmethod
    def remove(self, key: str) -> None: ...

    @abstractmethod
    def remove_many(self, keys: Sequence[str]) -> Collection[str]:
        """Delete objects with one request; returns the keys that the store reports as gone."""

    @abstractmethod
    def list_page(self, prefix: str, token: str | None, size: int) -> ObjectsPage:
        """List up to `size` objects, from the start or from a page's token."""

    @abstractmethod
    def surcharges(self, kept_key: str, deleted_key: str) -> Surcharges:
        """Returns the bucket's costly settings, given a new test object and one that was just deleted."""

    @abstractmethod
    def lifecycle_rules(self) -> Sequence[LifecycleRule] | None:
        """Returns the lifecycle rules that affect current objects; None if they cannot be read."""

    @abstractmethod
    def translated(self, error: Exception, operation: str, key: str) -> AquiferError:
        """Convert the error of a request. May block."""

    @abstractmethod
    def close(self) -> None: ...

    @abstractmethod
    def _download(self, key: str, byte_range: str | None) -> Response:
        """Send a GET, and return the response of any status with its body unread.

        The libraries' own downloads cannot be paused, and would hold a whole range in memory.
        """

    def open(self, key: str, position: int, length_bytes: int | None) -> BaseHTTPResponse:
        """Begins to read a range, and returns the body. The caller must release its connection.

        It raises if the store sends another range or encoding than was requested.
        """
        last_byte = "" if length_bytes is None else position + length_bytes - 1
        is_whole = position == 0 and length_bytes is None
        response = self._download(key, None if is_whole else f"bytes={position}-{last_byte}")
        if response.status_code not in (200, 206):
            raise _answer(response)
        body: BaseHTTPResponse = response.raw
        if (mismatch := unasked(body, position, length_bytes)) is not None:
            release(body)
            raise unavailable(f"requested {key} from byte {position}, but received {mismatch}")
        return body

    def get(self, key: str, position: int, length_bytes: int | None, timer: ResponseTimer) -> bytes:
        """Read a range; empty if it starts past the end."""
        try:
            with timer:
                body = self.open(key, position, length_bytes)
        except AnswerError as error:
            if error.status == 416:  # Range Not Satisfiable
                return b""
            raise
        return _read_all(body)

    def get_with_version(self, key: str) -> tuple[bytes, str]:
        """Read a whole object, and the version that `write` takes."""
        body = self.open(key, 0, None)
        data = _read_all(body)
        if not (version := body.headers.get(self._VERSION_HEADER)):
            raise unavailable(f"the response for {key} lacks the header {self._VERSION_HEADER}")
        return data, version

    def refuses_damage(self, key: str) -> bool:
        """Whether the store refuses a body that does not match its checksum."""
        try:
            self.write(key, b"damaged on its way", summed=b"other")
        except Exception as error:
            if isinstance(self.translated(error, "put_object", key), DamagedBodyError):
                return True
            raise
        return False

    def check(self) -> None:
        """Raise unless the bucket exists and may be read."""
        self.time_ms()

    def time_ms(self) -> int | None:
        """Returns the store's time from the Date header of a response; None without that header.

        The request reads an object that normally does not exist, so "not found" is a success. Such
        a read needs no permission on the bucket itself, and costs less than a listing. Half a
        second is added to the time, because the header is rounded down to seconds.
        """
        with self._download(self._probe_key, None) as response:
            if response.status_code != 200:
                error = self.translated(_answer(response), "head_bucket", "")
                if not isinstance(error, RemoteResourceNotFoundError):
                    raise error
        date = response.headers.get("date")
        return None if date is None else int(parsedate_to_datetime(date).timestamp() * 1000) + 500


def _answer(response: Response) -> AnswerError:
    with response:
        code = response.headers.get("x-ms-error-code", "")
        return AnswerError(response.status_code, code, response.text)


def _read_all(body: BaseHTTPResponse) -> bytes:
    try:
        return body.read(decode_content=False)
    finally:
        release(body)
