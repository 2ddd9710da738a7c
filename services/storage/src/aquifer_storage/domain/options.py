"""Options of the storage domain."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Final

from aquifer_core.errors import InvalidConfigurationError

from aquifer_storage.domain.transform.zstd_codec import CODECS, DEFAULT_LEVEL, MAX_LEVEL, NO_CODEC

MIB: Final = 1 << 20
CHUNK_BYTES: Final = 768 << 10
"""Chunks are small because a seek waits for whole ones. With its last batch, a chunk usually fits one 1 MiB message."""
MAX_SEGMENT_BYTES: Final = (1 << 31) - 1
"""Positions inside a segment are 32-bit numbers in Kafka's indexes."""
_MAX_CHUNK_BYTES: Final = 1 << 30


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicOptions:
    """Per-topic overrides of the chunk options; None uses the default."""

    codec: str | None = None
    zstd_level: int | None = None
    chunk_size_bytes: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ChunkOptions:
    """A topic's effective chunk options. A chunk ends at the first batch boundary at or after `chunk_size_bytes`."""

    codec: str
    zstd_level: int
    chunk_size_bytes: int

    def __post_init__(self) -> None:
        if not 0 < self.chunk_size_bytes <= _MAX_CHUNK_BYTES:
            raise _refused("chunk size", self.chunk_size_bytes, f"between 1 and {_MAX_CHUNK_BYTES}")
        if self.codec not in CODECS:
            raise _refused("codec", self.codec, f"one of {', '.join(CODECS)}")
        if not 1 <= self.zstd_level <= MAX_LEVEL:
            raise _refused("zstd level", self.zstd_level, f"between 1 and {MAX_LEVEL}")


@dataclass(frozen=True, slots=True, kw_only=True)
class StorageOptions:
    """Sizes and limits. `settings` describes those that an operator can set.

    Attributes:
        table_cache_chunks: chunk tables kept in memory, counted in chunks.
        manifest_bundle_max_bytes: index bundles up to this size are stored inline in the manifest.
        manifest_cache_bytes: memory of the cached manifests, with the bundles in them.
        data_key_cache_entries: data keys kept in memory.
        cleanup_timeout_s: how long a failed copy tries to delete what it wrote.
    """

    chunk_size_bytes: int = CHUNK_BYTES
    codec: str = NO_CODEC
    zstd_level: int = DEFAULT_LEVEL
    topics: Mapping[str, TopicOptions] = field(default_factory=dict)
    cpu_threads: int | None = None
    part_size_bytes: int = 32 * MIB
    single_put_max_bytes: int = 64 * MIB
    parallel_parts: int | None = None
    upload_budget_bytes: int = 160 * MIB
    chunk_cache_bytes: int = 256 * MIB
    read_ahead_bytes: int = 96 * MIB
    read_size_bytes: int = 12 * MIB
    table_cache_chunks: int = 200_000
    manifest_bundle_max_bytes: int = 64 << 10
    manifest_cache_bytes: int = 64 * MIB
    data_key_cache_entries: int = 10_000
    copy_timeout_s: float = 6 * 3600.0
    cleanup_timeout_s: float = 30.0
    read_timeout_s: float = 60.0

    def __post_init__(self) -> None:
        for topic in (TopicOptions(), *self.topics.values()):
            self._merged(topic)  # `ChunkOptions` validates the merged values.
        if self.parallel_parts is not None and self.parallel_parts < 1:
            raise _refused("number of parallel parts", self.parallel_parts, "at least 1")
        if not 0 < self.part_size_bytes <= self.upload_budget_bytes:
            raise _refused(
                "part size", self.part_size_bytes, "positive and at most the upload budget"
            )
        if not 0 <= self.single_put_max_bytes <= self.upload_budget_bytes:
            raise _refused(
                "limit of single uploads", self.single_put_max_bytes, "at most the upload budget"
            )
        if self.read_size_bytes < 1 or self.chunk_cache_bytes < 1 or self.read_ahead_bytes < 0:
            raise _refused("read size or cache size", self.read_size_bytes, "positive")

    @property
    def ahead_bytes(self) -> int:
        """Upload budget available for chunks being encoded, leaving room for the largest buffer."""
        largest_bytes = max(self.part_size_bytes, self.single_put_max_bytes)
        return min(self.upload_budget_bytes // 8, self.upload_budget_bytes - largest_bytes)

    @property
    def held_bytes(self) -> int:
        """Upload budget available for memory other than buffers, leaving room for the largest buffer."""
        largest_bytes = max(self.part_size_bytes, self.single_put_max_bytes)
        return self.upload_budget_bytes - largest_bytes - self.ahead_bytes

    def of_topic(self, topic: str) -> ChunkOptions:
        """Return the chunk options of a topic."""
        for pattern, options in self.topics.items():
            if fnmatchcase(topic, pattern):
                return self._merged(options)
        return self._merged(TopicOptions())

    def _merged(self, topic: TopicOptions) -> ChunkOptions:
        return ChunkOptions(
            codec=self.codec if topic.codec is None else topic.codec,
            zstd_level=self.zstd_level if topic.zstd_level is None else topic.zstd_level,
            chunk_size_bytes=topic.chunk_size_bytes or self.chunk_size_bytes,
        )


def _refused(what: str, value: int | str, expected: str) -> InvalidConfigurationError:
    return InvalidConfigurationError(f"the {what} is {value}; it must be {expected}")
