"""Distinguishes the topic configs that a user has set from those that the cluster has added.

Both are stored in one map, so that every release reads the values in force. Where the cluster could
have added a key, a marker beside it records that a user set it. Tools that reconcile topics are
shown only what users have set: they would otherwise try to delete the rest forever.

What a user has declared to no effect, such as a coordinated topic's replication factor, is stored
under a key of its own.
"""

from collections.abc import Container, Mapping
from typing import Final

from aquifer_core.bounds.stored import REPLICAS
from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_OF
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.config.conversion import CONVERSION, Conversion, conversion_of
from aquifer_core.config.definitions import refusal
from aquifer_core.config.linked import LINKED, link_of
from aquifer_core.config.protection import PROTECTED
from aquifer_core.config.topic import (
    DISKLESS_ENABLE,
    DISKLESS_MODE,
    DISKLESS_USED,
    DISKLESS_VALUES,
    REMOTE_STORAGE_ENABLE,
    diskless_mode,
    implied_configs,
    is_converting_compacted,
    is_coordinated,
    is_true,
    may_have_placeholders,
)

__all__ = [
    "INTERNAL_KEYS",
    "REPLICATION_FACTOR",
    "configs_to_store",
    "declared_configs",
    "declared_factor",
    "described_configs",
    "implied_of",
    "operator_configs",
    "requested_configs",
    "unused_configs",
    "with_diskless_default",
    "with_factor",
    "with_implied_mode",
]

REPLICATION_FACTOR: Final = "aquifer.declared.replication.factor"
"""The number of replicas that clients are shown for a coordinated topic."""

_MARKERS: Final = {
    key: f"aquifer.declared.{key}" for key in (REMOTE_STORAGE_ENABLE, EXPIRATION_PAUSED)
}

# Users normally set these two, so their markers record the opposite.
_COORDINATED: Final = {DISKLESS_ENABLE: "true", DISKLESS_MODE: "coordinator"}
_IMPLIED_MARKERS: Final = {key: f"aquifer.implied.{key}" for key in _COORDINATED}
# Stands for the mode's marker during a conversion. That marker would mean that the topic is coordinated already.
_IMPLIED_CONVERSION: Final = "aquifer.implied.diskless.conversion"

_UNUSED: Final = {key: f"aquifer.unused.{key}" for key in DISKLESS_VALUES}

INTERNAL_KEYS: Final = frozenset(
    {
        *(CONVERSION, DISKLESS_USED, LINKED, PROTECTED, READ_REPLICA_OF, REPLICATION_FACTOR),
        *_MARKERS.values(),
        *_IMPLIED_MARKERS.values(),
        _IMPLIED_CONVERSION,
        *_UNUSED.values(),
    }
)
"""Keys with which the cluster keeps its own records among a topic's configs."""


def configs_to_store(
    configs: Mapping[str, str], before: Mapping[str, str] | None = None, given: Container[str] = ()
) -> dict[str, str]:
    """A topic's configs with the implied ones and the markers.

    A change to the mode `coordinator` is stored as a conversion.

    A topic that becomes diskless without a mode gets `coordinator`. Stored configs without a mode
    mean `leader`, and stay so.

    Args:
        configs: The configs of a new topic, or `before` with the changes applied.
        before: What was stored before the change; None for a new topic.
        given: The keys that the change names.

    Raises:
        InvalidConfigurationError: The change sets a link, a source's protection or an invalid
            replication factor, or leaves a conversion without a mode.
    """
    configs = _with_mode_deferred(configs, before, given)
    for key, marker in _IMPLIED_MARKERS.items():
        if marker in (before or {}) and key in configs and key in given:
            configs.pop(marker, None)
        elif marker in (before or {}):
            configs |= {key: _COORDINATED[key], marker: "true"}
    if before is None or is_coordinated(before):
        configs = dict(with_diskless_default(configs))
    _set_unused_aside(configs, before or {}, given)
    _keep_factor(configs, before or {})
    _keep_link(configs, before or {})
    _keep_protection(configs, before or {})
    stored = {**configs, **implied_configs(configs, before)}
    for key, marker in _MARKERS.items():
        is_declared = key in configs and (
            before is None or key in given or marker in configs or not _may_be_added(key, before)
        )
        if is_declared and _may_be_added(key, stored):
            stored[marker] = "true"
        else:
            stored.pop(marker, None)
    return stored


