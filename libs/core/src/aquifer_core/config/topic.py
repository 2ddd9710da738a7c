"""The table of topic configs and their validation (Kafka's LogConfig).

Brokers and the metadata service both validate against this table. To add a config, add a row here
and a field of the same name to the broker's `LogConfig`. The first synonym of a row becomes a
broker property.
"""

from collections.abc import Mapping
from typing import Any, Final

from aquifer_core.config.conversion import conversion_of
from aquifer_core.config.definitions import (
    INT_MAX,
    LONG_MAX,
    ConfigType,
    Definition,
    at_least,
    between,
    define,
    each_of,
    one_of,
    refusal,
)
from aquifer_core.config.kinds import (
    non_negative_int,
    non_negative_long,
    positive_int,
    positive_long,
)
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.escaping import shortened

__all__ = [
    "DEFAULT_PROPERTIES",
    "DISKLESS_ENABLE",
    "DISKLESS_MODE",
    "DISKLESS_USED",
    "DISKLESS_VALUES",
    "REMOTE_STORAGE_ENABLE",
    "TOPIC_DEFINITIONS",
    "UNCLEAN_ELECTION",
    "check_topic_configs",
    "diskless_mode",
    "implied_configs",
    "is_converting_compacted",
    "is_coordinated",
    "is_true",
    "may_have_placeholders",
    "parse_topic_defaults",
]

DISKLESS_ENABLE: Final = "diskless.enable"
DISKLESS_MODE: Final = "diskless.mode"
DISKLESS_USED: Final = "aquifer.diskless.used"
REMOTE_STORAGE_ENABLE: Final = "remote.storage.enable"
UNCLEAN_ELECTION: Final = "unclean.leader.election.enable"

_DISKLESS_NEEDS: Final = (
    (REMOTE_STORAGE_ENABLE, True, "needs tiering to release its WAL files"),
    ("remote.log.copy.disable", False, "needs copying to release its WAL files"),
    (UNCLEAN_ELECTION, False, "could elect a replica that refers to deleted WAL files"),
)
DISKLESS_VALUES: Final = {key: required for key, required, _ in _DISKLESS_NEEDS}
"""The values that are in force for every topic that is or was diskless."""

_B, _S, _I, _L = ConfigType.BOOLEAN, ConfigType.STRING, ConfigType.INT, ConfigType.LONG
_LIST = ConfigType.LIST
_SAME_AS_TOTAL: Final = -2
_LARGEST_RECORD_BYTES: Final = INT_MAX - 8
_UNIT_MS: Final = {"minutes": 60_000, "hours": 3_600_000}
_FREE_FORM_PREFIX: Final = "aquifer."
_NO_COPY_LAG: Final = "No effect: a segment is copied as soon as it is eligible."
_THROTTLED: Final = (
    "The replicas whose replication is throttled: `*` for all, or a list of "
    "`partition:broker` pairs."
)
_COMPACTION_LAGS: Final = ("min.compaction.lag.ms", "max.compaction.lag.ms")
_KEEP_ALL: Final = "cleanup.policy=delete, retention.ms=-1 and retention.bytes=-1"
_REMOVED: Final = "No effect: removed in Kafka 4.0."

