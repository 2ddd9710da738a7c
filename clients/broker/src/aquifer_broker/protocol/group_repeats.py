"""Merges the groups and topics that a request for group offsets names more than once.

In these requests, each repeat of one name could add megabytes to the response.
"""

from collections.abc import Iterable
from dataclasses import replace

from aquifer_broker.protocol.entities import TopicKey
from aquifer_broker.protocol.messages.requests import (
    DescribeShareGroupOffsetsRequestGroup,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
)

type OffsetFetchTopic = OffsetFetchRequestTopic | OffsetFetchRequestTopics
"""A topic of OffsetFetch, which is another struct from v8 on."""


def distinct_groups[Group: (OffsetFetchRequestGroup, DescribeShareGroupOffsetsRequestGroup)](
    groups: Iterable[Group],
) -> list[Group]:
    """Returns each group of a request once, with the topics of all its repeats.

    The request is an OffsetFetch or a DescribeShareGroupOffsets.
    """
    by_id: dict[str, list[Group]] = {}
    for group in groups:
        by_id.setdefault(group.group_id, []).append(group)
    return [same[0] if len(same) == 1 else _merged(same) for same in by_id.values()]


def distinct_topics(topics: Iterable[OffsetFetchTopic]) -> list[OffsetFetchTopic]:
    """Returns each topic of an OffsetFetch once, with the distinct partitions of all its repeats."""
    # Topic -> its first mention, and the partitions of all its mentions as an ordered set.
    merged: dict[TopicKey, tuple[OffsetFetchTopic, dict[int, None]]] = {}
    for topic in topics:
        _, indexes = merged.setdefault(topic.topic_key, (topic, {}))
        indexes.update(dict.fromkeys(topic.partition_indexes))
    return [
        first_mention
        if tuple(distinct_indexes) == first_mention.partition_indexes
        else replace(first_mention, partition_indexes=(*distinct_indexes,))
        for first_mention, distinct_indexes in merged.values()
    ]


def _merged[Group: (OffsetFetchRequestGroup, DescribeShareGroupOffsetsRequestGroup)](
    repeats: list[Group],
) -> Group:
    """Merges the repeats of one group. `topics=None` asks for all topics, and so overrides a list."""
    if any(repeat.topics is None for repeat in repeats):
        return replace(repeats[0], topics=None)
    topics = tuple(topic for repeat in repeats for topic in repeat.topics or ())
    return replace(repeats[0], topics=topics)
