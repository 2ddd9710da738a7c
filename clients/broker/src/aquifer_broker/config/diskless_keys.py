"""The keys of `server.properties` for diskless topics."""

from collections.abc import Container
from typing import Any, Final

from aquifer_core.config.definitions import ConfigType, at_least, between, define

PUTS_PER_SECOND: Final = "diskless.wal.puts.per.second"
MAX_PUTS_PER_SECOND: Final = "diskless.wal.max.puts.per.second"
_DEFAULT_MAX_PUTS_PER_S: Final = 25.0

DISKLESS_DEFINITIONS: Final = (
    define(
        "diskless.wal.file.bytes",
        ConfigType.INT,
        8 << 20,
        "Size at which a WAL file is uploaded without further gathering. A larger batch gets a file of its own.",
        validator=between(1, 64 << 20),
    ),
    define(
        PUTS_PER_SECOND,
        ConfigType.DOUBLE,
        4.0,
        "Rate limit for uploads of WAL files that are not full, while producers keep up. Higher values lower latency and raise cost."
        f" If it is set and `{MAX_PUTS_PER_SECOND}` is not, it also limits early uploads.",
        validator=between(1, 1000),
        dynamic=True,
    ),
    define(
        MAX_PUTS_PER_SECOND,
        ConfigType.DOUBLE,
        None,
        "Rate limit for all uploads of WAL files that are not full, including early ones for producers that wait for responses and"
        f" fall behind. Unset, it is `{PUTS_PER_SECOND}` if that is set, and otherwise {_DEFAULT_MAX_PUTS_PER_S:g}.",
        validator=between(1, 1000),
        dynamic=True,
    ),
    define(
        "diskless.producer.pacing.enable",
        ConfigType.BOOLEAN,
        True,
        "Whether a producer with all its requests in flight is asked to pause until the open WAL file is about to close."
        " This lowers its latency. Clients show the pause as throttle time.",
        dynamic=True,
    ),
    define(
        "diskless.wal.buffer.bytes",
        ConfigType.LONG,
        64 << 20,
        "Memory for batches that are being gathered or uploaded; producers wait when it is full.",
        validator=at_least(1),
    ),
    define(
        "diskless.cache.bytes",
        ConfigType.LONG,
        4 << 30,
        "Disk space for bytes of WAL files, in `diskless.cache` under the first online log dir. The newest 64 MiB are in memory.",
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


def derived_diskless_values(given: Container[str]) -> dict[str, Any]:
    """The defaults that depend on which keys are set."""
    if PUTS_PER_SECOND in given or MAX_PUTS_PER_SECOND in given:
        return {}
    return {MAX_PUTS_PER_SECOND: _DEFAULT_MAX_PUTS_PER_S}