_TABLE: Final = (
    define(
        "aquifer.expiration.paused",
        _B,
        False,
        (
            "Suspends the topic's compaction and its retention by time and by size. `aquifer "
            "metadata rebuild` sets this key, and `aquifer metadata confirm` removes it."
        ),
    ),
    define(
        "aquifer.trash.enable",
        _B,
        True,
        (
            "Whether the topic's deleted segments stay in the trash for the cluster's grace "
            "period. The same applies to the whole topic if it is deleted."
        ),
    ),
    define(
        "cleanup.policy",
        _LIST,
        ("delete",),
        (
            "`delete` removes old records according to the retention settings, and `compact` "
            "keeps the latest record of each key. You can set both. A topic with remote storage "
            "allows `compact` only if it is a coordinated topic."
        ),
        validator=each_of("delete", "compact"),
        synonyms=("log.cleanup.policy",),
    ),
    define(
        "compression.gzip.level",
        _I,
        -1,
        "Level used when the broker compresses with gzip; -1 is the codec's default.",
        validator=between(-1, 9),
        synonyms=("compression.gzip.level",),
    ),
    define(
        "compression.lz4.level",
        _I,
        9,
        "Level used when the broker compresses with lz4.",
        validator=between(1, 17),
        synonyms=("compression.lz4.level",),
    ),
    define(
        "compression.type",
        _S,
        "producer",
        (
            "Codec of stored batches: `uncompressed`, `gzip`, `snappy`, `lz4`, `zstd`, or "
            "`producer` to keep the producer's codec."
        ),
        validator=one_of("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"),
        synonyms=("compression.type",),
    ),
    define(
        "compression.zstd.level",
        _I,
        3,
        "Level used when the broker compresses with zstd.",
        validator=between(-131_072, 22),
        synonyms=("compression.zstd.level",),
    ),
    non_negative_long(
        "delete.retention.ms",
        86_400_000,
        "How long tombstones and transaction markers stay readable after compaction reaches them.",
        synonyms=("log.cleaner.delete.retention.ms",),
    ),
    define(
        DISKLESS_ENABLE,
        _B,
        False,
        (
            "Makes the topic diskless, so that its records are written directly to the object "
            "store. Unless `diskless.mode` is `leader`, the topic becomes a coordinated topic, "
            "which cannot be undone."
        ),
    ),
    define(
        DISKLESS_MODE,
        _S,
        None,
        (
            "Which process assigns the offsets of a diskless topic: `coordinator` for the batch "
            "coordinator, or `leader` for the partition's leader. Setting `coordinator` on an "
            "existing topic converts the topic permanently. If this is unset, a topic that "
            "becomes diskless gets `coordinator`, and a topic that is already diskless keeps its "
            "mode."
        ),
        validator=one_of("leader", "coordinator"),
    ),
    define(
        "errors.deadletterqueue.group.enable",
        _B,
        False,
        "No effect: share groups have no dead-letter queues.",
    ),
    non_negative_long(
        "file.delete.delay.ms",
        60_000,
        "Delay between removing a segment from the log and deleting its files.",
        synonyms=("log.segment.delete.delay.ms",),
    ),
    positive_long(
        "flush.messages",
        LONG_MAX,
        "Number of records after which the log is flushed to disk.",
        synonyms=("log.flush.interval.messages",),
    ),
    non_negative_long(
        "flush.ms",
        LONG_MAX,
        "Maximum time between flushes of the log to disk.",
        synonyms=("log.flush.interval.ms", "log.flush.scheduler.interval.ms"),
    ),
    define("follower.replication.throttled.replicas", _LIST, (), _THROTTLED),
    non_negative_int(
        "index.interval.bytes",
        4096,
        "Number of bytes of records between two entries of a segment's index.",
        synonyms=("log.index.interval.bytes",),
    ),
    positive_int(
        "internal.segment.bytes", None, "Overrides `segment.bytes`; used by Kafka's test tools."
    ),
    define("leader.replication.throttled.replicas", _LIST, (), _THROTTLED),
    define(
        "local.retention.bytes",
        _L,
        _SAME_AS_TOTAL,
        (
            "How many bytes of a tiered partition are kept on the broker's disk. With -2, the "
            "value of `retention.bytes` applies."
        ),
        validator=at_least(-2),
        synonyms=("log.local.retention.bytes",),
    ),
    define(
        "local.retention.ms",
        _L,
        _SAME_AS_TOTAL,
        (
            "How long the records of a tiered topic stay on the broker's disk. With -2, the value "
            "of `retention.ms` applies."
        ),
        validator=at_least(-2),
        synonyms=("log.local.retention.ms",),
    ),
    positive_long(
        "max.compaction.lag.ms",
        LONG_MAX,
        (
            "Once an uncompacted record is this old, its segment is rolled if necessary and the "
            "log is compacted."
        ),
        synonyms=("log.cleaner.max.compaction.lag.ms",),
    ),
    define(
        "max.decompressed.message.bytes",
        _I,
        _LARGEST_RECORD_BYTES,
        "Maximum size of one record in a producer's compressed batch, after decompression.",
        validator=between(1, _LARGEST_RECORD_BYTES),
        synonyms=("max.decompressed.message.bytes",),
    ),
    non_negative_int(
        "max.message.bytes",
        1_048_588,
        "Maximum size of a record batch, after compression.",
        synonyms=("message.max.bytes",),
    ),
    define("message.downconversion.enable", _B, None, _REMOVED),
    define("message.format.version", _S, None, _REMOVED),
    non_negative_long(
        "message.timestamp.after.max.ms",
        3_600_000,
        "How far a record's timestamp may be ahead of the broker's clock.",
        synonyms=("log.message.timestamp.after.max.ms",),
    ),
    non_negative_long(
        "message.timestamp.before.max.ms",
        LONG_MAX,
        "How far a record's timestamp may be behind the broker's clock.",
        synonyms=("log.message.timestamp.before.max.ms",),
    ),
    non_negative_long("message.timestamp.difference.max.ms", None, _REMOVED),
    define(
        "message.timestamp.type",
        _S,
        "CreateTime",
        "`CreateTime` keeps the producer's timestamps; `LogAppendTime` uses the broker's clock.",
        validator=one_of("CreateTime", "LogAppendTime"),
        synonyms=("log.message.timestamp.type",),
    ),
    define(
        "min.cleanable.dirty.ratio",
        ConfigType.DOUBLE,
        0.5,
        "Compaction starts when this fraction of a log has not been compacted yet.",
        synonyms=("log.cleaner.min.cleanable.ratio",),
        validator=between(0, 1),
    ),
    non_negative_long(
        "min.compaction.lag.ms",
        0,
        "Minimum age of a record before it is compacted.",
        synonyms=("log.cleaner.min.compaction.lag.ms",),
    ),
    positive_int(
        "min.insync.replicas",
        1,
        (
            "Minimum number of in-sync replicas for a write with `acks=all` to be accepted. A "
            "value above the replication factor is treated as the replication factor."
        ),
        synonyms=("min.insync.replicas",),
    ),
    define("preallocate", _B, False, "No effect: segment files grow as they are written."),
    define("remote.copy.lag.bytes", _L, -1, _NO_COPY_LAG, validator=at_least(-1)),
    define("remote.copy.lag.ms", _L, 0, _NO_COPY_LAG, validator=at_least(-1)),
    define(
        "remote.log.copy.disable",
        _B,
        False,
        (
            "Stops copying the topic's segments to remote storage. Segments that are already "
            "there stay readable."
        ),
    ),
    define(
        "remote.log.delete.on.disable",
        _B,
        False,
        (
            "Allows `remote.storage.enable` to be switched off for the topic. Switching it off "
            "then deletes the topic's remote data."
        ),
    ),
    positive_long(
        "remote.log.retention.bytes",
        None,
        "Size limit applied to remote segments instead of `retention.bytes`.",
        synonyms=("remote.log.retention.bytes",),
    ),
    positive_long(
        "remote.log.retention.minutes",
        None,
        "Age limit applied to remote segments instead of `retention.ms`.",
        synonyms=("remote.log.retention.minutes",),
    ),
    define(REMOTE_STORAGE_ENABLE, _B, False, "Copies closed segments to remote storage."),
    define(
        "retention.bytes",
        _L,
        -1,
        (
            "Maximum size of a partition, counting both local and remote segments. With -1, the "
            "size is not limited."
        ),
        validator=at_least(-1),
        synonyms=("log.retention.bytes",),
    ),
    define(
        "retention.ms",
        _L,
        604_800_000,
        "How long records are kept, locally or remotely; -1 is unlimited.",
        validator=at_least(-1),
        synonyms=("log.retention.ms", "log.retention.minutes", "log.retention.hours"),
    ),
    # Kafka 4.1 raised the minimum to 1 MiB; the earlier minimum still applies here.
    define(
        "segment.bytes",
        _I,
        1 << 30,
        "Size at which a segment is rolled.",
        validator=at_least(14),
        synonyms=("log.segment.bytes",),
    ),
    define(
        "segment.index.bytes",
        _I,
        10 << 20,
        "Maximum size of a segment's index file. The segment is rolled when its index is full.",
        validator=at_least(4),
        synonyms=("log.index.size.max.bytes",),
    ),
    non_negative_long(
        "segment.jitter.ms",
        0,
        "Maximum random time subtracted from `segment.ms`.",
        synonyms=("log.roll.jitter.ms", "log.roll.jitter.hours"),
    ),
    positive_long(
        "segment.ms",
        604_800_000,
        "Age at which a segment is rolled.",
        synonyms=("log.roll.ms", "log.roll.hours"),
    ),
    define(
        UNCLEAN_ELECTION,
        _B,
        False,
        "Allows an out-of-sync replica to become leader, which can lose records.",
    ),
)

