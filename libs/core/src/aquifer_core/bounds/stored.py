"""Limits on topics, partitions, configs and brokers. The metadata service enforces them for every caller."""

from dataclasses import replace
from typing import Final

from aquifer_core.bounds.bound import Bound
from aquifer_core.errors import ErrorReason, InvalidRequestError

_CONFIG: Final = ErrorReason.INVALID_CONFIGURATION
_SPLIT: Final = "Send several requests."
_REMOVE: Final = "Remove or shorten some first."
_BROKER: Final = "Change the broker's properties."

CONFIG_KEY: Final = Bound("Length of a config name", 1_000, "bytes", "Shorten it.", _CONFIG)
CONFIG_VALUE: Final = Bound("Length of a config value", 32_767, "bytes", "Shorten it.", _CONFIG)
"""As in Kafka. The older versions of DescribeConfigs cannot carry more."""
CONFIG_COUNT: Final = Bound(
    "Configs of a topic, broker or group", 1_000, "configs", "Remove some first.", _CONFIG
)
CONFIG_SIZE: Final = Bound(
    "Size of the configs of a topic, broker or group", 256 * 1024, "bytes", _REMOVE, _CONFIG
)
LARGE_CONFIGS_SIZE: Final = Bound(
    "Size of all large config sets in the cluster", 64 * 1024 * 1024, "bytes", _REMOVE, _CONFIG
)
LARGE_CONFIGS_ABOVE_BYTES: Final = 4 * 1024
"""Smaller sets do not count toward `LARGE_CONFIGS_SIZE`, so ordinary topics are never refused by it."""
CONFIG_RESOURCE_NAME: Final = Bound(
    "Length of a broker id or percent-encoded group id with configs",
    2_500,
    "bytes",
    "Choose a shorter id.",
)
"""PostgreSQL indexes at most 2,704 bytes."""
CONFIGURED_GROUPS: Final = Bound(
    "Groups with configs", 10_000, "groups", "Remove the configs of unused groups.", _CONFIG
)
CONFIGURED_BROKERS: Final = Bound(
    "Broker ids with configs", 2_000, "ids", "Remove the configs of unused ids.", _CONFIG
)
CONFIG_CHANGES: Final = Bound("Config changes of a resource per request", 10_000, "changes", _SPLIT)
LIST_CHANGES: Final = Bound(
    "APPEND and SUBTRACT changes of a resource per request", 100, "changes", _SPLIT
)

TOPICS_PER_REQUEST: Final = Bound(
    "Topics created, extended or deleted per request", 10_000, "topics", _SPLIT
)
NEW_PARTITIONS: Final = Bound(
    "Partitions created per request", 10_000, "partitions", _SPLIT, ErrorReason.INVALID_PARTITIONS
)
"""As in Kafka. A higher `max_partitions_per_topic` raises it."""
CHANGED_PARTITIONS: Final = Bound(
    "Partitions per election, reassignment or replica update", 50_000, "partitions", _SPLIT
)
REPLICAS: Final = Bound(
    "Replicas of a partition",
    100,
    "replicas",
    "Use fewer replicas.",
    ErrorReason.INVALID_REPLICATION_FACTOR,
)

BROKERS: Final = Bound("Registered brokers", 1_000, "brokers", "Unregister unused brokers.")
BROKER_LISTENERS: Final = Bound("Listeners of a broker", 100, "listeners", _BROKER)
BROKER_LOG_DIRS: Final = Bound("Log directories of a broker", 1_000, "directories", _BROKER)
BROKER_FIELD: Final = Bound(
    "Length of a broker's rack, listener name, host or other field", 1_000, "bytes", _BROKER
)
BROKER_REGISTRATION: Final = Bound("Size of a broker registration", 64 * 1024, "bytes", _BROKER)
PROCESS_REPORT: Final = Bound(
    "Size of a process's report", 32 * 1024, "bytes", "Shorten its names."
)
REPORTING_PROCESSES: Final = Bound("Remembered processes", 5_000, "processes", "Run fewer.")
SKEWED_CLOCKS: Final = Bound(
    "Processes that report a wrong clock", 1_000, "processes", "Synchronize the clocks."
)


def new_partitions_bound(max_partitions_per_topic: int) -> Bound:
    """`NEW_PARTITIONS`, raised so that the largest topic can be created."""
    return replace(NEW_PARTITIONS, most=max(NEW_PARTITIONS.most, max_partitions_per_topic))


def size_of(text: str) -> int:
    """The length in UTF-8."""
    return len(text) if text.isascii() else len(text.encode(errors="replace"))


def check_no_nul(text: str, what: str) -> None:
    """Raises `InvalidRequestError` for text that PostgreSQL cannot hold."""
    if "\0" in text:
        raise InvalidRequestError(f"{what} contains a NUL character; remove it")
