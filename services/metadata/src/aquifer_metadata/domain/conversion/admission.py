"""Checks whether a conversion can begin or be cancelled. `check_topic_configs` has the rules on configs."""

from collections.abc import Container, Iterable

from aquifer_core.cluster_metadata.internal_topics import INTERNAL_TOPICS
from aquifer_core.cluster_metadata.metadata_topic import STATE_CONFIG
from aquifer_core.cluster_metadata.topology import CONVERSION_FEATURE, BrokerInfo, TopicInfo
from aquifer_core.config.definitions import refusal
from aquifer_core.config.topic import DISKLESS_MODE

from aquifer_metadata.domain.conversion.ports import ConversionStatus


def check_convertible(topic: TopicInfo, brokers: Iterable[BrokerInfo]) -> None:
    """Raises `InvalidConfigurationError` for an internal topic, or if a broker could not take part."""
    if topic.name in INTERNAL_TOPICS or STATE_CONFIG in topic.configs:
        remedy = f"{topic.name} is an internal topic, which cannot be converted; leave it as it is"
        raise refusal(DISKLESS_MODE, "coordinator", remedy)
    if problem := broker_problem(topic, brokers):
        raise refusal(DISKLESS_MODE, "coordinator", problem)


def check_copies_redundant(now: ConversionStatus, tiered: Container[int]) -> None:
    """Checks that a cancellation loses no records when it deletes the topic's remote segments.

    Args:
        now: The present status of the topic's conversion.
        tiered: The partitions that have a finished remote segment.

    Raises:
        InvalidConfigurationError: The brokers' disks are not known to hold the whole log of one of
            these partitions.
    """
    unproven = [
        partition.partition
        for partition in now.topic.partitions
        if partition.partition in tiered and not now.has_whole_log(partition)
    ]
    if unproven:
        remedy = (
            f"cancelling would delete the segments of partition {unproven[0]}, and not every replica is known to have"
            " those records; let the conversion finish, or retry if a leader has just changed"
        )
        raise refusal(DISKLESS_MODE, "leader", remedy)


def broker_problem(topic: TopicInfo, brokers: Iterable[BrokerInfo]) -> str:
    """Returns the cause and the remedy if a broker cannot convert topics; otherwise an empty string.

    Such a broker would ignore the seal, which stops the topic's writes. All live brokers are
    checked, and so are the topic's replicas without a lease, because their brokers may only be
    paused.
    """
    replicas = {broker_id for partition in topic.partitions for broker_id in partition.replicas}
    features = {
        broker.broker_id: broker.features
        for broker in brokers
        if broker.alive or broker.broker_id in replicas
    }
    lacking = [
        broker_id for broker_id, offered in features.items() if CONVERSION_FEATURE not in offered
    ]
    if lacking:
        return f"brokers {lacking} cannot convert topics; set remote.log.storage.enable=true"
    return ""
