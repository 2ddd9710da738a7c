"""The keys of `server.properties` for diskless topics."""

from collections.abc import Container
from typing import Any, Final

from aquifer_core.cluster_metadata.wal import MAX_ROLL_DELAY_MS
from aquifer_core.config.definitions import ConfigType, between, define
from aquifer_core.config.kinds import boolean, positive_long, string_list

PUTS_PER_SECOND: Final = "diskless.wal.puts.per.second"
MAX_PUTS_PER_SECOND: Final = "diskless.wal.max.puts.per.second"
DEFAULT_CAP_PER_S: Final = 25.0
DEFAULT_HIGHER_CAP_PER_S: Final = 50.0
"""Kafka Connect may need 2,048 requests, one at a time, within a transaction timeout of 60 s."""

DISKLESS_DEFINITIONS: Final = (
    define(
        "diskless.wal.file.bytes",
        ConfigType.INT,
        8 << 20,
        "Size at which a WAL file is full and is uploaded. A larger batch gets a file of its own.",
        validator=between(1, 64 << 20),
    ),
    define(
        PUTS_PER_SECOND,
        ConfigType.DOUBLE,
        4.0,
        "Maximum uploads per second of WAL files that are not full, while producers keep up. "
        "Higher values lower latency and raise cost. Use 1000 for a store whose requests are "
        "free: the broker then finds its own pace.",
        validator=between(1, 1000),
        dynamic=True,
    ),
    define(
        MAX_PUTS_PER_SECOND,
        ConfigType.DOUBLE,
        None,
        "Maximum uploads per second of WAL files that are not full, when producers fall behind. "
        f"Defaults to `{PUTS_PER_SECOND}` if that is set, and otherwise to {DEFAULT_CAP_PER_S:g}, "
        f"or {DEFAULT_HIGHER_CAP_PER_S:g} for a producer with one request in flight, or with a "
        "request for each of many partitions.",
        validator=between(1, 1000),
        dynamic=True,
    ),
    boolean(
        "diskless.producer.pacing.enable",
        True,
        "Whether a producer with all its requests in flight is paused until the next WAL upload is due."
        " This lowers its latency, and shows as throttle time.",
        dynamic=True,
    ),
    positive_long(
        "diskless.wal.buffer.bytes",
        64 << 20,
        (
            "Memory for batches until they are uploaded; producers wait when it is full, or "
            "earlier if the store is slow. Leader-based and coordinated topics each get this much."
        ),
    ),
    positive_long(
        "diskless.cache.bytes",
        4 << 30,
        (
            "Disk space for cached WAL files, in `diskless.cache` under the first online log dir. "
            "The newest 64 MiB are in memory."
        ),
    ),
    positive_long(
        "diskless.segment.ms",
        600_000,
        "Age at which a diskless segment is due to roll, even when idle.",
    ),
    define(
        "diskless.segment.max.delay.ms",
        ConfigType.LONG,
        MAX_ROLL_DELAY_MS,
        "How long a due segment may wait for its turn on a broker with many slow partitions."
        " With `diskless.segment.ms`, this bounds the lifetime of WAL files. Lower values cost more requests and CPU.",
        validator=between(0, MAX_ROLL_DELAY_MS),
    ),
    string_list(
        "diskless.storage.endpoints",
        (),
        (
            "Storage replicas in this broker's zone, preferred for WAL files. Otherwise the "
            "storage plugin's endpoints are used."
        ),
    ),
)


def derived_diskless_values(given: Container[str]) -> dict[str, Any]:
    """The defaults that depend on which keys are set.

    A maximum of 0, which nobody can set, selects the default caps.
    """
    if PUTS_PER_SECOND in given or MAX_PUTS_PER_SECOND in given:
        return {}
    return {MAX_PUTS_PER_SECOND: 0.0}
