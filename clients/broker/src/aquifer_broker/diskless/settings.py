"""The broker's settings for diskless topics."""

from dataclasses import dataclass
from typing import Annotated


@dataclass(frozen=True, slots=True, kw_only=True)
class DisklessSettings:
    """The `diskless.*` keys."""

    file_bytes: Annotated[int, "diskless.wal.file.bytes"]
    puts_per_s: Annotated[float, "diskless.wal.puts.per.second"]
    buffer_bytes: Annotated[int, "diskless.wal.buffer.bytes"]
    cache_bytes: Annotated[int, "diskless.cache.bytes"]
    segment_ms: Annotated[int, "diskless.segment.ms"]
    storage_endpoints: Annotated[tuple[str, ...], "diskless.storage.endpoints"]
