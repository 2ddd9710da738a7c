"""Distinguishes the topic configs that a user has set from those that the cluster has added.

Both are stored in one map, so that every release reads the values in force. Where the cluster could
have added a key, a marker beside it records that a user set it. Tools that reconcile topics are shown
only what users have set: they would otherwise try to delete the rest forever.
"""

from collections.abc import Container, Mapping
from typing import Final

from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_OF
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.config.conversion import CONVERSION, Conversion, conversion_of
from aquifer_core.config.topic import (
    DISKLESS_ENABLE,
    DISKLESS_MODE,
    DISKLESS_USED,
    REMOTE_STORAGE_ENABLE,
    implied_configs,
    is_converting_compacted,
    is_coordinated,
    may_have_placeholders,
)

__all__ = [
    "INTERNAL_KEYS",
    "configs_to_store",
    "declared_configs",
    "implied_of",
    "operator_configs",
    "requested_configs",
    "with_implied_mode",
]

_MARKERS: Final = {
    key: f"aquifer.declared.{key}" for key in (REMOTE_STORAGE_ENABLE, EXPIRATION_PAUSED)
}

# Users normally set these two, so their markers record the opposite.
_COORDINATED: Final = {DISKLESS_ENABLE: "true", DISKLESS_MODE: "coordinator"}
_IMPLIED_MARKERS: Final = {key: f"aquifer.implied.{key}" for key in _COORDINATED}

INTERNAL_KEYS: Final = frozenset(
    {CONVERSION, DISKLESS_USED, READ_REPLICA_OF, *_MARKERS.values(), *_IMPLIED_MARKERS.values()}
)
"""Keys with which the cluster keeps its own records among a topic's configs."""


def configs_to_store(
    configs: Mapping[str, str],
    before: Mapping[str, str] | None = None,
    given: Container[str] = (),
) -> dict[str, str]:
    """A topic's configs with the implied ones and the markers. A change to the mode `coordinator` is stored as a conversion.

    Args:
        configs: The configs of a new topic, or `before` with the changes applied.
        before: What was stored before the change; None for a new topic.
        given: The keys that the change names.
    """
    configs = _with_mode_deferred(configs, before, given)
    for key, marker in _IMPLIED_MARKERS.items():
        if marker in (before or {}) and key in configs and key in given:
            configs.pop(marker, None)
        elif marker in (before or {}):
            configs |= {key: _COORDINATED[key], marker: "true"}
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


def requested_configs(stored: Mapping[str, str]) -> dict[str, str]:
    """The configs that a topic will have once its conversion, if any, is complete."""
    configs = {key: value for key, value in stored.items() if key != CONVERSION}
    return configs | {DISKLESS_MODE: "coordinator"} if conversion_of(stored) else configs


def declared_configs(stored: Mapping[str, str]) -> dict[str, str]:
    """The configs of a topic that a user has set."""
    return {
        key: value
        for key, value in requested_configs(stored).items()
        if key not in INTERNAL_KEYS
        and not (key in _IMPLIED_MARKERS and _IMPLIED_MARKERS[key] in stored)
        and (not _may_be_added(key, stored) or _MARKERS[key] in stored)
    }


def operator_configs(stored: Mapping[str, str]) -> dict[str, str]:
    """The declared configs, and a recovery's pause of expiration, which an operator must see and can delete."""
    paused = {key: stored[key] for key in (EXPIRATION_PAUSED,) if key in stored}
    return declared_configs(stored) | paused


def implied_of(stored: Mapping[str, str]) -> dict[str, str]:
    """The stored configs that follow from a topic being diskless, now or earlier."""
    hidden = stored.keys() - operator_configs(stored).keys() - (INTERNAL_KEYS - {DISKLESS_USED})
    return {key: stored[key] for key in sorted(hidden)}


def _with_mode_deferred(
    configs: Mapping[str, str], before: Mapping[str, str] | None, given: Container[str]
) -> dict[str, str]:
    """Begins, continues or cancels a conversion. A request that replaces all configs deletes `CONVERSION`."""
    stored = {key: value for key, value in configs.items() if key != CONVERSION}
    if before is None or is_coordinated(before):
        return stored
    current = conversion_of(before)
    is_untouched = DISKLESS_MODE not in given and CONVERSION not in given
    if is_coordinated(configs) or (current and is_untouched):
        stored.pop(DISKLESS_MODE, None)
        stored[CONVERSION] = str(current or Conversion())
    elif is_converting_compacted(before):
        # It was never diskless, and only a conversion may tier it.
        for key in (DISKLESS_ENABLE, REMOTE_STORAGE_ENABLE):
            stored.pop(key, None)
    return stored


def _may_be_added(key: str, stored: Mapping[str, str]) -> bool:
    if key == REMOTE_STORAGE_ENABLE:
        return may_have_placeholders(stored)
    return key == EXPIRATION_PAUSED
