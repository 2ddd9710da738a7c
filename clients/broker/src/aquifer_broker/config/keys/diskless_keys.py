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
        (
            "Size at which a WAL file is full and is uploaded. A batch that is larger than this "
            "gets a file of its own."
        ),
        validator=between(1, 64 << 20),
    ),
    define(
        PUTS_PER_SECOND,
        ConfigType.DOUBLE,
        4.0,
        (
            "Maximum rate at which the broker uploads WAL files that are not yet full. This rate "
            "applies as long as no producer is falling behind. Higher values lower the latency and "
            "raise the cost. If your store does not charge for requests, set 1000: the broker "
            "then chooses the rate itself."
        ),
        validator=between(1, 1000),
        dynamic=True,
    ),
    define(
        MAX_PUTS_PER_SECOND,
        ConfigType.DOUBLE,
        None,
        (
            "While a producer is falling behind, the broker may upload WAL files that are not yet "
            f"full at up to this rate. If only `{PUTS_PER_SECOND}` is set, its "
            f"value applies here too. If neither key is set, the limit is {DEFAULT_CAP_PER_S:g}. "
            f"That default rises to {DEFAULT_HIGHER_CAP_PER_S:g} for a producer that allows only "
            "one request in flight, or that sends a separate request for each of many partitions."
        ),
        validator=between(1, 1000),
        dynamic=True,
    ),
    boolean(
        "diskless.producer.pacing.enable",
        True,
        (
            "Whether the broker pauses a producer once the producer has its maximum number of "
            "requests in flight. The pause lasts until the next WAL upload is due. Pausing lowers "
            "the producer's latency. The producer sees the pause as throttle time."
        ),
        dynamic=True,
    ),
    positive_long(
        "diskless.wal.buffer.bytes",
        64 << 20,
        (
            "Memory for diskless batches that have not been uploaded yet. Producers must wait "
            "when this memory is used up, or sooner if the store is slow. Leader-based topics and "
            "coordinated topics have separate buffers of this size."
        ),
    ),
    positive_long(
        "diskless.cache.bytes",
        4 << 30,
        (
            "Disk space for cached WAL files, which are kept in the subdirectory `diskless.cache` "
            "of the first online log directory. The newest 64 MiB of the cache are held in "
            "memory."
        ),
    ),
    positive_long(
        "diskless.segment.ms",
        600_000,
        (
            "Age at which the active segment of a diskless partition is due to be rolled, even if "
            "the partition receives no more records."
        ),
    ),
    define(
        "diskless.segment.max.delay.ms",
        ConfigType.LONG,
        MAX_ROLL_DELAY_MS,
        (
            "How long the roll of a diskless segment may be postponed after `diskless.segment.ms` "
            "has passed. A broker with many low-traffic partitions postpones rolls to spread them "
            "over time. This setting and `diskless.segment.ms` together limit how long WAL files "
            "are kept. A shorter delay costs more store requests and CPU time."
        ),
        validator=between(0, MAX_ROLL_DELAY_MS),
    ),
    string_list(
        "diskless.storage.endpoints",
        (),
        (
            "Addresses of the storage service's replicas in this broker's zone. The broker "
            "prefers these replicas for WAL files. If the list is empty or these replicas are "
            "unavailable, the broker uses `remote.log.storage.endpoints`."
        ),
    ),
)


def derived_diskless_values(given: Container[str]) -> dict[str, Any]:
    """Returns the defaults that depend on which keys the user has set (`given`).

    If neither upload rate is set, the maximum rate becomes 0. Users cannot set that value, and it
    tells `DisklessSettings` to use the default caps.
    """
    if PUTS_PER_SECOND in given or MAX_PUTS_PER_SECOND in given:
        return {}
    return {MAX_PUTS_PER_SECOND: 0.0}
