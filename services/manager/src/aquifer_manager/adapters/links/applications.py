"""Reads which clients use which topics of the source, so that the checklist has whole applications."""

import math
from collections import defaultdict
from collections.abc import Set
from typing import Final

from aquifer_client.kafka.probes import SAMPLE
from aquifer_core.cluster_metadata.links import Check, named
from aquifer_core.errors import AquiferError, PermissionDeniedError

from aquifer_manager.adapters.links.following import Topics
from aquifer_manager.adapters.links.groups import GroupOffsets
from aquifer_manager.adapters.links.parts import LinkContext
from aquifer_manager.adapters.links.source import Source
from aquifer_manager.domain.links.applications import Usage, sharing
from aquifer_manager.domain.links.checklist import (
    Item,
    active_groups,
    needed_topics,
    unseen_clients,
)

_INTERVAL_S: Final = 10.0
_PAUSE: Final = 100
"""A reading of the producers asks about every partition of the source, so the next one waits this
many times as long.
"""
_LAST_PAUSE: Final = 20
"""Likewise, for the last look of a promotion and after a failure."""


class Applications:
    """The source's clients, as far as the link's user may see them."""

    def __init__(self, context: LinkContext, topics: Topics, groups: GroupOffsets) -> None:
        self._context = context
        self._topics = topics
        self._groups = groups
        self._producers: dict[str, set[int]] = {}
        self._transactional: dict[str, set[int]] = {}
        self._failures: dict[str, AquiferError] = {}
        self._unreadable: set[str] = set()
        self._denied: set[str] = set()
        self._probed: dict[str, str] = {}
        self._read_s, self._took_s = -math.inf, 0.0

    def forget(self) -> None:
        """Makes the next `read` ask for everything anew."""
        self._read_s, self._unreadable, self._probed = -math.inf, set(), {}

    def unchecked(self) -> list[str]:
        """What the link's user may not see, with the remedy."""
        what = "whether the moved clients also use"
        texts = named(f"{what} these topics", self._unreadable)
        if SAMPLE in self._denied:
            texts.append(f"{what} topics that the source hides from the link")
        return [f"{text}; grant the link's user Read on all topics" for text in texts]

    def items(self, chosen: Set[str]) -> list[Item]:
        """The open items for a promotion of some topics."""
        context, topics, groups = self._context, self._topics, self._groups
        usage = Usage(
            topics=topics.at_source,
            groups=groups.listed,
            read=groups.topics,
            producers=self._producers,
        )
        bound = set(sharing(self._transactional, chosen)).intersection(topics.copying)
        needed = {
            topic: client
            for topic, client in usage.needed(chosen).items()
            if topic not in topics.promoted and topic not in bound
        }
        with_topics = set(map(usage.application, topics.at_source))
        denied = (usage.readers(chosen) & self._denied) - with_topics
        items = [
            Item(Check.TRANSACTIONS, text, "promote them too")
            for text in named("these topics share transactions with them", bound)
        ]
        if not chosen >= topics.copying.keys():
            items += (
                Item.of_failure(error.message, Check.TRANSACTIONS).about(topic)
                for topic, error in self._failures.items()
                if topic in topics.copying
            )
        items += needed_topics(context.run.name, context.link.topics, context.patterns, needed)
        if usage.connect_clusters(chosen):
            items += active_groups(groups.workers)
        failed = self._failures if topics.at_source - chosen - topics.promoted.keys() else {}
        return items + unseen_clients(denied, failed)

    async def read(self, source: Source, *, is_last: bool) -> None:
        """Reads the producers if that is due. The source logs each refusal, so it is not repeated until `forget`."""
        clock = self._context.clock
        is_urgent = is_last or self._failures
        pause_s = (
            _LAST_PAUSE * self._took_s if is_urgent else max(_INTERVAL_S, _PAUSE * self._took_s)
        )
        await self._probe(source)
        if (began_s := clock.monotonic_s()) < self._read_s + pause_s:
            return
        others = self._topics.at_source.difference(self._topics.promoted, self._unreadable)
        # A single topic has nothing to share a producer with.
        found = await source.topics(others) if len(others) > 1 else {}
        listed = await source.producers(one for topic in found.values() for one in topic.partitions)
        self._producers, self._transactional = defaultdict(set), defaultdict(set)
        self._failures = {}
        for partition, result in listed.items():
            topic = partition.topic
            if isinstance(result, PermissionDeniedError) and topic not in self._topics.copying:
                self._unreadable.add(topic)
            elif isinstance(result, AquiferError):
                self._failures[topic] = result
            else:
                self._producers[topic].update(result)
                self._transactional[topic].update(filter(result.get, result))
        self._read_s, self._took_s = began_s, clock.monotonic_s() - began_s

    async def _probe(self, source: Source) -> None:
        """Finds out whether the source hides any topic, and whether it would hide those of each Streams application."""
        names = {f"{group}-{SAMPLE}": group for group in self._groups.streams} | {SAMPLE: SAMPLE}
        if names != self._probed:
            codes = await source.topic_errors(names)
            denied = (name for name in names if codes.get(name) == "topic_authorization_failed")
            self._denied, self._probed = {names[name] for name in denied}, names
