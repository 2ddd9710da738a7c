"""Creates a topic with the cluster's defaults."""

from dataclasses import dataclass

from aquifer_core.cluster_metadata.topology import NewTopic, TopicResult, are_all_stateless
from aquifer_core.errors import InvalidConfigurationError

from aquifer_admin.output.kinds import Kind
from aquifer_admin.services.connection import Session
from aquifer_admin.topics.local_retention import read_disk_notices


@dataclass(frozen=True, slots=True, kw_only=True)
class Creation:
    """The new topic or the refusal, and what its creator should know about it."""

    result: TopicResult
    notices: tuple[str, ...] = ()


async def create_topic(
    session: Session,
    new: NewTopic,
    topic_id: str | None,
    *,
    validate_only: bool,
    kind: Kind | None = None,
) -> Creation:
    """Creates a topic, and returns the result with any notices about its disk usage.

    It is not idempotent. `topic_id` requests a specific id. `kind` is the kind that the user asked
    for, and serves only to refuse one that needs disks if every broker is stateless.
    """
    metadata = session.metadata
    snapshot = await metadata.snapshot()
    if kind not in (None, Kind.COORDINATED) and are_all_stateless(snapshot.brokers):
        raise InvalidConfigurationError(
            f"a {kind} topic needs disks, and every broker is stateless; use --kind coordinated, "
            "or add a broker with a disk"
        )
    [result] = await metadata.create_topics(
        [new], unchecked_id=topic_id, validate_only=validate_only
    )
    if result.reason or result.topic is None:
        return Creation(result=result)
    notices = await read_disk_notices(metadata, new.name, result.topic.configs, snapshot)
    return Creation(result=result, notices=tuple(notices))