TOPIC_DEFINITIONS: Final[Mapping[str, Definition]] = {
    definition.name: definition for definition in _TABLE
}

DEFAULT_PROPERTIES: Final = frozenset(name for definition in _TABLE for name in definition.synonyms)
"""The broker properties that set defaults of topic configs."""


def parse_topic_defaults(properties: Mapping[str, str]) -> dict[str, Any]:
    """Returns the topic defaults that broker properties such as `log.retention.hours` set, by config name.

    The first synonym that is set wins. Positive values in minutes or hours are converted to
    milliseconds.

    Raises:
        InvalidConfigurationError: A value is malformed or out of range.
    """
    defaults = {}
    for key, definition in TOPIC_DEFINITIONS.items():
        name = next((synonym for synonym in definition.synonyms if synonym in properties), None)
        if name is not None:
            defaults[key] = definition.parse(properties[name], name)
            if key.endswith(".ms") and defaults[key] > 0:
                unit = name.rsplit(".", 1)[-1]  # Such as "hours" for `log.retention.hours`.
                defaults[key] *= _UNIT_MS.get(unit, 1)
    return defaults


def is_true(configs: Mapping[str, str], key: str) -> bool:
    """Whether a boolean config is set to true."""
    return configs.get(key, "").strip().lower() == "true"


