"""The keys of `server.properties` for diskless topics."""

from typing import Final

from aquifer_core.config.definitions import ConfigType, at_least, between, define

DISKLESS_DEFINITIONS: Final = (
    define(
        "diskless.wal.file.bytes",
        ConfigType.INT,
        8 << 20,
        "Size at which a WAL file is uploaded without further gathering. A larger batch gets a file of its own.",
        validator=between(1, 64 << 20),
    ),
    define(
        "diskless.wal.puts.per.second",
        ConfigType.DOUBLE,
        4.0,
        "Rate limit for uploads of WAL files that are not full. Higher values lower latency and raise cost.",
        validator=between(1, 1000),
    ),
    define(
        "diskless.wal.buffer.bytes",
        ConfigType.LONG,
        64 << 20,
        "Memory for batches that are being gathered or uploaded; producers wait when it is full. Half as much again holds recent uploads.",
        validator=at_least(1),
    ),
    define(
        "diskless.cache.bytes",
        ConfigType.LONG,
        4 << 30,
        "Disk space for materialised segments, in `diskless.cache` under the first online log dir.",
        validator=at_least(1),
    ),
    define(
        "diskless.segment.ms",
        ConfigType.LONG,
        600_000,
        "Upper limit of `segment.ms` for diskless segments, which also roll when idle. Bounds the lifetime of WAL files.",
        validator=at_least(1),
    ),
    define(
        "diskless.storage.endpoints",
        ConfigType.LIST,
        (),
        "Storage replicas in this broker's zone, preferred for WAL files. The storage plugin's endpoints are the default and the fallback.",
    ),
)
