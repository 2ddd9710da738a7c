"""Object store and key ring interfaces."""

from collections.abc import AsyncGenerator, AsyncIterator, Collection, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum, IntEnum, auto
from typing import NamedTuple, Protocol, runtime_checkable

from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.ids import KafkaUuid

from aquifer_storage.domain.read.chunk_cache import ChunkKey
from aquifer_storage.domain.transform.envelope import WrappedKey


class HeldChunks(Protocol):
    """A local cache of stored chunk bytes. Never raises: a failure is a miss."""

    async def get(self, key: ChunkKey) -> bytes | None:
        """The cached bytes, which may be corrupt."""

    def put(self, key: ChunkKey, data: bytes) -> None:
        """Cache verified bytes, asynchronously and best effort."""

    async def drop(self, key: ChunkKey) -> None:
        """Evict a chunk."""

    async def forget(self, segment_id: KafkaUuid) -> None:
        """Evict all chunks of a segment."""

    async def close(self) -> None:
        """Release everything. Idempotent."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ObjectInfo:
    """A listed object.

    Attributes:
        modified_ms: when it was written, by the store's clock. For a multipart upload that may be
            when it began.
    """

    key: str
    size_bytes: int
    modified_ms: int


class Written(IntEnum):
    """Result of a write; falsy if an existing object was kept."""

    NOT = 0
    YES = 1
    CONFIRMED = 2
    """The store confirmed the checksum of this body."""


class ObjectUpload(Protocol):
    """A multipart upload, invisible until `complete`.

    Parts may be written concurrently and in any order. All but the last have the same size.
    """

    async def put_part(self, number: int, data: Buffer) -> None:
        """Write part `number`, from 1. Idempotent.

        The data is not accessed after this returns, raises or is cancelled.
        """

    async def complete(self) -> bool:
        """Assemble the parts in order and publish the object; false if it already exists.

        After a response was lost, false may also mean that this very call has made it.
        """

    async def abort(self) -> None:
        """Discard all parts. Idempotent."""


class ObjectStore(Protocol):
    """Objects under keys.

    Every method raises `RemoteStorageUnavailableError` when the store does not respond in time or
    is throttling, after retries, and `RemoteResourceNotFoundError` only when the store reports that
    the object does not exist.
    """

    async def put(self, key: str, data: Buffer) -> Written:
        """Write or overwrite an object."""

    async def create(self, key: str, data: Buffer, *, sha256: str | None = None) -> Written:
        """Write a new object; `Written.NOT` if it already exists.

        After a lost response, an object that holds exactly these bytes counts as written.

        Args:
            sha256: The hex SHA-256 of `data` if known, to avoid recomputing it.
        """

    async def replace(self, key: str, data: Buffer, *, found: bytes) -> Written:
        """Replace an object if its content is still `found`; otherwise return `Written.NOT`.

        After a lost response, an object that holds exactly `data` counts as written. In a store
        without conditional writes, the content is compared just before the write.

        Args:
            found: The expected current content; must be small.
        """

    async def start_upload(self, key: str, part_size_bytes: int) -> ObjectUpload: ...

    async def abort_uploads(self, key: str) -> int:
        """Abort all unfinished uploads of a key; return the count."""

    async def get(self, key: str, position: int = 0, length_bytes: int | None = None) -> bytes:
        """Read a range, truncated at the object's end."""

    def read(self, key: str, position: int, lengths_bytes: Sequence[int]) -> AsyncGenerator[bytes]:
        """Read adjacent ranges with one request, sequentially, as they are asked for.

        A range that reaches past the object's end is truncated. Closing the iterator ends the
        transfer.
        """

    async def size_bytes(self, key: str) -> int | None:
        """Size of an object; None if it is missing."""

    async def is_stamped(self, key: str) -> bool | None:
        """Whether an object has Aquifer's stamp, the user metadata that every write adds; None if
        the object does not exist.
        """

    async def delete(self, keys: Sequence[str]) -> None:
        """Delete objects in order. Missing objects are ignored."""

    def list_objects(self, prefix: str) -> AsyncIterator[ObjectInfo]:
        """Objects whose keys begin with a prefix, in the order of their keys."""

    async def check(self) -> None:
        """Raise if the store is unusable."""

    async def close(self) -> None:
        """Release everything. Idempotent."""


