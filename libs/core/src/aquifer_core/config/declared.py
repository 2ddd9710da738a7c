"""Distinguishes the topic configs that a user has set from those that the cluster has added.

A config that a user has set is *declared*, and one that the cluster has added is *implied*. Both
kinds are stored in one map, so that every release reads the values in force. A *marker* is an extra
key in that map that records which kind a config is, where it could be either. Tools that reconcile
topics are shown only the declared configs, because they would otherwise try forever to delete the
implied ones.

A declared value that has no effect, such as a coordinated topic's replication factor, is stored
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

# Users normally set these two keys, so their markers record that the cluster has set them.
_COORDINATED: Final = {DISKLESS_ENABLE: "true", DISKLESS_MODE: "coordinator"}
_IMPLIED_MARKERS: Final = {key: f"aquifer.implied.{key}" for key in _COORDINATED}
# Replaces the marker of `diskless.mode` during a conversion, because the usual marker would mean
# that the topic is already coordinated.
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
    """Returns the map to store for a topic: `configs` plus the implied configs and the markers.

    A change of an existing topic to the mode `coordinator` is stored as the start of a conversion.
    A topic that becomes diskless without naming a mode gets `coordinator`. A diskless topic that is
    already stored without a mode is leader-based, and stays so.

    Args:
        configs: The configs of a new topic, or `before` with the changes applied.
        before: What was stored before the change; None for a new topic.
        given: The keys that the change names.

    Raises:
        InvalidConfigurationError: The change sets a link, a source's protection or an invalid
            replication factor, or leaves a conversion without a mode.
    """
    configs = _with_mode_deferred(configs, before, given)
    _keep_implied_mode(configs, before or {}, given)
    # Only a new or a coordinated topic gets the default mode directly. Others need a conversion.
    if before is None or is_coordinated(before):
        configs = dict(with_diskless_default(configs))
    _set_unused_aside(configs, before or {}, given)
    _keep_factor(configs, before or {})
    _keep_link(configs, before or {})
    _keep_protection(configs, before or {})
    stored = {**configs, **implied_configs(configs, before)}
    # The cluster can add the keys in `_MARKERS` itself. Where that is possible for this topic, a
    # marker records that the key came from the user instead.
    for key, marker in _MARKERS.items():
        is_declared = _is_declared(key, configs, before, given)
        if is_declared and _may_be_added(key, stored):
            stored[marker] = "true"
        else:
            stored.pop(marker, None)
    return stored


def with_implied_mode(configs: Mapping[str, str]) -> dict[str, str]:
    """Adds the configs that make a topic coordinated, marked as implied. Values in `configs` are kept."""
    implied: dict[str, str] = {}
    for key in _COORDINATED.keys() - configs.keys():
        implied |= {key: _COORDINATED[key], _IMPLIED_MARKERS[key]: "true"}
    return {**configs, **implied}


def with_diskless_default(configs: Mapping[str, str]) -> Mapping[str, str]:
    """Adds the implied mode `coordinator` to the configs of a diskless topic that names no mode."""
    return with_implied_mode(configs) if is_true(configs, DISKLESS_ENABLE) else configs


def with_factor(stored: Mapping[str, str], replication_factor: int) -> dict[str, str]:
    """The configs with a declared replication factor, if the topic is coordinated or being converted."""
    factor = {REPLICATION_FACTOR: str(replication_factor)} if _has_factor(stored) else {}
    return {**stored, **factor}


def declared_factor(stored: Mapping[str, str]) -> int | None:
    """Returns the replication factor that was declared for a coordinated topic, or None.

    The result is None if no valid factor is stored. A topic has no stored factor if it was created
    with the cluster's default factor, and that default was 1.

    Stored by 0.4.0: topics without a stored factor.
    """
    text = stored.get(REPLICATION_FACTOR, "")
    # The length is checked so that `int` never parses a huge number.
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
        # The user made the topic diskless without naming a mode, so the mode will be implied.
        return with_implied_mode(configs)
    return configs | {DISKLESS_MODE: "coordinator"}


def described_configs(stored: Mapping[str, str]) -> dict[str, str]:
    """Returns `requested_configs`, with an explicit `diskless.mode` if the topic is diskless.

    A tool that sends these configs back then changes nothing.
    """
    requested = requested_configs(stored)
    mode = diskless_mode(requested)
    return requested | {DISKLESS_MODE: mode} if mode else requested


def declared_configs(stored: Mapping[str, str]) -> dict[str, str]:
    """Returns the configs that a user has set, including those that have no effect.

    Internal keys and implied configs are left out.
    """
    requested = requested_configs(stored)
    declared: dict[str, str] = {}
    for key, value in requested.items():
        if key in INTERNAL_KEYS:
            continue
        if key in _IMPLIED_MARKERS and _IMPLIED_MARKERS[key] in requested:
            continue  # A marker says that the cluster has set this key.
        if _may_be_added(key, stored) and _MARKERS[key] not in stored:
            continue  # The cluster can add this key, and no marker says that the user has set it.
        declared[key] = value
    return declared | unused_configs(stored)


def operator_configs(stored: Mapping[str, str]) -> dict[str, str]:
    """Returns the declared configs, plus the key with which a recovery has paused expiration.

    An operator must see that key, and can delete it.
    """
    paused = {key: stored[key] for key in (EXPIRATION_PAUSED,) if key in stored}
    return declared_configs(stored) | paused


def implied_of(stored: Mapping[str, str]) -> dict[str, str]:
    """Returns the stored configs that the cluster has added because the topic is or was diskless."""
    shown = operator_configs(stored).keys() - unused_configs(stored).keys()
    hidden = stored.keys() - shown - (INTERNAL_KEYS - {DISKLESS_USED})
    return {key: stored[key] for key in sorted(hidden)}


def _with_mode_deferred(
    configs: Mapping[str, str], before: Mapping[str, str] | None, given: Container[str]
) -> dict[str, str]:
    """Returns `configs` with the state of a conversion begun, continued or cancelled.

    An existing topic does not get the mode `coordinator` at once. It gets the key `CONVERSION`
    instead, which holds the conversion's progress. A request that replaces all configs deletes that
    key, so the progress is always taken from `before`.

    Args:
        configs: The topic's configs with the change applied.
        before: What was stored before the change; None for a new topic.
        given: The keys that the change names.

    Raises:
        InvalidConfigurationError: The change removes the mode of a topic that is being converted,
            but leaves the topic diskless.
    """
    stored = _without_conversion(configs)
    if before is None or is_coordinated(before):
        return stored  # A new or a coordinated topic needs no conversion.
    current = conversion_of(before)  # The conversion in progress, if any.
    # A conversion is *implied* if the user set `diskless.enable=true` and named no mode. It is
    # *explicit* if the user set `diskless.mode=coordinator`.
    was_implied = current is not None and _IMPLIED_CONVERSION in before
    was_explicit = current is not None and not was_implied
    is_diskless_without_mode = is_true(configs, DISKLESS_ENABLE) and DISKLESS_MODE not in configs
    leaves_mode_alone = DISKLESS_MODE not in given and CONVERSION not in given
    if is_diskless_without_mode and (was_implied or not is_true(before, DISKLESS_ENABLE)):
        # An implied conversion continues, or begins because this change makes the topic diskless.
        stored |= {CONVERSION: str(current or Conversion()), _IMPLIED_CONVERSION: "true"}
    elif is_coordinated(configs) or (was_explicit and leaves_mode_alone):
        # The user asks for `coordinator`, or asked earlier and this change leaves the mode alone.
        stored.pop(DISKLESS_MODE, None)
        stored[CONVERSION] = str(current or Conversion())
    elif is_converting_compacted(before):
        # The conversion of a compacted topic is cancelled. That topic was never diskless, and may
        # be tiered only during a conversion.
        for key in (DISKLESS_ENABLE, REMOTE_STORAGE_ENABLE):
            stored.pop(key, None)
    elif current and is_diskless_without_mode:
        remedy = (
            f"the topic is being converted; to cancel that, also unset {DISKLESS_ENABLE}, or set "
            f"{DISKLESS_MODE}=leader"
        )
        raise refusal(DISKLESS_MODE, "", remedy)
    return stored


def _without_conversion(configs: Mapping[str, str]) -> dict[str, str]:
    return {key: configs[key] for key in configs if key not in (CONVERSION, _IMPLIED_CONVERSION)}


def _keep_implied_mode(
    configs: dict[str, str], before: Mapping[str, str], given: Container[str]
) -> None:
    """Carries the implied values of `diskless.enable` and `diskless.mode` over from `before`.

    It changes `configs` in place. If the change itself sets such a key, the key loses its marker
    and becomes declared.
    """
    for key, marker in _IMPLIED_MARKERS.items():
        if marker not in before:
            continue
        if key in configs and key in given:
            configs.pop(marker, None)
        else:
            configs |= {key: _COORDINATED[key], marker: "true"}


def _is_declared(
    key: str, configs: Mapping[str, str], before: Mapping[str, str] | None, given: Container[str]
) -> bool:
    """Whether a key of `_MARKERS` is in `configs` because a user has set it.

    The other arguments are those of `configs_to_store`.
    """
    if key not in configs:
        return False
    if before is None or key in given:
        return True  # The user sets it in this request.
    # The key was stored before. It is the user's if it has its marker, or if the cluster could not
    # have added it.
    return _MARKERS[key] in configs or not _may_be_added(key, before)


def _set_unused_aside(
    configs: dict[str, str], before: Mapping[str, str], given: Container[str]
) -> None:
    """Moves each value that a diskless topic cannot have to its `aquifer.unused.` key, in place.

    For example, a user asks for a plain topic with `unclean.leader.election.enable=true`, and the
    cluster makes the topic diskless. Kafka would accept that request, so the value is stored
    without effect instead of being refused.

    If the user made the topic diskless, a value is moved only if its key was set aside before.
    """
    is_diskless_implied = _IMPLIED_MARKERS[DISKLESS_ENABLE] in configs
    for key, unused_key in _UNUSED.items():
        if key in given:
            # The change sets or deletes the key, which replaces any value that was set aside.
            configs.pop(unused_key, None)
        forbidden_value = "false" if DISKLESS_VALUES[key] else "true"
        is_forbidden = configs.get(key, "").strip().lower() == forbidden_value
        if is_forbidden and (is_diskless_implied or unused_key in before):
            configs[unused_key] = configs.pop(key)


def _keep_factor(configs: dict[str, str], before: Mapping[str, str]) -> None:
    """Carries the declared replication factor over from `before` if `configs` lacks it, in place.

    A request that replaces all configs would otherwise lose the factor. The factor is dropped if
    the topic is neither coordinated nor being converted, as after a cancelled conversion.
    """
    text = configs.pop(REPLICATION_FACTOR, before.get(REPLICATION_FACTOR))
    if text is not None and _has_factor(configs):
        configs[REPLICATION_FACTOR] = text
        # An invalid factor is refused only if this change sets it, not if it was stored already.
        if declared_factor(configs) is None and text != before.get(REPLICATION_FACTOR):
            raise refusal(REPLICATION_FACTOR, text, f"must be between 1 and {REPLICAS.most}")


def _keep_link(configs: dict[str, str], before: Mapping[str, str]) -> None:
    """Carries a topic's link over from `before`, in place, and refuses a request that changes the link."""
    if link_of(configs) not in (None, link_of(before)):
        raise refusal(LINKED, configs[LINKED], "the cluster manages this config; remove it")
    if link_of(before):
        configs[LINKED] = before[LINKED]


def _keep_protection(configs: dict[str, str], before: Mapping[str, str]) -> None:
    """Carries the `PROTECTED` key over from `before`, in place, and refuses a request that changes it."""
    if configs.get(PROTECTED) not in (None, before.get(PROTECTED)):
        raise refusal(PROTECTED, configs[PROTECTED], "the cluster manages this config; remove it")
    if PROTECTED in before:
        configs[PROTECTED] = before[PROTECTED]


def _has_factor(stored: Mapping[str, str]) -> bool:
    return is_coordinated(stored) or conversion_of(stored) is not None


def _may_be_added(key: str, stored: Mapping[str, str]) -> bool:
    """Whether the cluster itself could have added `key` to a topic with these configs."""
    if key == REMOTE_STORAGE_ENABLE:
        return may_have_placeholders(stored)
    return key == EXPIRATION_PAUSED