def is_coordinated(configs: Mapping[str, str]) -> bool:
    """Whether a batch coordinator orders the topic's batches."""
    return configs.get(DISKLESS_MODE, "").strip() == "coordinator"


def is_compacted_remotely(configs: Mapping[str, str]) -> bool:
    """Whether managers compact the topic in the store. Only the topic's own `cleanup.policy` counts."""
    return is_coordinated(configs) and "compact" in configs.get("cleanup.policy", "")


def is_converting_compacted(configs: Mapping[str, str]) -> bool:
    """Whether a compacted topic is being converted to a coordinated one.

    Until the conversion ends, such a topic accepts writes as a classic topic does, and its replicas
    keep their whole logs.
    """
    return conversion_of(configs) is not None and "compact" in configs.get("cleanup.policy", "")


def diskless_mode(configs: Mapping[str, str]) -> str | None:
    """Returns the mode of a diskless topic, `leader` or `coordinator`, and None for any other topic."""
    if not is_true(configs, DISKLESS_ENABLE) or is_converting_compacted(configs):
        return None
    return "coordinator" if is_coordinated(configs) else "leader"


def may_have_placeholders(configs: Mapping[str, str]) -> bool:
    """Whether a topic is or was diskless, so that its logs may refer to WAL files."""
    return is_true(configs, DISKLESS_ENABLE) or is_true(configs, DISKLESS_USED)


def implied_configs(
    configs: Mapping[str, str], before: Mapping[str, str] | None = None
) -> dict[str, str]:
    """Returns the configs that the cluster adds to `configs` for a topic that is or was diskless.

    Such a topic gets `remote.storage.enable=true`, unless `configs` sets that key. A topic that
    stops being diskless also gets `DISKLESS_USED`, because its logs may still refer to WAL files.
    `before` has the configs before the change.
    """
    implied = {}
    before = before or {}
    # A compacted topic is written as a classic one during its conversion, so it has used no WAL
    # files although it has `diskless.enable=true`.
    was_diskless = may_have_placeholders(before) and not is_converting_compacted(before)
    is_diskless = may_have_placeholders(configs)
    if was_diskless and not is_diskless:
        implied[DISKLESS_USED] = "true"
    if (was_diskless or is_diskless) and REMOTE_STORAGE_ENABLE not in configs:
        implied[REMOTE_STORAGE_ENABLE] = "true"
    return implied


