"""Merges the repeats in requests for the offsets of groups, where one name can ask for megabytes."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any


def distinct_groups(groups: Iterable[Any]) -> list[Any]:
    """Each group of OffsetFetch or DescribeShareGroupOffsets once, with all that was asked of it."""
    by_id: dict[str, list[Any]] = {}
    for each in groups:
        by_id.setdefault(each.group_id, []).append(each)
    return [same[0] if len(same) == 1 else _merged(same) for same in by_id.values()]


def distinct_topics(topics: Iterable[Any]) -> list[Any]:
    """Each topic of an OffsetFetch once, and each of its partitions once."""
    merged: dict[Any, tuple[Any, dict[int, None]]] = {}
    for each in topics:
        key = each.name if hasattr(each, "name") else each.topic_id
        merged.setdefault(key, (each, {}))[1].update(dict.fromkeys(each.partition_indexes))
    return [
        first
        if tuple(once) == first.partition_indexes
        else replace(first, partition_indexes=(*once,))
        for first, once in merged.values()
    ]


def _merged(same: list[Any]) -> Any:
    if any(each.topics is None for each in same):
        return replace(same[0], topics=None)
    return replace(same[0], topics=tuple(topic for each in same for topic in each.topics))
