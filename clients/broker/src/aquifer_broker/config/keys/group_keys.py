"""Broker keys and group configs of consumer groups (KIP-848) and share groups (KIP-932)."""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from aquifer_core.config.definitions import (
    INT_MAX,
    ConfigType,
    Definition,
    at_least,
    between,
    define,
    each_of,
    not_empty,
    one_of,
    refusal,
)
from aquifer_core.config.kinds import boolean, positive_int, string, string_list

# Maps a group config to its default, lower limit, upper limit and description. The default and the
# two limits each have a broker key.
_BOUNDED: Final = {
    "consumer.session.timeout.ms": (
        45_000,
        45_000,
        60_000,
        "A consumer that sends no heartbeat for this long is removed from its group.",
    ),
    "consumer.heartbeat.interval.ms": (5_000, 5_000, 15_000, "Heartbeat interval of consumers."),
    "share.session.timeout.ms": (
        45_000,
        45_000,
        60_000,
        "A share consumer that sends no heartbeat for this long is removed from its group.",
    ),
    "share.heartbeat.interval.ms": (5_000, 5_000, 15_000, "Heartbeat interval of share consumers."),
    "share.record.lock.duration.ms": (
        30_000,
        15_000,
        60_000,
        (
            "How long a share consumer has to acknowledge a record before the record is delivered "
            "again."
        ),
    ),
    "share.delivery.count.limit": (
        5,
        2,
        10,
        (
            "Number of delivery attempts after which a share group archives a record and stops "
            "delivering it."
        ),
    ),
    "share.partition.max.record.locks": (
        2_000,
        100,
        4_000,
        (
            "How many offsets a share group may read ahead in a partition. The count starts at "
            "the oldest record whose delivery is not complete."
        ),
    ),
}
_DURATION: Final = re.compile(
    r"by_duration:(?i:P(?=.)(?:(\d{1,9})D)?(?:T(?=.)(?:(\d{1,9})H)?(?:(\d{1,9})M)?(?:(\d{1,12}(?:\.\d+)?)S)?)?)"
)


def reset_duration_ms(strategy: str) -> int | None:
    """The ISO 8601 duration in `by_duration:PnDTnHnMn.nS`; None for any other text."""
    if (match := _DURATION.fullmatch(strategy)) is None:
        return None
    days, hours, minutes, seconds = map(float, match.groups("0"))
    return round((((days * 24 + hours) * 60 + minutes) * 60 + seconds) * 1000)


def _reset_strategy(value: str) -> str | None:
    if value in ("earliest", "latest") or reset_duration_ms(value) is not None:
        return None
    return "must be earliest, latest or a duration such as by_duration:PT1H"


def _limit_key(name: str, limit: str) -> str:
    """Returns the broker key for a group config's `min` or `max`, such as `group.share.min.session.timeout.ms`."""
    return "group." + name.replace(".", f".{limit}.", 1)


def _bounded_keys() -> Iterator[Definition]:
    """Yields the broker keys for the default, the minimum and the maximum of each config in `_BOUNDED`."""
    for name, (default, low, high, doc) in _BOUNDED.items():
        valid = between(2, 25) if name == "share.delivery.count.limit" else at_least(1)
        for key, value, text in (
            (f"group.{name}", default, doc),
            (_limit_key(name, "min"), low, f"Lower limit of the group config `{name}`."),
            (_limit_key(name, "max"), high, f"Upper limit of the group config `{name}`."),
        ):
            yield define(key, ConfigType.INT, value, text, validator=valid)


GROUP_BROKER_DEFINITIONS: Final = (
    *_bounded_keys(),
    string_list(
        "group.consumer.assignors",
        ("uniform", "range"),
        (
            "Server-side partition assignors from which consumers may choose. The first one is "
            "the default."
        ),
        validator=lambda names: not_empty(names) or each_of("uniform", "range")(names),
    ),
    positive_int(
        "group.consumer.max.size", INT_MAX, "Maximum number of members in a consumer group."
    ),
    define(
        "group.share.max.size",
        ConfigType.INT,
        200,
        "Maximum number of members in a share group.",
        validator=between(1, 1000),
    ),
    positive_int(
        "group.share.max.share.sessions", 2_000, "Maximum number of share sessions on this broker."
    ),
)

GROUP_DEFINITIONS: Final = {
    definition.name: definition
    for definition in (
        *(
            define(name, ConfigType.INT, default, doc, synonyms=(f"group.{name}",))
            for name, (default, _, _, doc) in _BOUNDED.items()
        ),
        string(
            "share.auto.offset.reset",
            "latest",
            "Where a share group starts in a partition.",
            validator=_reset_strategy,
        ),
        string(
            "share.isolation.level",
            "read_uncommitted",
            "Whether records of open and aborted transactions are delivered.",
            validator=one_of("read_uncommitted", "read_committed"),
        ),
        boolean(
            "share.renew.acknowledge.enable", True, "Whether consumers may renew acquisition locks."
        ),
    )
}

_NO_STREAMS_GROUPS: Final = (
    "streams groups are not supported; run Kafka Streams with group.protocol=classic"
)


def group_value(name: str, configs: Mapping[str, str], broker: Mapping[str, Any]) -> Any:
    """A group's config, or else the broker's default."""
    definition = GROUP_DEFINITIONS[name]
    if name in configs:
        return definition.parse(configs[name])
    return broker.get(f"group.{name}", definition.default)


def check_group_configs(configs: Mapping[str, str], broker: Mapping[str, Any]) -> None:
    """Validates a group's configs together with the broker's defaults and limits.

    Raises:
        InvalidConfigurationError: names key, value and remedy.
    """
    for name, text in configs.items():
        if name.startswith("streams."):
            raise refusal(name, text, _NO_STREAMS_GROUPS)
        if name not in GROUP_DEFINITIONS:
            raise refusal(name, text, f"the group configs are {', '.join(GROUP_DEFINITIONS)}")
        value = group_value(name, configs, broker)
        if name in _BOUNDED:
            low, high = _limit_key(name, "min"), _limit_key(name, "max")
            check_range = between(broker[low], broker[high])
            if remedy := check_range(value):
                raise refusal(name, text, f"{remedy} ({low}, {high})")
    for kind in ("consumer", "share"):
        name = f"{kind}.heartbeat.interval.ms"
        interval_ms = group_value(name, configs, broker)
        if interval_ms >= group_value(f"{kind}.session.timeout.ms", configs, broker):
            key = name if name in configs else f"group.{name}"
            raise refusal(key, str(interval_ms), "it must be below the session timeout")