def with_implied_mode(configs: Mapping[str, str]) -> dict[str, str]:
    """The configs of a new topic that the cluster makes coordinated. What a user has set stays as it is."""
    implied: dict[str, str] = {}
    for key in _COORDINATED.keys() - configs.keys():
        implied |= {key: _COORDINATED[key], _IMPLIED_MARKERS[key]: "true"}
    return {**configs, **implied}


def with_diskless_default(configs: Mapping[str, str]) -> Mapping[str, str]:
    """The configs of a new topic, which is coordinated if it is diskless and names no mode."""
    return with_implied_mode(configs) if is_true(configs, DISKLESS_ENABLE) else configs


def with_factor(stored: Mapping[str, str], replication_factor: int) -> dict[str, str]:
    """The configs with a declared replication factor, if the topic is coordinated or being converted."""
    factor = {REPLICATION_FACTOR: str(replication_factor)} if _has_factor(stored) else {}
    return {**stored, **factor}


def declared_factor(stored: Mapping[str, str]) -> int | None:
    """The replication factor that a coordinated topic was given.

    It is None after a default of 1. Stored by 0.4.0: topics without it.
    """
    text = stored.get(REPLICATION_FACTOR, "")
    is_number = text.isdecimal() and len(text) <= len(str(REPLICAS.most))
    return int(text) if is_number and 0 < int(text) <= REPLICAS.most else None


def unused_configs(stored: Mapping[str, str]) -> dict[str, str]:
    """The declared values that have no effect, because the cluster has made the topic coordinated."""
    return {key: stored[unused] for key, unused in _UNUSED.items() if unused in stored}


def requested_configs(stored: Mapping[str, str]) -> dict[str, str]:
    """The configs that a topic will have once its conversion, if any, is complete."""
    configs = _without_conversion(stored)
    if not conversion_of(stored):
        return configs
    if _IMPLIED_CONVERSION in stored:
        return with_implied_mode(configs)
    return configs | {DISKLESS_MODE: "coordinator"}


def described_configs(stored: Mapping[str, str]) -> dict[str, str]:
    """The requested configs with the mode of a diskless topic spelt out, so that a tool which sends
    them back changes nothing.
    """
    requested = requested_configs(stored)
    mode = diskless_mode(requested)
    return requested | {DISKLESS_MODE: mode} if mode else requested


def declared_configs(stored: Mapping[str, str]) -> dict[str, str]:
    """The configs of a topic that a user has set."""
    requested = requested_configs(stored)
    return {
        key: value
        for key, value in requested.items()
        if key not in INTERNAL_KEYS
        and not (key in _IMPLIED_MARKERS and _IMPLIED_MARKERS[key] in requested)
        and (not _may_be_added(key, stored) or _MARKERS[key] in stored)
    } | unused_configs(stored)


def operator_configs(stored: Mapping[str, str]) -> dict[str, str]:
    """The declared configs, and a recovery's pause of expiration, which an operator must see and can delete."""
    paused = {key: stored[key] for key in (EXPIRATION_PAUSED,) if key in stored}
    return declared_configs(stored) | paused


def implied_of(stored: Mapping[str, str]) -> dict[str, str]:
    """The stored configs that follow from a topic being diskless, now or earlier."""
    shown = operator_configs(stored).keys() - unused_configs(stored).keys()
    hidden = stored.keys() - shown - (INTERNAL_KEYS - {DISKLESS_USED})
    return {key: stored[key] for key in sorted(hidden)}


