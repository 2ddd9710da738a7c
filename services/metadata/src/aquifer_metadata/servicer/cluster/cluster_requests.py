"""Checks the size of ClusterMetadataService requests before they are converted.

The module `stored` has the limits, whose `check` methods raise `InvalidRequestError`.
"""

from collections.abc import Iterable, Sequence

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.bounds import stored


def check_registration(request: pb.RegisterBrokerRequest) -> None:
    """Raises `InvalidRequestError` for a registration that is too large or contains NUL."""
    broker, defaults = request.broker, request.topic_defaults.configs
    stored.BROKER_LISTENERS.check(len(broker.endpoints))
    stored.BROKER_LOG_DIRS.check(len(broker.log_dirs))
    stored.BROKER_REGISTRATION.check(request.ByteSize())
    fields: dict[str, Iterable[str]] = {
        "the rack": [broker.rack],
        "the log service address": [broker.broker_log_address],
        "a listener name": (endpoint.listener for endpoint in broker.endpoints),
        "a listener's host": (endpoint.host for endpoint in broker.endpoints),
        "a log directory id": broker.log_dirs,
        "a feature": broker.features,
        "a topic default": (*defaults, *defaults.values()),
    }
    for what, texts in fields.items():
        for text in texts:
            stored.BROKER_FIELD.check(stored.size_of(text))
            stored.check_no_nul(text, what)


def check_assigned(
    topics: Sequence[pb.NewTopic] | Sequence[pb.NewPartitions], max_partitions: int
) -> None:
    """Raises `InvalidRequestError` for too many topics, or too many manually assigned partitions.

    The limit on assignments follows from `max_partitions`, the most partitions that a topic may
    have.
    """
    stored.TOPICS_PER_REQUEST.check(len(topics))
    stored.new_partitions_bound(max_partitions).check(
        sum(len(topic.assignments) for topic in topics)
    )


def check_isr_changes(changes: Sequence[pb.AlterPartitionRequest]) -> None:
    """Raises `InvalidRequestError` for too many changes, or an ISR with more brokers than may exist."""
    stored.CHANGED_PARTITIONS.check(len(changes))
    for change in changes:
        stored.BROKERS.check(max(len(change.isr), len(change.broker_epochs)))


def check_named(named: Sequence[pb.TopicPartition] | Sequence[pb.PartitionReassignment]) -> None:
    """Raises `InvalidRequestError` for too many partitions, or a topic name with NUL."""
    stored.CHANGED_PARTITIONS.check(len(named))
    check_topic_names(entry.topic for entry in named)


def check_topic_names(names: Iterable[str]) -> None:
    """Raises `InvalidRequestError` for a name that PostgreSQL cannot look up."""
    for name in names:
        stored.check_no_nul(name, "a topic name")