def check_topic_configs(
    configs: Mapping[str, str],
    *,
    before: Mapping[str, str] | None = None,
    defaults: Mapping[str, Any] | None = None,
) -> None:
    """Validates the configs that a topic would have after it is created or altered.

    Args:
        configs: Every config set on the topic after the change.
        before: Configs set before the change; None for a new topic.
        defaults: The broker's parsed defaults. Without them, a rule that depends on an unset
            config is skipped.

    Raises:
        InvalidConfigurationError: Names the key, the value and the remedy.
    """
    configs = {**configs, **implied_configs(configs, before)}
    # `configs` has the texts that are set. `values` has them parsed, on top of the defaults.
    values = dict(defaults or {})
    for key, text in configs.items():
        if "\0" in key or "\0" in text:
            raise refusal(key, text, "remove the NUL character")
        if key in TOPIC_DEFINITIONS:
            values[key] = TOPIC_DEFINITIONS[key].parse(text)
        elif not key.startswith(_FREE_FORM_PREFIX):
            raise InvalidConfigurationError(
                f"Unknown topic config name: {shortened(key)}; check its spelling or remove it",
                metadata={"key": shortened(key), "value": shortened(text)},
            )
    _check_mode(configs, before)
    _check_compaction_lags(values, configs, before)
    if conversion_of(configs):
        _check_policy_kept(configs, before or {})
    if is_compacted_remotely(configs) or is_converting_compacted(configs):
        # These topics may be compacted although they are tiered, so the checks below must not see
        # the policy.
        values["cleanup.policy"] = ()
    if may_have_placeholders(configs):  # The topic is or was diskless.
        _check_diskless(values)
    was_tiered = is_true(before or {}, REMOTE_STORAGE_ENABLE)
    if values.get(REMOTE_STORAGE_ENABLE):
        _check_tiered(values, was_tiered=was_tiered)
        _check_local_retention(values, configs)
    elif was_tiered:
        _check_tiering_may_stop(values, before or {})


def _check_tiering_may_stop(values: Mapping[str, Any], before: Mapping[str, str]) -> None:
    """Refuses to disable a topic's tiering without the user's consent to delete its remote data."""
    # A compacted topic is tiered only for its conversion, so cancelling that needs no consent.
    if not (values.get("remote.log.delete.on.disable") or is_converting_compacted(before)):
        raise refusal(
            REMOTE_STORAGE_ENABLE,
            "false",
            "disabling tiering requires remote.log.delete.on.disable=true, which deletes the topic's remote data;"
            " to keep the data, leave it true (MirrorMaker 2: add it to config.properties.exclude)",
        )


def _check_mode(configs: Mapping[str, str], before: Mapping[str, str] | None) -> None:
    """Refuses to convert a coordinated topic back, or to have one without `diskless.enable=true`."""
    if is_coordinated(before or {}) and not is_coordinated(configs):
        remedy = "to use the other mode, copy the records to a new topic"
        if DISKLESS_MODE not in configs:
            remedy = f"keep {DISKLESS_ENABLE}=true among the topic's configs"
        mode = configs.get(DISKLESS_MODE, "leader")
        raise refusal(
            DISKLESS_MODE, mode, f"a coordinated topic cannot be converted back; {remedy}"
        )
    is_or_becomes_coordinated = is_coordinated(configs) or conversion_of(configs) is not None
    if is_or_becomes_coordinated and not is_true(configs, DISKLESS_ENABLE):
        remedy = f"a coordinated topic is always diskless; set {DISKLESS_ENABLE}=true"
        raise refusal(DISKLESS_ENABLE, "false", remedy)


