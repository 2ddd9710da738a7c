"""Decides when the cluster adopts a new default for a config that deletes records.

All registered brokers must have the new value. That is not enough, because the stateless brokers
that had the old one leave no registration behind when they crash or restart: the change must also
be harmless, or deliberate.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from aquifer_core.cluster_metadata.defaults import DELETING_KEYS, ClusterDefault, default_text
from aquifer_core.config.topic import TOPIC_DEFINITIONS

from aquifer_metadata.domain.broker_defaults import BrokerDefaults

_NAMED_BROKERS: Final = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Trigger:
    """Why the defaults are compared.

    Attributes:
        edited: The keys that an operator has just changed on a registered broker.
        is_awaited: The last broker came or left in an orderly way, which started a waiting time.
        has_waited: That waiting time has ended.
    """

    edited: Collection[str] = ()
    is_awaited: bool = False
    has_waited: bool = False


def values_of(key: str, brokers: BrokerDefaults) -> dict[int, str]:
    """Each broker's default of a topic config."""
    built_in = TOPIC_DEFINITIONS[key].default
    return {
        broker_id: default_text(stated.get(key, built_in))
        for broker_id, stated in brokers.stated.items()
    }


def edited_keys(before: BrokerDefaults, after: BrokerDefaults) -> list[str]:
    """Returns the keys whose value has changed on a broker that is in both."""
    return [
        key
        for key in DELETING_KEYS
        if any(
            after.stated.get(broker_id, stated).get(key) != stated.get(key)
            for broker_id, stated in before.stated.items()
        )
    ]


def agree(
    key: str,
    current: ClusterDefault | None,
    brokers: BrokerDefaults,
    trigger: Trigger,
    *,
    is_relied_on: bool,
) -> ClusterDefault | None:
    """Returns the cluster's new default for a key; None until a broker has reported one."""
    if not (values := values_of(key, brokers)):
        return current and ClusterDefault(key=key, value=current.value)
    distinct = sorted(set(values.values()))
    safest = next(
        (value for value in distinct if all(_keeps_all(key, value, other) for other in distinct)),
        distinct[0],
    )
    agreed = safest if current is None else current.value
    if len(distinct) > 1:
        return ClusterDefault(key=key, value=agreed, dispute=_described(values))
    # A file that merely omits the setting may come from a template.
    is_stated = all(key in stated for stated in brokers.stated.values())
    is_deliberate = (
        key in trigger.edited or key in brokers.shared or (is_stated and trigger.has_waited)
    )
    if is_deliberate or not is_relied_on or _keeps_all(key, safest, agreed):
        return ClusterDefault(key=key, value=safest)
    return ClusterDefault(
        key=key,
        value=agreed,
        dispute=f"{_described(values)}, but {agreed or 'none'} on brokers that have left",
        is_changing=is_stated and trigger.is_awaited,
    )


def _keeps_all(key: str, value: str, other: str) -> bool:
    """Whether a value deletes nothing that the other keeps."""
    if key == "cleanup.policy":
        return set(value.split(",")) <= {"", *other.split(",")}
    if value in (other, "-1"):
        return True
    return bool(value and other) and 0 <= int(other) <= int(value)


def _described(values: Mapping[int, str]) -> str:
    holders = defaultdict(list)
    for broker_id, value in values.items():
        holders[value].append(str(broker_id))
    return " and ".join(
        (
            f"{value or 'none'} on broker{'s' if len(ids) > 1 else ''} "
            f"{', '.join(ids[:_NAMED_BROKERS])}{' and others' if len(ids) > _NAMED_BROKERS else ''}"
        )
        for value, ids in holders.items()
    )
