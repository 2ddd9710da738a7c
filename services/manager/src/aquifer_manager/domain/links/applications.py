"""Finds the topics that the clients of some topics also need, and that a promotion would leave behind."""

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Set
from dataclasses import dataclass, field
from typing import Final

_STREAMS_TOPIC: Final = re.compile(r"-(changelog|repartition|(?i:subscription)-.*topic)$")
_CONNECT_TOPIC: Final = re.compile(r"(.+)[-_.](offset|config|status)(e?s)?")
_CONNECT_TOPICS: Final = 3
_SINK_GROUP: Final = "connect-"


@dataclass(slots=True, kw_only=True)
class Usage:
    """Which clients use which topics of the source.

    Attributes:
        topics: All that the link sees there, except those of the brokers.
        groups: The ids of all groups.
        read: The topics of each group whose offsets move.
        producers: The ids of the idempotent and the transactional producers that each topic remembers.
    """

    topics: Set[str] = frozenset()
    groups: Set[str] = frozenset()
    read: Mapping[str, Set[str]] = field(default_factory=dict)
    producers: Mapping[str, Set[int]] = field(default_factory=dict)

    def needed(self, chosen: Set[str]) -> dict[str, str]:
        """Returns the other topics that the clients of the chosen ones use, each with one of those clients."""
        found: dict[str, str] = {}
        for topic, client in self._uses(chosen):
            if topic in self.topics and topic not in chosen:
                found.setdefault(topic, client)
        return found

    def readers(self, chosen: Set[str]) -> set[str]:
        """The groups that move with some topics."""
        return {group for group, topics in self.read.items() if not chosen.isdisjoint(topics)}

    def application(self, topic: str) -> str | None:
        """The Streams application whose internal topic this is. Its id is its group's, and starts the name."""
        if not _STREAMS_TOPIC.search(topic):
            return None
        starts = (topic[:end] for end in range(len(topic) - 1, 0, -1) if topic[end] == "-")
        return next((start for start in starts if start in self.groups), None)

    def connect_clusters(self, chosen: Set[str]) -> list[set[str]]:
        """The topics of the Connect clusters that have a chosen one. Only a convention of names shows them."""
        return [topics for topics in self._connect_topics() if not chosen.isdisjoint(topics)]

    def _connect_topics(self) -> list[set[str]]:
        by_stem = defaultdict(set)
        for match in filter(None, map(_CONNECT_TOPIC.fullmatch, self.topics)):
            by_stem[match[1]].add(match[0])
        return [
            names
            for stem, names in by_stem.items()
            if "connect" in stem or len(names) >= _CONNECT_TOPICS
        ]

    def _uses(self, chosen: Set[str]) -> Iterator[tuple[str, str]]:
        groups = self.readers(chosen) | set(filter(None, map(self.application, chosen)))
        for topic in self.topics:
            if (application := self.application(topic)) in groups:
                yield topic, f"the Streams application {application}"
        clusters = self.connect_clusters(chosen)
        if not clusters and any(group.startswith(_SINK_GROUP) for group in groups):
            clusters = self._connect_topics()
        yield from ((topic, "Kafka Connect") for topics in clusters for topic in topics)
        for group in sorted(groups):
            yield from ((topic, f"group {group}") for topic in self.read.get(group, ()))
        yield from ((topic, "a producer") for topic in sharing(self.producers, chosen))


def sharing(producers: Mapping[str, Set[int]], chosen: Collection[str]) -> list[str]:
    """The other topics that have a producer in common with the chosen ones."""
    own = set[int]().union(*(producers.get(name, ()) for name in chosen))
    return [name for name, ids in producers.items() if name not in chosen and ids & own]
