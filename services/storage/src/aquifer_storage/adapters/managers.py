"""In-process RemoteStorageManager plugins, configured with string properties."""

from abc import abstractmethod
from collections.abc import AsyncIterator, Mapping
from pathlib import Path

from aquifer_core.cluster_metadata.store_binding import Safeguard
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.ports import RemoteStorageManager
from aquifer_core.properties import Properties
from aquifer_core.segment import (
    CopyResult,
    IndexType,
    LogSegmentData,
    RemoteLogSegmentMetadata,
    StoredSegment,
    VerifyProgress,
)

from aquifer_storage import __version__
from aquifer_storage.adapters.filesystem import FilesystemObjectStore
from aquifer_storage.adapters.keys.file_key_ring import FileKeyRing
from aquifer_storage.adapters.s3.client import S3Options
from aquifer_storage.adapters.s3.store import S3ObjectStore
from aquifer_storage.domain.options import StorageOptions
from aquifer_storage.domain.ownership.safeguards import Safeguards
from aquifer_storage.domain.ports import ObjectStore
from aquifer_storage.domain.remote_storage import RemoteStorage


class PluggedRemoteStorageManager(RemoteStorageManager):
    """An in-process RemoteStorageManager, configured with properties.

    Common properties: `key.prefix`, `chunk.size.bytes`, `codec`, `zstd.level`,
    `encryption.key.ring.file`, `part.size.bytes`, `single.put.max.bytes`, `parallel.parts`,
    `upload.budget.bytes`, `chunk.cache.bytes`, `read.ahead.bytes`.
    """

    def __init__(self) -> None:
        self._configured: RemoteStorage | None = None

    @abstractmethod
    def _open_store(self, properties: Properties) -> ObjectStore:
        """Make the object store that the properties describe."""

    async def configure(self, configs: Mapping[str, str]) -> None:
        """Builds the storage from the properties, and checks that the store can be used.

        Raises:
            InvalidConfigurationError: A property is unknown, missing or invalid.
            RemoteStorageUnavailableError: The store does not respond, or refuses the credentials.
        """
        properties = Properties(configs)
        objects = self._open_store(properties)
        options = _options(properties)
        key_prefix = properties.text("key.prefix", "")
        key_ring_file = properties.text("encryption.key.ring.file", "")
        properties.refuse_unknown()
        key_ring = FileKeyRing(Path(key_ring_file)) if key_ring_file else None
        if key_ring is not None:
            await key_ring.check()
        has_server_side_encryption = (
            isinstance(objects, S3ObjectStore) and properties.text("s3.sse", "none") != "none"
        )
        self._configured = RemoteStorage(
            objects,
            options=options,
            key_prefix=key_prefix,
            writer_version=__version__,
            key_ring=key_ring,
            safeguards=Safeguards(
                objects, key_prefix, [Safeguard.SSE] if has_server_side_encryption else [], key_ring
            ),
            speed=objects.speed if isinstance(objects, S3ObjectStore) else None,
            claim_uploads=isinstance(objects, S3ObjectStore),
        )
        await objects.check()

    @property
    def storage(self) -> RemoteStorage:
        """The implementation, available after `configure`."""
        if self._configured is None:
            raise InvalidConfigurationError("not configured yet; call configure first")
        return self._configured

    async def copy_log_segment_data(
        self, metadata: RemoteLogSegmentMetadata, data: LogSegmentData
    ) -> CopyResult:
        return await self.storage.copy_log_segment_data(metadata, data)

    def fetch_log_segment(
        self,
        metadata: RemoteLogSegmentMetadata,
        start_position: int,
        end_position: int | None = None,
    ) -> AsyncIterator[bytes | memoryview]:
        return self.storage.fetch_log_segment(metadata, start_position, end_position)

    def fetch_records(
        self,
        metadata: RemoteLogSegmentMetadata,
        fetch_offset: int,
        max_bytes: int,
        *,
        min_one_batch: bool = True,
        next_segment: RemoteLogSegmentMetadata | None = None,
    ) -> AsyncIterator[bytes | memoryview]:
        return self.storage.fetch_records(
            metadata,
            fetch_offset,
            max_bytes,
            min_one_batch=min_one_batch,
            next_segment=next_segment,
        )

    async def fetch_index(self, metadata: RemoteLogSegmentMetadata, index_type: IndexType) -> bytes:
        return await self.storage.fetch_index(metadata, index_type)

    async def delete_log_segment_data(self, metadata: RemoteLogSegmentMetadata) -> None:
        await self.storage.delete_log_segment_data(metadata)

    async def describe_segment(self, metadata: RemoteLogSegmentMetadata) -> StoredSegment:
        return await self.storage.describe_segment(metadata)

    def verify_segment(self, metadata: RemoteLogSegmentMetadata) -> AsyncIterator[VerifyProgress]:
        return self.storage.verify_segment(metadata)

    def list_stored_segments(self, prefix: str = "") -> AsyncIterator[StoredSegment]:
        return self.storage.list_stored_segments(prefix)

    async def close(self) -> None:
        if self._configured is not None:
            await self._configured.close()


