"""Every setting of a topic, with the place that its value comes from."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from aquifer_core.cluster_metadata.defaults import relies_on
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.config.conversion import conversion_of
from aquifer_core.config.declared import declared_configs
from aquifer_core.config.topic import TOPIC_DEFINITIONS

from aquifer_admin.cluster.retention import parsed_defaults, read_default_properties
from aquifer_admin.services.metadata import Metadata, Snapshot


class Source(StrEnum):
    """Where a setting's value comes from, in order of precedence."""

    TOPIC = "set on the topic"
    IMPLIED = "set by the cluster"
    DYNAMIC_BROKER = "dynamic setting of a broker"
    DYNAMIC_CLUSTER = "dynamic setting of all brokers"
    BROKER_FILE = "broker's properties file"
    AGREED = "last agreed by the brokers"
    DEFAULT = "default"


@dataclass(frozen=True, slots=True, kw_only=True)
class Setting:
    """One config of a topic.

    Attributes:
        value: None if it is unset or secret.
        broker_property: the name under which brokers have it, if it comes from them.
        warning: why the value may not be the one in force.
    """

    name: str
    value: str | None
    source: Source
    broker_property: str | None = None
    warning: str | None = None


async def read_topic_settings(
    metadata: Metadata, snapshot: Snapshot, topic: TopicInfo
) -> list[Setting]:
    """Lists the settings of a topic of the broker nodes, by name. A viewer's token is enough."""
    return topic_settings(snapshot, topic, await read_default_properties(metadata, snapshot))


def topic_settings(
    snapshot: Snapshot, topic: TopicInfo, properties: Mapping[str, tuple[str, str | None]]
) -> list[Setting]:
    """Returns every setting of a topic with its value and the value's source, sorted by name.

    `properties` maps each broker property that sets a topic default to its value and scope, as
    `read_default_properties` returns them.
    """
    # `stored` has the configs that a user has set (`declared`), and those that the cluster added.
    declared, stored = declared_configs(topic.configs), topic.configs
    broker_defaults = parsed_defaults(properties)
    # The defaults that all brokers last agreed on take precedence over one broker's own.
    effective_defaults = parsed_defaults(properties, snapshot.defaults)
    # The warnings about defaults that this topic relies on, and on which the brokers disagree.
    disputes = {
        default.key: default.dispute
        for default in snapshot.defaults
        if default.dispute and relies_on(default.key, stored, snapshot.defaults)
    }

    def setting(name: str) -> Setting:
        """Takes the value that a user set, or else one that the cluster added, or else the default."""
        if name in declared:
            is_overridden = stored.get(name) != declared[name]
            if is_overridden and conversion_of(stored) is None:
                warning = "It has no effect, because the cluster has made the topic coordinated."
                return Setting(
                    name=name, value=declared[name], source=Source.TOPIC, warning=warning
                )
            return Setting(name=name, value=declared[name], source=Source.TOPIC)
        if name in stored:
            return Setting(name=name, value=stored[name], source=Source.IMPLIED)
        definition = TOPIC_DEFINITIONS[name]
        value = _text(effective_defaults.get(name, definition.default))
        synonym = next((given for given in definition.synonyms if given in properties), None)
        if value != _text(broker_defaults.get(name, definition.default)):
            # The broker's properties give another value, so this is the one that brokers agreed on.
            source, synonym = Source.AGREED, None
        elif synonym is None:
            source = Source.DEFAULT
        else:
            _, scope = properties[synonym]
            source = _source_of(scope)
        return Setting(
            name=name,
            value=value,
            source=source,
            broker_property=synonym,
            warning=disputes.get(name),
        )

    return list(map(setting, sorted({*TOPIC_DEFINITIONS, *declared})))


def _source_of(scope: str | None) -> Source:
    """Maps a property's scope to its source: None is the file, "" all brokers, and an id one broker."""
    if scope is None:
        return Source.BROKER_FILE
    return Source.DYNAMIC_BROKER if scope else Source.DYNAMIC_CLUSTER


def _text(value: Any) -> str | None:
    if isinstance(value, tuple | frozenset):
        return ",".join(sorted(value))
    if isinstance(value, bool):
        return str(value).lower()
    return None if value is None else str(value)
