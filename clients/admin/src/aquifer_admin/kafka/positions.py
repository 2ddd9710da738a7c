"""Reads the offsets of the broker nodes' groups from the metadata service.

A viewer's token is enough for that. The module `groups` asks the brokers instead, and so also works
for Apache Kafka.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer_core.bounds.console import CONSOLE_TOPIC_GROUPS
from aquifer_core.cluster_metadata.topology import TopicInfo

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.services.metadata import Metadata

_PAGE_SIZE: Final = 1_000


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupOffset:
    """A group's place in a partition.

    Attributes:
        offset: the committed offset, or a share group's start offset.
        completed: records from `offset` on that a share group has finished.
    """

    group: str
    topic: str
    partition: int
    offset: int
    is_share: bool = False
    completed: int = 0

    def lag(self, end_offset: int) -> int:
        """Offsets up to a high watermark that the group has yet to process."""
        return max(0, end_offset - self.offset - self.completed)


@dataclass(frozen=True, slots=True, kw_only=True)
class TopicPositions:
    """The offsets in a topic, by group and partition, and the number of groups that are beyond the
    limit and were not read.
    """

    offsets: Sequence[GroupOffset] = ()
    unread_groups: int = 0


async def topic_positions(metadata: Metadata, topic: TopicInfo) -> TopicPositions:
    """Returns the offsets that classic, consumer and share groups have in a topic.

    The number of groups that are read is limited, and the result counts the groups beyond that
    limit.
    """
    committing = set(await metadata.groups_with_offsets(topic.name))
    sharing = set(await metadata.groups_with_state(share_topic_id=str(topic.topic_id)))
    ids = sorted(committing | sharing)
    names = {str(topic.topic_id): topic.name}
    # A share group commits no offsets, so a group that has some is not a share group.
    found = await in_parallel(
        _committed(metadata, group, topic)
        if group in committing
        else _share_start_offsets(metadata, group, names)
        for group in ids[: CONSOLE_TOPIC_GROUPS.most]
    )
    return TopicPositions(
        offsets=[offset for offsets in found for offset in offsets],
        unread_groups=len(ids) - len(found),
    )


async def stored_group_ids(metadata: Metadata) -> list[str]:
    """Lists the groups that have offsets or stored members, in order."""
    return sorted({*await metadata.groups_with_offsets(), *await metadata.groups_with_state()})


async def group_positions(
    metadata: Metadata, group: str, names: Mapping[str, str]
) -> list[GroupOffset]:
    """Lists one group's offsets in order. `names` has the names of all topics by id."""
    found = await _committed(metadata, group, None) or await _share_start_offsets(
        metadata, group, names
    )
    return sorted(found, key=lambda position: (position.topic, position.partition))


async def _committed(metadata: Metadata, group: str, topic: TopicInfo | None) -> list[GroupOffset]:
    """Reads a group's committed offsets in one topic, or in all if `topic` is None.

    The service lists a group's offsets in pages, ordered by topic and partition. To read one topic,
    this starts after that topic's partition -1, and stops at a page that ends in another topic.
    """
    found: list[GroupOffset] = []
    # With one entry more than the topic has partitions, a single page can show where the topic
    # ends.
    page_size = min(_PAGE_SIZE, len(topic.partitions) + 1) if topic else _PAGE_SIZE
    after = cluster_pb2.TopicPartition(topic=topic.name, partition=-1) if topic else None
    while True:
        page = await metadata.fetch_offsets(group_id=group, page_size=page_size, after=after)
        found += (
            GroupOffset(
                group=group, topic=offset.topic, partition=offset.partition, offset=offset.offset
            )
            for offset in page.offsets
            if offset.offset >= 0 and (topic is None or offset.topic == topic.name)
        )
        if not page.has_more:
            return found
        last = page.offsets[-1]
        if topic and last.topic != topic.name:
            return found
        after = cluster_pb2.TopicPartition(topic=last.topic, partition=last.partition)


async def _share_start_offsets(
    metadata: Metadata, group: str, names: Mapping[str, str]
) -> list[GroupOffset]:
    """Reads a share group's start offsets in the topics whose ids are in `names`."""
    return [
        GroupOffset(
            group=group,
            topic=names[str(state.topic_id)],
            partition=state.partition,
            offset=state.start_offset,
            is_share=True,
            completed=sum(
                offsets.last_offset - offsets.first_offset + 1
                for offsets in state.ranges
                if offsets.complete
            ),
        )
        for state in await metadata.share_states(group)
        if str(state.topic_id) in names and state.start_offset >= 0
    ]
