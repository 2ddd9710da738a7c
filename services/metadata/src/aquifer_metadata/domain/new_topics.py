"""The partition count and replication factor of new topics."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from aquifer_core.cluster_metadata.defaults import DEFAULT_REPLICATION_FACTOR, NUM_PARTITIONS
from aquifer_core.cluster_metadata.topology import BrokerInfo, NewTopic
from aquifer_core.config.declared import declared_factor, with_factor

from aquifer_metadata.domain.broker_defaults import BrokerDefaults


@dataclass(frozen=True, slots=True, kw_only=True)
class DefaultCount:
    """A default partition count or replication factor.

    It is not certain if there are no brokers, or if a broker has not reported its value.
    """

    value: int
    is_certain: bool


def configs_with_factor(new: NewTopic, default: int) -> Mapping[str, str]:
    """Returns a new topic's configs, with its replication factor recorded if it is coordinated.

    A coordinated topic has no replicas, so the factor only decides how many replicas it shows to
    clients. The factor is the request's own, or else the cluster's `default`. `with_factor` leaves
    the configs of other kinds of topic as they are.
    """
    # With a manual assignment, the factor is the number of the first partition's replicas.
    factor = next(map(len, new.assignments.values()), new.replication_factor)
    if factor != -1:  # As in Kafka, -1 asks for the default.
        return with_factor(new.configs, factor)
    # A default of 1 is not recorded, so that the topic can show a replica in every zone. A restored
    # topic already has a factor in its configs, and keeps it.
    if default == 1 or declared_factor(new.configs):
        return new.configs
    return with_factor(new.configs, default)


def default_counts(
    brokers: Collection[BrokerInfo], defaults: BrokerDefaults, overrides: Mapping[str, int | None]
) -> dict[str, DefaultCount]:
    """Returns the default partition count and replication factor, by property name.

    Each default is the metadata service's override, or else the highest value among the registered
    brokers, including stopped ones. Taking the highest means that one broker without the setting
    cannot lower the replication factor of new topics. Stateless brokers keep no replicas, so they
    decide the replication factor only if no broker has a disk.
    """

    def count(key: str, deciding: Collection[BrokerInfo]) -> DefaultCount:
        if override := overrides.get(key):
            return DefaultCount(value=override, is_certain=True)
        # The value is None for a broker that has not reported one.
        values = [defaults.count_of(broker.broker_id, key) for broker in deciding]
        return DefaultCount(
            value=max(filter(None, values), default=1), is_certain=bool(values) and all(values)
        )

    with_disk = [broker for broker in brokers if not broker.is_stateless]
    return {
        NUM_PARTITIONS: count(NUM_PARTITIONS, brokers),
        DEFAULT_REPLICATION_FACTOR: count(DEFAULT_REPLICATION_FACTOR, with_disk or brokers),
    }
