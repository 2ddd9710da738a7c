"""Finds the topics that a promotion would leave behind although the moved clients need them.

A link copies topics from a source cluster. The `chosen` topics are those that are about to be
promoted, which moves their clients to this cluster.
"""

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Set
from dataclasses import dataclass, field
from typing import Final

_STREAMS_TOPIC: Final = re.compile(r"-(changelog|repartition|(?i:subscription)-.*topic)$")
_CONNECT_TOPIC: Final = re.compile(r"(.+)[-_.](offset|config|status)(e?s)?")
_TOPICS_PER_CONNECT_CLUSTER: Final = 3
_SINK_GROUP_PREFIX: Final = "connect-"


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
        """Returns the id of the Streams application that has this internal topic, or None.

        An application's id is also its group's id, and its topics' names start with that id and a
        dash.
        """
        if not _STREAMS_TOPIC.search(topic):
            return None
        # The longest prefix is tried first: "a-b-changelog" gives "a-b", and then "a".
        prefixes = (topic[:end] for end in range(len(topic) - 1, 0, -1) if topic[end] == "-")
        return next((prefix for prefix in prefixes if prefix in self.groups), None)

    def connect_clusters(self, chosen: Set[str]) -> list[set[str]]:
        """The topics of the Connect clusters that have a chosen one. Only a convention of names shows them."""
        return [topics for topics in self._connect_topics() if not chosen.isdisjoint(topics)]

    def _connect_topics(self) -> list[set[str]]:
        """Returns the internal topics of each Kafka Connect cluster, as far as their names show.

        They are the offset, config and status topics with a common stem. The stem must contain
        "connect", or else all three must exist.
        """
        by_stem = defaultdict(set)
        for match in filter(None, map(_CONNECT_TOPIC.fullmatch, self.topics)):
            topic, stem = match[0], match[1]  # For example, "connect-offsets" and "connect".
            by_stem[stem].add(topic)
        return [
            names
            for stem, names in by_stem.items()
            if "connect" in stem or len(names) >= _TOPICS_PER_CONNECT_CLUSTER
        ]

    def _uses(self, chosen: Set[str]) -> Iterator[tuple[str, str]]:
        """Yields each topic that a client of the `chosen` topics uses, with a description of the client."""
        # The groups that move are those that read a chosen topic, and the Streams applications
        # that own one.
        groups = self.readers(chosen) | set(filter(None, map(self.application, chosen)))
        for topic in self.topics:
            if (application := self.application(topic)) in groups:
                yield topic, f"the Streams application {application}"
        clusters = self.connect_clusters(chosen)
        # A sink connector's group does not show its Connect cluster, so all clusters count.
        if not clusters and any(group.startswith(_SINK_GROUP_PREFIX) for group in groups):
            clusters = self._connect_topics()
        yield from ((topic, "Kafka Connect") for topics in clusters for topic in topics)
        for group in sorted(groups):
            yield from ((topic, f"group {group}") for topic in self.read.get(group, ()))
        yield from ((topic, "a producer") for topic in sharing(self.producers, chosen))


def sharing(producers: Mapping[str, Set[int]], chosen: Collection[str]) -> list[str]:
    """The other topics that have a producer in common with the chosen ones."""
    own = set[int]().union(*(producers.get(name, ()) for name in chosen))
    return [name for name, ids in producers.items() if name not in chosen and ids & own]
