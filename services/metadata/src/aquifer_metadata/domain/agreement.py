"""Decides when the cluster adopts a new default for a config that deletes records.

All registered brokers must have the new value. That is not enough, because stateless brokers with
the old value leave no registration behind when they crash or restart. So the change must also be
harmless or deliberate. Until the cluster adopts a value, its default carries a *dispute*: a text
that says how the values differ.

A broker *states* a default if it sets the default explicitly, in its file or by a dynamic config.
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
    """Returns each broker's default of the topic config `key` as text, by broker id."""
    built_in = TOPIC_DEFINITIONS[key].default
    return {
        broker_id: default_text(stated.get(key, built_in))
        for broker_id, stated in brokers.stated.items()
    }


def edited_keys(before: BrokerDefaults, after: BrokerDefaults) -> list[str]:
    """Returns the record-deleting configs whose stated default has changed on any broker.

    Only the brokers that are in both `before` and `after` are compared.
    """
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
    """Returns the cluster's new default for `key`; None until a broker has reported a value.

    While the brokers have different values, the current default stays and carries a dispute. A
    cluster without a default then takes the value that deletes least.

    A value that all brokers share is adopted if the change is deliberate, affects no topic, or
    deletes nothing that the current default keeps. Otherwise the current default stays, with a
    dispute.

    Args:
        key: The topic config.
        current: The cluster's default so far, if it has one.
        brokers: The defaults of the registered brokers.
        trigger: Why the defaults are compared.
        is_relied_on: The cluster's default of `key` decides what some topic deletes.
    """
    if not (values := values_of(key, brokers)):
        # Without brokers, the current value stays and its dispute is dropped.
        return current and ClusterDefault(key=key, value=current.value)
    distinct = sorted(set(values.values()))
    safest = next(
        (value for value in distinct if all(_keeps_all(key, value, other) for other in distinct)),
        distinct[0],
    )
    value_in_force = safest if current is None else current.value
    if len(distinct) > 1:
        return ClusterDefault(key=key, value=value_in_force, dispute=_described(values))
    common_value = distinct[0]
    # An operator has just edited the default, or has set it in the cluster-wide dynamic config.
    is_set_by_operator = key in trigger.edited or key in brokers.shared
    # Omitting the setting does not count as deliberate: the broker's file may come from a template.
    is_stated_by_all = all(key in stated for stated in brokers.stated.values())
    # The waiting time lets restarting brokers with the old value register again.
    is_deliberate = is_set_by_operator or (is_stated_by_all and trigger.has_waited)
    if is_deliberate or not is_relied_on or _keeps_all(key, common_value, value_in_force):
        return ClusterDefault(key=key, value=common_value)
    return ClusterDefault(
        key=key,
        value=value_in_force,
        dispute=f"{_described(values)}, but {value_in_force or 'none'} on brokers that have left",
        # The dispute will end by itself if only the waiting time is still running.
        is_changing=is_stated_by_all and trigger.is_awaited,
    )


def _keeps_all(key: str, value: str, other: str) -> bool:
    """Returns whether `value` of the config `key` deletes nothing that `other` keeps.

    Except for `cleanup.policy`, the values are limits, and -1 means unlimited.
    """
    if key == "cleanup.policy":
        # Each policy deletes records, so `value` may have only policies that `other` has too.
        return set(value.split(",")) <= {"", *other.split(",")}
    if value in (other, "-1"):
        return True
    if not value or not other:
        return False  # An unset limit cannot be compared with a number.
    return 0 <= int(other) <= int(value)


def _described(values: Mapping[int, str]) -> str:
    """Says which brokers have which value, as in "1000 on brokers 1, 2 and 5 on broker 3"."""
    brokers_by_value = defaultdict(list)
    for broker_id, value in values.items():
        brokers_by_value[value].append(str(broker_id))
    descriptions = []
    for value, ids in brokers_by_value.items():
        plural = "s" if len(ids) > 1 else ""
        named = ", ".join(ids[:_NAMED_BROKERS])
        others = " and others" if len(ids) > _NAMED_BROKERS else ""
        descriptions.append(f"{value or 'none'} on broker{plural} {named}{others}")
    return " and ".join(descriptions)
