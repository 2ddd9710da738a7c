"""Merges the repeats in requests for the offsets of groups, where one name can ask for megabytes."""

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
    """Each group of OffsetFetch or DescribeShareGroupOffsets once, with all that was asked of it."""
    by_id: dict[str, list[Group]] = {}
    for group in groups:
        by_id.setdefault(group.group_id, []).append(group)
    return [same[0] if len(same) == 1 else _merged(same) for same in by_id.values()]


def distinct_topics(topics: Iterable[OffsetFetchTopic]) -> list[OffsetFetchTopic]:
    """Each topic of an OffsetFetch once, and each of its partitions once."""
    merged: dict[TopicKey, tuple[OffsetFetchTopic, dict[int, None]]] = {}
    for topic in topics:
        _, indexes = merged.setdefault(topic.topic_key, (topic, {}))
        indexes.update(dict.fromkeys(topic.partition_indexes))
    return [
        first
        if tuple(once) == first.partition_indexes
        else replace(first, partition_indexes=(*once,))
        for first, once in merged.values()
    ]


def _merged[Group: (OffsetFetchRequestGroup, DescribeShareGroupOffsetsRequestGroup)](
    same: list[Group],
) -> Group:
    if any(repeat.topics is None for repeat in same):
        return replace(same[0], topics=None)
    topics = tuple(topic for repeat in same for topic in repeat.topics or ())
    return replace(same[0], topics=topics)
