"""Merges the repeats in requests for the offsets of groups, where one name can ask for megabytes."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any


def distinct_groups(groups: Iterable[Any]) -> list[Any]:
    """Each group of OffsetFetch or DescribeShareGroupOffsets once, with all that was asked of it."""
    by_id: dict[str, list[Any]] = {}
    for group in groups:
        by_id.setdefault(group.group_id, []).append(group)
    return [same[0] if len(same) == 1 else _merged(same) for same in by_id.values()]


def distinct_topics(topics: Iterable[Any]) -> list[Any]:
    """Each topic of an OffsetFetch once, and each of its partitions once."""
    merged: dict[Any, tuple[Any, dict[int, None]]] = {}
    for topic in topics:
        key = topic.name if hasattr(topic, "name") else topic.topic_id
        merged.setdefault(key, (topic, {}))[1].update(dict.fromkeys(topic.partition_indexes))
    return [
        first
        if tuple(once) == first.partition_indexes
        else replace(first, partition_indexes=(*once,))
        for first, once in merged.values()
    ]


def _merged(same: list[Any]) -> Any:
    if any(repeat.topics is None for repeat in same):
        return replace(same[0], topics=None)
    return replace(same[0], topics=tuple(topic for repeat in same for topic in repeat.topics))
