"""Lists the remote segments of any cluster: from the metadata service, or from the store if the
service does not keep them.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from aquifer_core.errors import ErrorReason, PreconditionError, RemoteResourceNotFoundError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_admin.cluster.lookup import in_parallel, partitions_of
from aquifer_admin.cluster.topic_lookup import locate_partitions, stored_segments_of
from aquifer_admin.segments.lookup import FINISHED, find_segment
from aquifer_admin.services.connection import Session
from aquifer_admin.views.lookup import read_clusters


@dataclass(frozen=True, slots=True, kw_only=True)
class SegmentSources:
    """Some partitions of the topics with one name, and where their segments are listed.

    Attributes:
        unknown: by topic id, why the metadata service cannot list a topic's segments.
        doubts: sentences about listings that may be outdated.
    """

    name: str
    partitions: Sequence[TopicIdPartition]
    unknown: Mapping[str, str]
    doubts: Sequence[str] = ()

    @property
    def notices(self) -> list[str]:
        """What a report about these segments should add."""
        found = (
            f"The states of the segments are unknown, because {reason}. These are the segments in Aquifer's store."
            for reason in self.unknown.values()
        )
        return [*found, *self.doubts]

    def knows_state(self, segment: RemoteLogSegmentMetadata) -> bool:
        """Whether a listed segment's state comes from the metadata service.

        The state of a segment that was read from its manifest in the store means nothing.
        """
        return str(segment.topic_id_partition.topic_id) not in self.unknown

    def require_history(self) -> None:
        """Raises `PreconditionError` unless the metadata service keeps the segments of all the partitions."""
        for reason in self.unknown.values():
            raise PreconditionError(f"the history of the segments is unknown, because {reason}")

    async def segments(
        self, session: Session, at_ms: int | None = None
    ) -> list[RemoteLogSegmentMetadata]:
        """Lists the segments in any state, now or at the past time `at_ms`.

        Partitions whose segments the metadata service does not keep are listed from the store,
        which has no history.
        """
        if at_ms is not None:
            self.require_history()
        in_metadata = [
            where for where in self.partitions if str(where.topic_id) not in self.unknown
        ]
        listings = await in_parallel(
            session.metadata.segments(where, at_ms) for where in in_metadata
        )
        found = [segment for listing in listings for segment in listing]
        if only_in_store := set(self.partitions) - set(in_metadata):
            stored = await stored_segments_of(session, self.name)
            found += [segment for segment in stored if segment.topic_id_partition in only_in_store]
        return found

    async def finished(self, session: Session) -> list[RemoteLogSegmentMetadata]:
        """Lists the segments whose copy is complete.

        A segment that was listed from the store is complete, because its manifest is written last.
        """
        listed = await self.segments(session)
        return [
            segment
            for segment in listed
            if segment.state == FINISHED or not self.knows_state(segment)
        ]


async def find_sources(
    session: Session, name: str, partition: int | None, topic_id: str | None = None
) -> SegmentSources:
    """Finds the matching partitions of every topic called `name`, and where their segments are listed.

    The metadata service lists a topic's segments, unless the result's `unknown` gives a reason why
    it cannot.

    Raises:
        RemoteResourceNotFoundError: nothing matches.
    """
    clusters = await read_clusters(session, name, logs=False)
    topics = [
        (topic, view)
        for view in clusters.views
        for topic in view.snapshot.topics
        if topic.name == name
    ]
    # By topic id, why the metadata service cannot list the topic's segments; None if it can.
    why_unknown = {str(topic.topic_id): view.why_segments_unknown(topic) for topic, view in topics}
    not_in_metadata = [
        where
        for topic, _ in topics
        if why_unknown[str(topic.topic_id)]
        for where in partitions_of(topic)
    ]
    partitions = await locate_partitions(session, name, partition, topic_id, also=not_in_metadata)
    topic_ids = sorted({str(where.topic_id) for where in partitions})
    # A located topic may be in no cluster's view. Its segments are unknown too, unless the metadata
    # service has a record of its partitions.
    if unlisted_ids := set(topic_ids) - why_unknown.keys():
        recorded = await session.metadata.remote_partitions(name)
        unlisted_ids -= {str(where.topic_id) for where in recorded}
        text = (
            f"the metadata service has no record of topic {name}, as when Apache Kafka keeps the "
            "segment metadata itself"
        )
        why_unknown |= dict.fromkeys(unlisted_ids, text)
    return SegmentSources(
        name=name,
        partitions=partitions,
        unknown={key: reason for key in topic_ids if (reason := why_unknown.get(key))},
        doubts=[*clusters.apache.failure_notices, *clusters.unconfirmed_notices],
    )


async def find_segments(
    session: Session, segment_ids: Sequence[str], name: str | None, partition: int | None
) -> tuple[list[RemoteLogSegmentMetadata], SegmentSources]:
    """Finds segments by id, and returns them with the sources that were searched.

    Without a topic's name, only the metadata service is searched. With a name, the store is listed
    too if the service does not keep that topic's segments.

    Raises:
        RemoteResourceNotFoundError: a segment was not found.
        UsageError: an id is invalid.
    """
    sources = SegmentSources(name="", partitions=(), unknown={})
    if name is not None:
        sources = await find_sources(session, name, partition)
    if not sources.unknown:  # The metadata service keeps all the segments.
        return [await find_segment(session, key, name, partition) for key in segment_ids], sources
    listed = {str(segment.segment_id.id): segment for segment in await sources.segments(session)}
    if missing := [key for key in segment_ids if key not in listed]:
        raise RemoteResourceNotFoundError(
            f"Aquifer's store has no segment {missing[0]!r} of topic {name!r}; see `aquifer segments list TOPIC`",
            reason=ErrorReason.SEGMENT_NOT_FOUND,
        )
    return [listed[key] for key in segment_ids], sources
