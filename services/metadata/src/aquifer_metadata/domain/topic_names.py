"""Kafka's rules for topic names."""

from aquifer_core.cluster_metadata.internal_topics import KRAFT_LOG, check_not_reserved
from aquifer_core.cluster_metadata.topology import NewTopic, topic_name_problem
from aquifer_core.errors import ErrorReason, InvalidRequestError
from aquifer_core.text.escaping import shortened


def check_topic_name(name: str) -> None:
    """Refuses names that Kafka refuses (`org.apache.kafka.common.internals.Topic`).

    Raises:
        InvalidRequestError: INVALID_TOPIC.
    """
    if problem := topic_name_problem(name):
        raise InvalidRequestError(
            f"topic name {shortened(name)!r} {problem}",
            reason=ErrorReason.INVALID_TOPIC,
            metadata={"topic": name},
        )


def check_new_name(new: NewTopic) -> None:
    """Refuses the names of Kafka's internal topics; see `check_not_reserved`."""
    # Stored by 0.2.0: tiered records under this one name, which its id brings back.
    if new.name != KRAFT_LOG or new.topic_id is None:
        check_not_reserved(new.name)


def collision_name(name: str) -> str:
    """Returns a key that is equal for names that differ only in '.' and '_', which metrics cannot tell apart."""
    return name.replace(".", "_")
