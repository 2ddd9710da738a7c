"""Incremental changes to topic and broker configs."""

from collections.abc import Mapping, Sequence

from aquifer_core.bounds.stored import LIST_CHANGES
from aquifer_core.cluster_metadata.topology import ConfigChange, ConfigOperation
from aquifer_core.config.definitions import ConfigType
from aquifer_core.config.linked import is_being_copied, link_of
from aquifer_core.config.sizes import check_value_size
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_core.errors import InvalidConfigurationError
from aquifer_core.text.escaping import shortened

LIST_OPERATIONS = (ConfigOperation.APPEND, ConfigOperation.SUBTRACT)
_LISTS = frozenset(
    name
    for definition in TOPIC_DEFINITIONS.values()
    if definition.type is ConfigType.LIST
    for name in (definition.name, *definition.synonyms)
)


def list_items(value: str) -> list[str]:
    """The items of a list value."""
    return [item.strip() for item in value.split(",") if item.strip()]


def apply_changes(current: Mapping[str, str], changes: Sequence[ConfigChange]) -> dict[str, str]:
    """Applies config changes. Appending a present item or removing an absent one is a no-op.

    Raises:
        InvalidConfigurationError: APPEND or SUBTRACT on a setting that is not a list, or a value is missing.
        InvalidRequestError: Too many changes edit lists.
    """
    LIST_CHANGES.check(sum(change.operation in LIST_OPERATIONS for change in changes))
    configs = dict(current)
    for change in changes:
        if change.operation is ConfigOperation.DELETE:
            configs.pop(change.key, None)
            continue
        if change.value is None:
            raise _refused(change.key, "has no value; provide one or delete the setting")
        if change.operation is ConfigOperation.SET:
            configs[change.key] = change.value
        elif change.key in _LISTS:
            configs[change.key] = _edited_list(configs.get(change.key, ""), change)
            check_value_size(configs[change.key], current.get(change.key, ""))
        else:
            raise _refused(change.key, "is not a list; set it instead")
    return configs


def own_configs(configs: Mapping[str, str]) -> dict[str, str]:
    """The configs of a linked topic that do not come from its source."""
    return {key: value for key, value in configs.items() if key.startswith("aquifer.")}


def check_link_followed(name: str, before: Mapping[str, str], after: Mapping[str, str]) -> None:
    """Raises `InvalidConfigurationError` for a change of a config that a link takes from its source."""
    if (linked := link_of(before)) and is_being_copied(before):
        changed = dict(before.items() ^ after.items())
        if changed != own_configs(changed):
            raise InvalidConfigurationError(linked.refusal(name))


def _edited_list(value: str, change: ConfigChange) -> str:
    """Returns a comma-separated list after an APPEND or a SUBTRACT of the items in `change`."""
    items = list_items(value)
    given = list_items(change.value or "")
    if change.operation is ConfigOperation.APPEND:
        present = set(items)
        return ",".join([*items, *(item for item in given if item not in present)])
    removed = set(given)
    return ",".join(item for item in items if item not in removed)


def _refused(key: str, problem: str) -> InvalidConfigurationError:
    key = shortened(key)
    return InvalidConfigurationError(f"{key} {problem}", metadata={"key": key})
