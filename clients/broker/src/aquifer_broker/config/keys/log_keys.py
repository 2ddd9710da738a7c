"""Broker properties for local logs, including the defaults of topic configs."""

from dataclasses import replace
from typing import Final

from aquifer_core.config.definitions import (
    LONG_MAX,
    ConfigType,
    Definition,
    at_least,
    define,
    not_empty,
)
from aquifer_core.config.kinds import (
    boolean,
    non_negative_int,
    non_negative_long,
    positive_int,
    positive_long,
    string_list,
)
from aquifer_core.config.topic import TOPIC_DEFINITIONS


def _broker_default(topic: Definition) -> Definition:
    """Returns the definition of the broker property that sets the default of a topic config.

    The property is named after the config's first synonym. If there are further synonyms, the
    property is unset by default, so that they can apply.
    """
    name, *fallbacks = topic.synonyms
    doc = f"{topic.doc} Default for the topic config `{topic.name}`"
    return replace(
        topic,
        name=name,
        default=None if fallbacks else topic.default,
        doc=f"{doc}. If this key is unset, `{fallbacks[0]}` applies." if fallbacks else f"{doc}.",
        synonyms=(),
        dynamic=True,
    )


LOG_DEFINITIONS: Final = (
    string_list(
        "log.dirs",
        (),
        (
            "Directories that hold the logs. A broker with disks needs at least one directory. A "
            "stateless broker uses the directories only as scratch space, and uses a temporary "
            "directory if none is given."
        ),
        aliases=("log.dir",),
        validator=not_empty,
    ),
    *(
        _broker_default(definition)
        for definition in TOPIC_DEFINITIONS.values()
        if definition.synonyms
    ),
    boolean("log.cleaner.enable", True, "Whether this broker compacts logs."),
    non_negative_long(
        "log.cleaner.backoff.ms",
        15_000,
        "Interval between checks for logs to compact. Values below 10 ms are treated as 10 ms.",
    ),
    define(
        "log.cleaner.dedupe.buffer.size",
        ConfigType.LONG,
        128 << 20,
        "Memory for the record keys of one compaction pass, at 32 bytes per key.",
        validator=at_least(1024),
    ),
    define(
        "log.cleaner.io.max.bytes.per.second",
        ConfigType.DOUBLE,
        None,
        "Limit on the bytes per second that compaction reads and writes, added together.",
        validator=at_least(1),
    ),
    positive_int(
        "log.roll.hours",
        168,
        "Age, in hours, at which a segment is rolled. It applies if `log.roll.ms` is unset.",
    ),
    non_negative_int(
        "log.roll.jitter.hours",
        0,
        (
            "Maximum random time, in hours, by which a segment is rolled early. It applies if "
            "`log.roll.jitter.ms` is unset."
        ),
    ),
    define(
        "log.retention.minutes",
        ConfigType.INT,
        None,
        (
            "How many minutes records are kept, if `log.retention.ms` is unset. If both are "
            "unset, `log.retention.hours` applies."
        ),
        validator=at_least(-1),
    ),
    define(
        "log.retention.hours",
        ConfigType.INT,
        168,
        (
            "How many hours records are kept, if `log.retention.ms` and `log.retention.minutes` "
            "are unset."
        ),
        validator=at_least(-1),
    ),
    positive_long("log.retention.check.interval.ms", 300_000, "Interval between retention checks."),
    positive_long(
        "log.flush.scheduler.interval.ms", LONG_MAX, "Interval between checks for logs to flush."
    ),
    positive_int(
        "log.flush.offset.checkpoint.interval.ms",
        60_000,
        "Interval between writes of the recovery point checkpoint.",
    ),
    positive_int(
        "num.recovery.threads.per.data.dir",
        2,
        "No effect: the broker always opens and recovers up to 16 logs at once.",
    ),
    positive_int(
        "producer.id.expiration.ms",
        86_400_000,
        (
            "Time after which the state of an inactive producer expires. For coordinated topics, "
            "`AQUIFER_COORDINATOR_PRODUCER_ID_EXPIRATION_MS` applies instead."
        ),
    ),
)
