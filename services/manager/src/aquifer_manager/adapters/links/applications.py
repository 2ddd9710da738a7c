"""Reads which clients use which topics of a link's source cluster.

A promotion makes linked topics writable here. Its checklist uses this knowledge to warn if only
some of an application's topics would be promoted.
"""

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
_PAUSE_FACTOR: Final = 100
"""A reading of the producers asks about every partition of the source, so the next one waits this
many times as long.
"""
_URGENT_PAUSE_FACTOR: Final = 20
"""Replaces `_PAUSE_FACTOR` for a promotion's last reading of the source, and after a failure."""


class Applications:
    """The source's producers and Streams applications, as far as the link's user may see them.

    A *probe* asks the source about a made-up topic name that ends in `SAMPLE`. If the source denies
    the probe, it would also hide real topics with such names from the link's user.
    """

    def __init__(self, context: LinkContext, topics: Topics, groups: GroupOffsets) -> None:
        self._context = context
        self._topics = topics
        self._groups = groups
        # By topic: the ids of all its producers, and of the transactional ones.
        self._producers: dict[str, set[int]] = {}
        self._transactional: dict[str, set[int]] = {}
        self._failures: dict[str, AquiferError] = {}  # Topic -> why its producers were not listed.
        # The topics outside the link whose producers the link's user may not list.
        self._unreadable: set[str] = set()
        # The Streams groups whose probe was denied, and `SAMPLE` if the general probe was.
        self._denied_probes: set[str] = set()
        # The last probes: made-up topic name -> its Streams group, or `SAMPLE` for the general one.
        self._probed: dict[str, str] = {}
        # When the last reading of the producers began, and how long it took.
        self._read_s, self._took_s = -math.inf, 0.0

    def forget(self) -> None:
        """Makes the next `read` ask for everything anew."""
        self._read_s, self._unreadable, self._probed = -math.inf, set(), {}

    def unchecked(self) -> list[str]:
        """Returns a text for each check that the link's user lacks the rights for, with the remedy."""
        what = "whether the moved clients also use"
        texts = named(f"{what} these topics", self._unreadable)
        if SAMPLE in self._denied_probes:
            texts.append(f"{what} topics that the source hides from the link")
        return [f"{text}; grant the link's user Read on all topics" for text in texts]

    def items(self, chosen: Set[str]) -> list[Item]:
        """Returns the checklist items that stand in the way of promoting the `chosen` topics.

        The items name the other topics that the same transactions or clients use, running Kafka
        Connect workers, and the clients whose topics could not be read.
        """
        context, topics, groups = self._context, self._topics, self._groups
        usage = Usage(
            topics=topics.at_source,
            groups=groups.listed,
            read=groups.topics,
            producers=self._producers,
        )
        # The other linked topics that a transactional producer of a chosen topic also writes to.
        with_same_producer = set(sharing(self._transactional, chosen))
        sharing_transactions = with_same_producer.intersection(topics.copying)
        # The remaining topics that clients of the chosen ones need, each with one such client.
        left_behind = {
            topic: client
            for topic, client in usage.needed(chosen).items()
            if topic not in topics.promoted and topic not in sharing_transactions
        }
        # A Streams application is hidden if its probe was denied, and the link sees none of its
        # internal topics.
        visible_applications = set(map(usage.application, topics.at_source))
        hidden_applications = (usage.readers(chosen) & self._denied_probes) - visible_applications
        items = [
            Item(Check.TRANSACTIONS, text, "promote them too")
            for text in named("these topics share transactions with them", sharing_transactions)
        ]
        promotes_all = chosen >= topics.copying.keys()
        if not promotes_all:
            # A linked topic whose producers are unknown may share transactions with a chosen one.
            items += (
                Item.of_failure(error.message, Check.TRANSACTIONS).about(topic)
                for topic, error in self._failures.items()
                if topic in topics.copying
            )
        items += needed_topics(context.run.name, context.link.topics, context.patterns, left_behind)
        if usage.connect_clusters(chosen):
            items += active_groups(groups.workers)
        # Unknown producers matter only if some topic stays at the source.
        staying_topics = topics.at_source - chosen - topics.promoted.keys()
        failed = self._failures if staying_topics else {}
        return items + unseen_clients(hidden_applications, failed)

    async def read(self, source: Source, *, is_last: bool) -> None:
        """Reads the producers of the source's unpromoted topics, unless the last reading is recent.

        A reading is costly, so the pause after it is a multiple of its duration. The pause is
        shorter after a failure, and before a promotion (`is_last`). The source logs each refusal,
        so a denied topic outside the link is not asked about again until `forget`.
        """
        clock = self._context.clock
        if is_last or self._failures:
            pause_s = _URGENT_PAUSE_FACTOR * self._took_s
        else:
            pause_s = max(_INTERVAL_S, _PAUSE_FACTOR * self._took_s)
        await self._probe(source)
        began_s = clock.monotonic_s()
        if began_s < self._read_s + pause_s:
            return
        names = self._topics.at_source.difference(self._topics.promoted, self._unreadable)
        # A single topic has nothing to share a producer with.
        found = await source.topics(names) if len(names) > 1 else {}
        listed = await source.producers(
            described for topic in found.values() for described in topic.partitions
        )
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
                # `result` maps each producer id to whether that producer is transactional.
                self._transactional[topic].update(filter(result.get, result))
        self._read_s, self._took_s = began_s, clock.monotonic_s() - began_s

    async def _probe(self, source: Source) -> None:
        """Probes whether the source hides topics in general, and those of each Streams application.

        The probes are repeated only if the set of applications has changed, or after `forget`.
        """
        # An application's internal topics start with its group id, so its probe's name does too.
        probes = {f"{group}-{SAMPLE}": group for group in self._groups.streams}
        probes[SAMPLE] = SAMPLE  # The general probe, which belongs to no group.
        if probes != self._probed:
            codes = await source.topic_errors(probes)
            self._denied_probes = {
                group
                for topic, group in probes.items()
                if codes.get(topic) == "topic_authorization_failed"
            }
            self._probed = probes
