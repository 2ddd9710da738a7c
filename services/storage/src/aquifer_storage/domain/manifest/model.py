"""Segment manifest: the stored objects and how to read them.

The *index bundle* is a segment's indexes, concatenated. One of its parts is the *remote log index*,
the table of the log's chunks.
"""

import struct
from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from aquifer_core.cluster_metadata.store_binding import SegmentOwner
from aquifer_core.errors import CorruptDataError
from aquifer_core.formats.indexes.remote_log_index import RemoteLogIndex
from aquifer_core.ids import RemoteLogSegmentId
from aquifer_core.segment import RemoteLogSegmentMetadata, StoredSegment

from aquifer_storage.domain.manifest.custom_metadata import RemoteLogIndexLocation, encode_chunks
from aquifer_storage.domain.object_key import SegmentKeys
from aquifer_storage.domain.transform.envelope import Envelope

LOG_PART: Final = "log"


class BundlePart(StrEnum):
    """Parts of the index bundle, in storage order."""

    OFFSET_INDEX = "offset_index"
    TIME_INDEX = "time_index"
    TRANSACTION_INDEX = "transaction_index"
    PRODUCER_SNAPSHOT = "producer_snapshot"
    LEADER_EPOCHS = "leader_epochs"
    REMOTE_LOG_INDEX = "remote_log_index"
    REMOTE_OFFSET_INDEX = "remote_offset_index"
    REMOTE_TIME_INDEX = "remote_time_index"


@dataclass(frozen=True, slots=True, kw_only=True)
class PartLocation:
    """Where a part is in the index bundle, and the hex SHA-256 of its bytes."""

    position: int
    size_bytes: int
    sha256: str


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredLog:
    """The `.log` object.

    Attributes:
        original_bytes: size of the log that was copied.
        stored_bytes: size of the object.
        sha256: hex SHA-256 of the log that was copied.
        codec: compression of its chunks.
    """

    original_bytes: int
    stored_bytes: int
    sha256: str
    chunk_count: int
    codec: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Manifest:
    """Describes the stored objects of one segment.

    Attributes:
        metadata: as it was when copied.
        parts: where each part is in the index bundle.
        encryption: the encryption envelope; None if unencrypted.
        bundle: the stored index bundle if it is inline; None if it is a separate object.
        owner: who copied the segment; None if the writer did not know.
        origin: for a segment that was restored from the trash, the one whose data objects it uses.
    """

    metadata: RemoteLogSegmentMetadata
    log: StoredLog
    parts: Mapping[BundlePart, PartLocation]
    writer_version: str
    encryption: Envelope | None = None
    bundle: bytes | None = None
    owner: SegmentOwner | None = None
    origin: RemoteLogSegmentId | None = None

    @property
    def data_metadata(self) -> RemoteLogSegmentMetadata:
        """The metadata under the id that names the data objects, and that their chunks and encryption are bound to."""
        return replace(self.metadata, segment_id=self.origin) if self.origin else self.metadata

    @property
    def bundle_bytes(self) -> int:
        """Size of the index bundle."""
        return sum(part.size_bytes for part in self.parts.values())

    def stored_bytes(self, manifest_bytes: int) -> int:
        """Size of all objects together."""
        separate_bytes = self.bundle_bytes if self.bundle is None else 0
        return self.log.stored_bytes + separate_bytes + manifest_bytes

    def data_sizes(self, keys: SegmentKeys) -> dict[str, int]:
        """The size that each data object must have, by key."""
        is_separate = self.bundle is None and self.bundle_bytes > 0
        indexes = {keys.indexes: self.bundle_bytes} if is_separate else {}
        return {keys.log: self.log.stored_bytes, **indexes}

    @property
    def custom_metadata(self) -> bytes | None:
        """The value for Kafka's custom segment metadata, with which readers can skip the manifest.

        If the bundle is inside the manifest, the value is the remote log index itself, provided
        that it fits. Otherwise the value is the location of that index in the bundle's object.
        """
        index = self.parts.get(BundlePart.REMOTE_LOG_INDEX)
        if index is None or not index.size_bytes:
            return None
        # Readers of an encrypted or a restored segment need the manifest anyway.
        if self.encryption is not None or self.origin:
            return None
        if self.bundle is not None:
            return self._chunks(self.bundle[index.position : index.position + index.size_bytes])
        return RemoteLogIndexLocation(position=index.position, size_bytes=index.size_bytes).encode()

    def _chunks(self, table: bytes) -> bytes | None:
        try:
            return encode_chunks(self.metadata, RemoteLogIndex.parse(table))
        except CorruptDataError, struct.error:  # Readers of the table report the damage.
            return None

    def stored_segment(self, keys: SegmentKeys, manifest_bytes: int) -> StoredSegment:
        """Returns the segment's description for callers, given the size of the manifest's object."""
        sha256 = {str(part): location.sha256 for part, location in self.parts.items()}
        indexes = (keys.indexes,) if self.bundle is None else ()
        return StoredSegment(
            metadata=self.metadata,
            object_keys=(keys.log, *indexes, keys.manifest),
            stored_bytes=self.stored_bytes(manifest_bytes),
            original_bytes=self.log.original_bytes,
            chunk_count=self.log.chunk_count,
            codec=self.log.codec,
            key_id=None if self.encryption is None else self.encryption.key.key_id,
            sha256={LOG_PART: self.log.sha256, **sha256},
            writer_version=self.writer_version,
            custom_metadata=self.custom_metadata,
        )