class S3RemoteStorageManager(PluggedRemoteStorageManager):
    """Segments in an S3 bucket.

    Properties: `s3.endpoint` (a URL, or host:port, which means TLS unless it is loopback),
    `s3.bucket`, `s3.access.key` and `s3.secret.key` or `s3.credentials.file` (as AWS tools share
    it, read again when it changes), `s3.region` (that of an AWS endpoint, else us-east-1),
    `s3.secure` (false), `s3.create.bucket` (false), `s3.connections` (32), `s3.ca.file`,
    `s3.retry.timeout.ms` (20000), `s3.credentials.provider` (static), `s3.credentials.endpoint`,
    `s3.sse` (none), `s3.sse.kms.key.id`, and the common ones.
    """

    def _open_store(self, properties: Properties) -> ObjectStore:
        credentials_file = properties.text("s3.credentials.file", "") or None
        provider = properties.text("s3.credentials.provider", "static")
        are_keys_required = credentials_file is None and provider == "static"
        keys_default = (
            None if are_keys_required else ""
        )  # A property without a default must be set.
        return S3ObjectStore(
            S3Options(
                endpoint=properties.text("s3.endpoint"),
                bucket=properties.text("s3.bucket"),
                access_key=properties.text("s3.access.key", keys_default),
                secret_key=properties.text("s3.secret.key", keys_default),
                credentials_file=credentials_file,
                region=properties.text("s3.region", "") or None,
                credentials_provider=provider,
                credentials_endpoint=properties.text("s3.credentials.endpoint", "") or None,
                sse=properties.text("s3.sse", "none"),
                sse_kms_key_id=properties.text("s3.sse.kms.key.id", "") or None,
                key_prefix=properties.text("key.prefix", ""),
                secure=properties.boolean("s3.secure", False),
                create_bucket=properties.boolean("s3.create.bucket", False),
                connections=properties.positive("s3.connections", 32),
                ca_file=properties.text("s3.ca.file", "") or None,
                retry_timeout_s=properties.positive("s3.retry.timeout.ms", 20_000) / 1000,
            )
        )


class FilesystemRemoteStorageManager(PluggedRemoteStorageManager):
    """Segments in files under a directory, for a shared file system and for tests.

    Properties: `filesystem.root`, plus the common ones.
    """

    def _open_store(self, properties: Properties) -> ObjectStore:
        return FilesystemObjectStore(Path(properties.text("filesystem.root")))


def _options(properties: Properties) -> StorageOptions:
    """Reads the storage options from the properties, with `StorageOptions`' defaults."""
    default = StorageOptions()
    return StorageOptions(
        chunk_size_bytes=properties.positive("chunk.size.bytes", default.chunk_size_bytes),
        codec=properties.text("codec", default.codec),
        zstd_level=properties.positive("zstd.level", default.zstd_level),
        part_size_bytes=properties.positive("part.size.bytes", default.part_size_bytes),
        single_put_max_bytes=properties.positive(
            "single.put.max.bytes", default.single_put_max_bytes
        ),
        # `positive` needs a default, but is called only if the property is set.
        parallel_parts=(
            properties.positive("parallel.parts", 1)
            if properties.text("parallel.parts", "")
            else None
        ),
        upload_budget_bytes=properties.positive("upload.budget.bytes", default.upload_budget_bytes),
        chunk_cache_bytes=properties.positive("chunk.cache.bytes", default.chunk_cache_bytes),
        read_ahead_bytes=properties.positive("read.ahead.bytes", default.read_ahead_bytes),
    )