def _check_compaction_lags(
    values: Mapping[str, Any], configs: Mapping[str, str], before: Mapping[str, str] | None
) -> None:
    """Refuses a `min.compaction.lag.ms` that exceeds `max.compaction.lag.ms`.

    Stored by 0.4.0: topics with such a pair of lags. A change that touches neither lag is therefore
    accepted, so that the other configs of such a topic can still be changed.
    """
    if before is not None and all(configs.get(key) == before.get(key) for key in _COMPACTION_LAGS):
        return
    min_key, max_key = _COMPACTION_LAGS
    lag_ms = values.get(min_key, 0)
    max_lag_ms = values.get(max_key, LONG_MAX)
    if lag_ms > max_lag_ms:
        raise refusal(min_key, str(lag_ms), f"it must not exceed {max_key} ({max_lag_ms})")


def _check_policy_kept(configs: Mapping[str, str], before: Mapping[str, str]) -> None:
    """Refuses to start or stop the compaction of a tiered topic while it is being converted.

    A conversion uploads a compacted log as a whole, under different rules than any other log.
    """
    is_switched = is_converting_compacted(configs) != is_converting_compacted(before)
    if is_switched and is_true(before, REMOTE_STORAGE_ENABLE):
        remedy = (
            "a tiered topic cannot start or stop compaction during a conversion; change the "
            "policy once that is complete"
        )
        if "compact" in before.get("cleanup.policy", "") and not conversion_of(before):
            # This change begins the conversion of a topic that is compacted and tiered already.
            remedy = (
                "the bucket has segments of an earlier conversion, which may be the only copy; first set"
                f" {_KEEP_ALL}, then convert the topic, and restore those settings once that is complete"
            )
        raise refusal("cleanup.policy", configs.get("cleanup.policy", "delete"), remedy)


def _check_diskless(values: Mapping[str, Any]) -> None:
    """Refuses the parsed config values that a topic cannot have if it is or was diskless.

    Such a topic must not be compacted, and needs the boolean values in `_DISKLESS_NEEDS`. For a
    coordinated topic that may be compacted, the caller blanks `cleanup.policy` in `values`.
    """
    subject = "a topic that is or was diskless"
    if "compact" in (policy := values.get("cleanup.policy", ())):
        remedy = (
            f"{subject} can be compacted only with {DISKLESS_MODE}=coordinator and a cleanup.policy"
            " of its own; set those, or cleanup.policy=delete, under which retention deletes old records"
        )
        raise refusal("cleanup.policy", ",".join(sorted(policy)), remedy)
    for key, required, reason in _DISKLESS_NEEDS:
        if bool(values.get(key)) != required:
            raise refusal(key, str(not required).lower(), f"{subject} {reason}; remove the setting")


def _check_tiered(values: Mapping[str, Any], *, was_tiered: bool) -> None:
    """Refuses compaction for a tiered topic. `was_tiered` only selects the remedy in the message."""
    if "compact" in (policy := values.get("cleanup.policy", ())):
        remedy = (
            "set cleanup.policy=delete or leave remote.storage.enable off; with delete, retention "
            "removes old records"
        )
        if was_tiered:
            remedy = (
                f"to keep every record, use {_KEEP_ALL}; the topic can be compacted once it has "
                f"{DISKLESS_MODE}=coordinator"
            )
        raise refusal(
            "cleanup.policy",
            ",".join(sorted(policy)),
            f"compacted topics are not supported with remote storage; {remedy}",
        )


def _check_local_retention(values: Mapping[str, Any], configs: Mapping[str, str]) -> None:
    """Refuses a local retention that exceeds the total retention, or that differs from it while copying is off."""
    if is_coordinated(configs):
        return  # It has no local segments.
    for key in ("retention.ms", "retention.bytes"):
        local, total = values.get(f"local.{key}", _SAME_AS_TOTAL), values.get(key)
        if total is None or local in (_SAME_AS_TOTAL, total):
            continue  # The total is unknown, or the local retention equals it.
        # -1 means unlimited, so a local retention of -1 exceeds any limited total.
        if total >= 0 and not 0 <= local <= total:
            raise refusal(f"local.{key}", str(local), f"it must not exceed {key} ({total})")
        if values.get("remote.log.copy.disable"):
            raise refusal(
                "remote.log.copy.disable",
                "true",
                f"local.{key} ({local}) must be -2 or equal to {key} ({total})",
            )