def _with_mode_deferred(
    configs: Mapping[str, str], before: Mapping[str, str] | None, given: Container[str]
) -> dict[str, str]:
    """Begins, continues or cancels a conversion. A request that replaces all configs deletes `CONVERSION`."""
    stored = _without_conversion(configs)
    if before is None or is_coordinated(before):
        return stored
    current = conversion_of(before)
    was_implied = current is not None and _IMPLIED_CONVERSION in before
    is_bare = is_true(configs, DISKLESS_ENABLE) and DISKLESS_MODE not in configs
    is_untouched = DISKLESS_MODE not in given and CONVERSION not in given
    if is_bare and (was_implied or not is_true(before, DISKLESS_ENABLE)):
        stored |= {CONVERSION: str(current or Conversion()), _IMPLIED_CONVERSION: "true"}
    elif is_coordinated(configs) or (current and is_untouched and not was_implied):
        stored.pop(DISKLESS_MODE, None)
        stored[CONVERSION] = str(current or Conversion())
    elif is_converting_compacted(before):
        # It was never diskless, and only a conversion may tier it.
        for key in (DISKLESS_ENABLE, REMOTE_STORAGE_ENABLE):
            stored.pop(key, None)
    elif current and is_bare:
        remedy = (
            f"the topic is being converted; to cancel that, also unset {DISKLESS_ENABLE}, or set "
            f"{DISKLESS_MODE}=leader"
        )
        raise refusal(DISKLESS_MODE, "", remedy)
    return stored


def _without_conversion(configs: Mapping[str, str]) -> dict[str, str]:
    return {key: configs[key] for key in configs if key not in (CONVERSION, _IMPLIED_CONVERSION)}


def _set_unused_aside(
    configs: dict[str, str], before: Mapping[str, str], given: Container[str]
) -> None:
    """Moves values that a diskless topic cannot have to keys of their own, if the cluster made it
    diskless. Kafka accepts them for a plain topic.
    """
    for key, unused in _UNUSED.items():
        if key in given:
            configs.pop(unused, None)
        is_contrary = configs.get(key, "").strip().lower() == str(not DISKLESS_VALUES[key]).lower()
        if is_contrary and (_IMPLIED_MARKERS[DISKLESS_ENABLE] in configs or unused in before):
            configs[unused] = configs.pop(key)


def _keep_factor(configs: dict[str, str], before: Mapping[str, str]) -> None:
    """Keeps the replication factor through a request that replaces all configs, and drops it with a
    cancelled conversion.
    """
    text = configs.pop(REPLICATION_FACTOR, before.get(REPLICATION_FACTOR))
    if text is not None and _has_factor(configs):
        configs[REPLICATION_FACTOR] = text
        if declared_factor(configs) is None and text != before.get(REPLICATION_FACTOR):
            raise refusal(REPLICATION_FACTOR, text, f"must be between 1 and {REPLICAS.most}")


def _keep_link(configs: dict[str, str], before: Mapping[str, str]) -> None:
    """Keeps a topic's link through a request that replaces all configs. Only the link itself changes it."""
    if link_of(configs) not in (None, link_of(before)):
        raise refusal(LINKED, configs[LINKED], "the cluster manages this config; remove it")
    if link_of(before):
        configs[LINKED] = before[LINKED]


def _keep_protection(configs: dict[str, str], before: Mapping[str, str]) -> None:
    """Keeps what the topic's source has said of its protection through every request."""
    if configs.get(PROTECTED) not in (None, before.get(PROTECTED)):
        raise refusal(PROTECTED, configs[PROTECTED], "the cluster manages this config; remove it")
    if PROTECTED in before:
        configs[PROTECTED] = before[PROTECTED]


def _has_factor(stored: Mapping[str, str]) -> bool:
    return is_coordinated(stored) or conversion_of(stored) is not None


def _may_be_added(key: str, stored: Mapping[str, str]) -> bool:
    if key == REMOTE_STORAGE_ENABLE:
        return may_have_placeholders(stored)
    return key == EXPIRATION_PAUSED
