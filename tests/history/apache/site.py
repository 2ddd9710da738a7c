"""The cluster with its topics, its clients and the deletions that the operator has allowed."""

import math
import time
from collections import defaultdict

from confluent_kafka.admin import (
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourceType,
)
from history.apache.applications import KafkaApplications, RunningConsumer
from history.apache.cluster import soon
from history.apache.rules import Allowance
from history.cluster import BROKER_IDS
from history.operations.applications import INPUT, RESULTS
from history.operations.site import LoadedSite

COLD_TOPICS = ("orders", "events")
"""Their copied segments leave the disks at once."""

SIZED = "sized"
"""Its copied segments stay on the disks, and operations limit its size."""

MIB = 1024 * 1024
CALL_S = 10
_TIERED = {
    "remote.storage.enable": "true",
    "retention.ms": "-1",
    "segment.ms": "3000",
    "segment.bytes": str(MIB),
}
_COLD = _TIERED | {"local.retention.bytes": "1"}
CONFIGS = {
    INPUT: {"retention.ms": "-1"},
    RESULTS: _COLD,
    SIZED: _TIERED | {"local.retention.bytes": "-2"},
    **dict.fromkeys(COLD_TOPICS, _COLD),
}


class Site(LoadedSite):
    """Attributes:
    releases: Those that upgrades have yet to install.
    first_tokens: For each topic, the first token that was sent since it was last created.
    """

    def __init__(self, cluster, releases):
        super().__init__(cluster, dict.fromkeys(CONFIGS, 1), KafkaApplications)
        self.releases = list(releases)
        self.first_tokens = dict.fromkeys(CONFIGS, 0)
        self.allowances = defaultdict(Allowance)
        self.consumers = {
            "the source's consumer": RunningConsumer(cluster.bootstrap, self.places),
            "the replica's consumer": RunningConsumer(cluster.replica.bootstrap, self.places),
        }
        self._size_limits = defaultdict(list)
        self._min_ages_ms = {}

    def places(self, *topics):
        """Returns the partitions of these topics, by default of all tiered ones."""
        topics = topics or [topic for topic in CONFIGS if topic != INPUT]
        return [(topic, number) for topic in topics for number in range(self.partitions[topic])]

    def tokens(self, place):
        """Returns the tokens that were sent to a partition."""
        first = self.first_tokens[place[0]]
        sent = enumerate(self.ledger.sent[first:], first)
        return [token for token, record in sent if (record.topic, record.partition) == place]

    async def create(self, topic):
        first = list(CONFIGS).index(topic)
        replicas = [
            [BROKER_IDS[(first + number + step) % len(BROKER_IDS)] for step in range(3)]
            for number in range(self.partitions[topic])
        ]
        new = NewTopic(topic, len(replicas), replica_assignment=replicas, config=CONFIGS[topic])
        await self.kafka(
            lambda admin: admin.create_topics([new], request_timeout=CALL_S), "ALREADY_EXISTS"
        )
        await self.cluster.until_known(lambda topics: topic in topics)

    async def configure(self, topic, configs):
        """Changes a topic's settings, and notes what its retention may delete."""
        if "retention.bytes" in configs:
            limit = configs["retention.bytes"]
            self._size_limits[topic].append(math.inf if limit < 0 else limit)
        if configs.get("retention.ms", -1) >= 0:
            self._min_ages_ms[topic] = configs["retention.ms"]
        entries = [
            ConfigEntry(key, str(value), incremental_operation=AlterConfigOpType.SET)
            for key, value in configs.items()
        ]
        resource = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=entries)
        await self.kafka(
            lambda admin: admin.incremental_alter_configs([resource], request_timeout=CALL_S)
        )

    def end_round(self):
        """Allows what the round's retention settings may have deleted. A limit on age lasts no longer than its round."""
        for topic, age_ms in self._min_ages_ms.items():
            for place in self.places(topic):
                allowance = self.allowances[place]
                allowance.time_s = max(allowance.time_s, time.time() - age_ms / 1000)
        self._min_ages_ms.clear()
        for topic, limits in self._size_limits.items():
            for place in self.places(topic):
                self.allowances[place].size_bytes = min(limits)
            del limits[:-1]

    def forget(self, topic):
        """Gives up the records of a deleted topic."""
        self.ledger.excuse(topic, lambda _: True)
        self.first_tokens[topic] = len(self.ledger.sent)
        for place in self.places(topic):
            self.allowances.pop(place, None)

    async def until_consumed(self, places, token):
        """Waits until the running consumers have received this token or a later one from each partition."""

        def consumed():
            for name, consumer in self.consumers.items():
                behind = {
                    place: consumer.received[place][-1:]
                    for place in places
                    if consumer.last_token(place) < token
                }
                assert not behind, f"{name} stays at {behind}; {consumer.last_failure}"
            return True

        await soon(consumed)
