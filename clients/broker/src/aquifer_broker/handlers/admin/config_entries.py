"""Builds the configuration entries of CreateTopics and DescribeConfigs responses.

A *layer* is one source's value for a config, such as the topic's, a broker's or the default. A
config's layers are listed from the highest precedence to the lowest: the first is in force, and all
of them are reported as Kafka's synonyms.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from aquifer_core.bounds.stored import CONFIG_VALUE, size_of
from aquifer_core.cluster_metadata.metadata_topic import STATE_CONFIG
from aquifer_core.config.declared import declared_configs, described_configs
from aquifer_core.config.definitions import ConfigType, Definition
from aquifer_core.config.topic import TOPIC_DEFINITIONS
from aquifer_core.errors import InvalidConfigurationError

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.config.broker_config import BrokerConfig
from aquifer_broker.config.config_text import config_text
from aquifer_broker.config.keys.broker_keys import BROKER_DEFINITIONS
from aquifer_broker.config.keys.connection_keys import listener_limit_definition
from aquifer_broker.config.keys.group_keys import GROUP_DEFINITIONS
from aquifer_broker.log.config import parse_server_defaults
from aquifer_broker.protocol.messages.responses import DescribeConfigsResourceResult


class _Source(IntEnum):
    """Kafka's `DescribeConfigsResponse.ConfigSource`."""

    TOPIC = 1
    DYNAMIC_BROKER = 2
    DYNAMIC_DEFAULT_BROKER = 3
    STATIC_BROKER = 4
    DEFAULT = 5
    GROUP = 8


_TYPE_NUMBERS: Final[Mapping[ConfigType, int]] = {
    ConfigType.BOOLEAN: 1,
    ConfigType.STRING: 2,
    ConfigType.INT: 3,
    ConfigType.LONG: 5,
    ConfigType.DOUBLE: 6,
    ConfigType.LIST: 7,
    ConfigType.CLASS: 8,
}
_MIN_PLAIN_DOUBLE: Final = 0.001
_Layer = tuple[_Source, str, str | None]
"""A source, the config's name in that source, and its value."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Dynamic:
    """Dynamic broker settings: per-broker and cluster-wide."""

    own: Mapping[str, str]
    cluster_wide: Mapping[str, str]

    def layers(self, names: Sequence[str]) -> Iterator[_Layer]:
        """The entries for the given names, highest precedence first."""
        for source, values in (
            (_Source.DYNAMIC_BROKER, self.own),
            (_Source.DYNAMIC_DEFAULT_BROKER, self.cluster_wide),
        ):
            yield from ((source, name, values[name]) for name in names if name in values)


def topic_entries(
    config: BrokerConfig,
    dynamic: Dynamic,
    configs: Mapping[str, str],
    wanted: Iterable[str] | None = None,
    *,
    as_given: bool = False,
) -> list[DescribeConfigsResourceResult]:
    """Returns the entries of a topic whose stored configs are `configs`.

    `wanted` names the configs to include; None means all. Only what a user has set is reported as
    the topic's own. With `as_given`, values keep their spelling, as in Kafka's CreateTopics
    response.
    """
    names = set(wanted) if wanted is not None else None
    set_by_user = declared_configs(configs)
    kind_defaults = kind_of(configs).shown_defaults()
    in_force = described_configs(configs)
    entries = []
    for name, definition in TOPIC_DEFINITIONS.items():
        if names is None or name in names:
            layers = _topic_layers(config, dynamic, set_by_user, definition)
            if name in in_force and name not in set_by_user:
                # The cluster has added this value to the topic, so it is shown as the default.
                layers = [(_Source.DEFAULT, name, in_force[name])]
            if name in kind_defaults:
                # This kind of topic has a default of its own, which replaces the brokers' layers.
                topic_layers = [layer for layer in layers if layer[0] is _Source.TOPIC]
                layers = [*topic_layers, (_Source.DEFAULT, name, kind_defaults[name])]
            entries.append(_entry(definition, layers, read_only=False, as_given=as_given))
    # Configs without a definition are reported as free-form strings.
    for name in sorted(set_by_user.keys() - TOPIC_DEFINITIONS.keys() - {STATE_CONFIG}):
        # Stored by 0.2.0: a name may be too long for a response, and is then left out.
        if (names is None or name in names) and size_of(name) <= CONFIG_VALUE.most:
            definition = Definition(name, ConfigType.STRING, None, "A free-form config.")
            layers = [(_Source.TOPIC, name, set_by_user[name])]
            entries.append(_entry(definition, layers, read_only=False, as_given=True))
    return entries


def broker_entries(
    config: BrokerConfig,
    dynamic: Dynamic,
    wanted: Iterable[str] | None = None,
    *,
    as_given: bool = False,
) -> list[DescribeConfigsResourceResult]:
    """Returns the entries of this broker's configs.

    The order of precedence is its own dynamic configs, the cluster-wide ones, its properties, and
    the defaults. `wanted` names the configs to include; None means all. With `as_given`, values
    keep their spelling, as in Kafka's report of the cluster-wide configs.
    """
    names = set(wanted) if wanted is not None else None
    entries = []
    configured = {**config.properties, **dynamic.cluster_wide, **dynamic.own}
    automatic_defaults: dict[str, object] = {}
    if config.is_stateless:
        # A stateless broker gets these values when it starts. They are shown as its defaults.
        automatic_defaults = {
            "node.id": config.node_id,
            "log.dirs": tuple(map(str, config.log_dirs)),
        }
    # A connection limit for a single listener has no fixed name, so it is listed only if it is set.
    listener_definitions = filter(None, map(listener_limit_definition, configured))
    for definition in (*BROKER_DEFINITIONS, *listener_definitions):
        name = definition.name
        if names is not None and name not in names:
            continue
        layers = list(dynamic.layers((name,)))
        layers.extend(
            (_Source.STATIC_BROKER, given, config.properties[given])
            for given in (name, *definition.aliases)
            if given in config.properties
        )
        layers.append(
            (_Source.DEFAULT, name, config_text(automatic_defaults.get(name, definition.default)))
        )
        entries.append(
            _entry(definition, layers, read_only=not definition.dynamic, as_given=as_given)
        )
    return entries


def group_entries(
    config: BrokerConfig, configs: Mapping[str, str], wanted: Container[str] | None
) -> list[DescribeConfigsResourceResult]:
    """Returns the entries of a group's configs that are in `wanted`, or of all if it is None."""
    entries = []
    for name, definition in GROUP_DEFINITIONS.items():
        if wanted is None or name in wanted:
            layers: list[_Layer] = [(_Source.GROUP, name, configs[name])] if name in configs else []
            layers += [
                (_Source.STATIC_BROKER, key, config.properties[key])
                for key in definition.synonyms
                if key in config.properties
            ]
            layers.append((_Source.DEFAULT, name, config_text(definition.default)))
            entries.append(_entry(definition, layers, read_only=False))
    return entries


