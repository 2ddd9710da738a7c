"""The cluster with its topics, its clients and the deletions that the operator has allowed."""

import asyncio
import math
import time
from collections import defaultdict

from confluent_kafka import KafkaException
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    ResourceType,
)
from fixtures.polling import eventually
from history.apache.applications import INPUT, RESULTS, Applications
from history.apache.cluster import soon
from history.apache.consumer import RunningConsumer
from history.apache.ledger import Ledger
from history.apache.rules import Allowance
from history.clients import CLIENT
from history.cluster import BROKER_IDS, RECOVERY_S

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


class Site:
    """Attributes:
    partitions: The current count for each topic.
    releases: Those that upgrades have yet to install.
    first_tokens: For each topic, the first token that was sent since it was last created.
    """

    def __init__(self, cluster, releases):
        self.cluster = cluster
        self.partitions = dict.fromkeys(CONFIGS, 1)
        self.ledger = Ledger()
        self.applications = Applications(cluster, self.ledger, self.partitions)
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

    def child(self, name):
        return self.cluster.supervisor.child(name)

    async def succeeds(self, *arguments):
        """Repeats a command through the faults beside it."""

        async def attempt():
            outcome = await self.cluster.aquifer(*map(str, arguments))
            assert outcome.code == 0, f"{arguments}: {outcome}"
            return outcome

        return await eventually(attempt, timeout_s=RECOVERY_S, interval_s=1)

    async def kafka(self, request, done_if="\0"):
        """Repeats `request(admin_client)`. `done_if` is in the error of one that an earlier attempt has carried out."""

        def attempt():
            admin = AdminClient(CLIENT | {"bootstrap.servers": self.cluster.bootstrap})
            try:
                for each in request(admin).values():
                    each.result()
            except KafkaException as error:
                assert done_if in str(error), error  # noqa: PT017
            return True

        await eventually(lambda: asyncio.to_thread(attempt), timeout_s=RECOVERY_S, interval_s=1)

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
        """Allows what the round's retention settings may have deleted.

        A limit on age lasts no longer than its round.
        """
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

    async def until_progress(self):
        """Until every partition has acknowledged a new record, and a new transaction has committed."""
        ledger, places = self.ledger, set(self.applications.places())
        sent, attempts = len(ledger.sent), len(ledger.attempts)

        def progressed():
            stuck = places - {
                (each.topic, each.partition)
                for each in ledger.sent[sent:]
                if each.offset is not None and not each.attempt
            }
            assert not stuck, f"{sorted(stuck)} take no records; {self.applications.last_failure}"
            assert any(each.committed for each in ledger.attempts[attempts:]), (
                f"no transaction commits; {self.applications.last_failure}"
            )
            return True

        await eventually(progressed, timeout_s=RECOVERY_S, interval_s=0.2)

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
