"""The partition count and replication factor of new topics."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from aquifer_core.cluster_metadata.defaults import DEFAULT_REPLICATION_FACTOR, NUM_PARTITIONS
from aquifer_core.cluster_metadata.topology import BrokerInfo, NewTopic
from aquifer_core.config.declared import declared_factor, with_factor

from aquifer_metadata.domain.broker_defaults import BrokerDefaults


@dataclass(frozen=True, slots=True, kw_only=True)
class DefaultCount:
    """A default count. It is not certain without brokers, or if a broker has not reported its value."""

    value: int
    is_certain: bool


def configs_with_factor(new: NewTopic, default: int) -> Mapping[str, str]:
    """The configs of a new topic, with its replication factor if it is coordinated.

    A default of 1 is not recorded, so that the topic can show a replica in every zone. A restored
    topic keeps its factor.
    """
    factor = next(map(len, new.assignments.values()), new.replication_factor)
    if factor != -1:
        return with_factor(new.configs, factor)
    if default == 1 or declared_factor(new.configs):
        return new.configs
    return with_factor(new.configs, default)


def default_counts(
    brokers: Collection[BrokerInfo], defaults: BrokerDefaults, overrides: Mapping[str, int | None]
) -> dict[str, DefaultCount]:
    """Returns both defaults by property name: the service's override, or else the highest value of a registered broker.

    A broker that omits a setting, or is stopped, thus never costs a topic its replicas. Stateless brokers
    keep no replicas, so they decide the replication factor only if no broker has a disk.
    """

    def count(key: str, deciding: Collection[BrokerInfo]) -> DefaultCount:
        if override := overrides.get(key):
            return DefaultCount(value=override, is_certain=True)
        values = [defaults.count_of(broker.broker_id, key) for broker in deciding]
        return DefaultCount(
            value=max(filter(None, values), default=1), is_certain=bool(values) and all(values)
        )

    with_disk = [broker for broker in brokers if not broker.is_stateless]
    return {
        NUM_PARTITIONS: count(NUM_PARTITIONS, brokers),
        DEFAULT_REPLICATION_FACTOR: count(DEFAULT_REPLICATION_FACTOR, with_disk or brokers),
    }