def _topic_layers(
    config: BrokerConfig, dynamic: Dynamic, configs: Mapping[str, str], definition: Definition
) -> list[_Layer]:
    """Returns a topic config's layers: the topic's, the dynamic and static brokers', the default."""
    name = definition.name
    synonyms = definition.synonyms
    layers: list[_Layer] = [(_Source.TOPIC, name, configs[name])] if name in configs else []
    layers.extend(dynamic.layers(synonyms))
    for synonym in synonyms:
        if synonym in config.properties:
            text = config.properties[synonym]
            # A synonym in hours or minutes is reported in the topic config's unit. Parsing converts
            # it: `log.retention.hours` sets the attribute `retention_ms`, for example.
            parsed = parse_server_defaults({synonym: text})
            value = getattr(parsed, name.replace(".", "_"), text)
            layers.append((_Source.STATIC_BROKER, synonym, config_text(value)))
            break
    layers.append((_Source.DEFAULT, name, config_text(definition.default)))
    return layers


def _canonical(definition: Definition, text: str) -> str | None:
    """Returns a value as Kafka spells it. An invalid stored value is returned as it is."""
    with suppress(InvalidConfigurationError):
        value = definition.parse(text)
        # Java writes 0.0001 as 1.0E-4, and Python does not. Users declare configs in both
        # spellings, so a number below 0.001 keeps the spelling in which it was given.
        if isinstance(value, float) and 0 < value < _MIN_PLAIN_DOUBLE:
            return text.strip()
        return config_text(value)
    return text


def _entry(
    definition: Definition, layers: list[_Layer], *, read_only: bool, as_given: bool = False
) -> DescribeConfigsResourceResult:
    """Returns the response entry of one config, whose value is that of its first layer.

    The value gets Kafka's spelling unless `as_given` is set. Sensitive values are left out.
    """
    source, name, value = layers[0]
    if value is not None and not as_given:
        value = _canonical(definition, value)
    if source in (_Source.TOPIC, _Source.GROUP):
        # The synonym for a topic's or group's own value gets the same spelling as the entry.
        layers = [(source, name, value), *layers[1:]]
    return {
        "name": definition.name,
        "value": None if definition.sensitive else value,
        "read_only": read_only,
        "config_source": source,
        "is_sensitive": definition.sensitive,
        "synonyms": [
            {"name": name, "value": None if definition.sensitive else text, "source": layer}
            for layer, name, text in layers
        ],
        "config_type": _TYPE_NUMBERS[definition.type],
        "documentation": definition.doc,
    }