class StoreClock(Protocol):
    """The clock of a store."""

    async def store_time_ms(self) -> int | None:
        """The store's current time; None if not reported."""


class PromptWriter(Protocol):
    """Writes objects that a producer waits for."""

    async def create(self, key: str, data: bytes) -> Written:
        """Write a new object unless it exists, and send a second request if the first is slow.

        `Written.NOT` may mean that the other of the two requests has written the object. The slower
        request may also take effect long after the call.
        """


@runtime_checkable
class BulkStore(Protocol):
    """A store that deletes up to `bulk_keys` objects with one request."""

    bulk_keys: int

    async def delete_in_bulk(self, keys: Sequence[str]) -> Collection[str]:
        """Make one attempt, and return the keys that the store reports as gone."""


class Surcharge(Enum):
    """A setting of a bucket that multiplies the cost of short-lived objects."""

    VERSIONING = auto()
    SOFT_DELETE = auto()
    STORAGE_CLASS = auto()
    OBJECT_LOCK = auto()
    REPLICATION = auto()
    REDUNDANCY = auto()
    """The provider's own copies in another region. Unlike a replica's, they are deleted with the object."""
    FOLDERS = auto()


Surcharges = Mapping[Surcharge, str | None]
"""A description of each setting that is on, and None for each that cannot be read. The others are off."""


class LifecycleRule(NamedTuple):
    """A rule of the bucket that deletes the current objects below a prefix, or makes them unreadable."""

    description: str
    prefix: str


class TestedStore(StoreClock, Protocol):
    """Store operations that only checks use."""

    def upload_keys(self, prefix: str) -> AsyncIterator[str]:
        """Keys under a prefix that have an incomplete multipart upload, as far as the store lists them."""

    async def surcharges(self, kept_key: str, deleted_key: str) -> Surcharges:
        """What the bucket's settings, a new object and one that was just deleted reveal."""

    async def lifecycle_rules(self, kept_key: str) -> Sequence[LifecycleRule] | None:
        """The rules that the bucket's settings or a new object reveal; None if there may be others."""

    async def refuses_damage(self, key: str) -> bool:
        """Whether the store rejects a corrupt upload; if not, the object is written."""


@runtime_checkable
class PagedStore(Protocol):
    """A store whose page size can be chosen, so that a check needs few objects to fill several pages."""

    def list_in_pages(self, prefix: str, page_objects: int) -> AsyncIterator[ObjectInfo]:
        """Like `ObjectStore.list_objects`, with a new request after every `page_objects`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredChunk:
    """The stored form of a chunk: its bytes in pieces, and the transforms applied."""

    pieces: list[Buffer]
    is_compressed: bool = False
    is_encrypted: bool = False


class KeyWrapper(Protocol):
    """Wraps and unwraps data keys."""

    async def wrap(self, data_key: bytes) -> WrappedKey:
        """Wrap a data key with the active key.

        Raises:
            PreconditionError: the active key cannot be used (ENCRYPTION_KEY_UNAVAILABLE).
            UnavailableError: the provider does not respond.
        """

    async def unwrap(self, wrapped: WrappedKey) -> bytes:
        """Unwrap a data key.

        Raises:
            PreconditionError: the key is missing or wrong (ENCRYPTION_KEY_UNAVAILABLE).
            UnavailableError: the provider does not respond.
        """


class KeyRing(KeyWrapper, Protocol):
    """Key-encryption keys; what a KMS provider implements.

    Wrapped keys name the key that wrapped them. Calls may be made concurrently; each has its own
    deadline.
    """

    async def active_key_id(self) -> str:
        """Return the id of the key that wraps new data keys."""

    async def fingerprints(self) -> dict[str, str]:
        """Return, by the id of each key, a text that tells it from other keys and is no secret."""

    async def check(self) -> None:
        """Raise if new data keys cannot be wrapped."""

    async def close(self) -> None:
        """Release everything. Idempotent."""
