"""A life whose topic is Apache Kafka's."""

import asyncio
import copy
from collections import defaultdict
from dataclasses import replace

from simulation import checks
from simulation.kafka.stand_in.log import now_ms
from simulation.life import Life
from simulation.machine.world import world
from simulation.model import excuses, rules
from simulation.model.ledger import Fate
from simulation.users.client import failure_of

_REPLICA_LAG_S = 30


class KafkaLife(Life):
    """A life without groups, which are Kafka's own business.

    Attributes:
        topics: Every topic of Kafka that has had its name.
    """

    groups = ()

    def __init__(self, site, name, state):
        super().__init__(site, name, state)
        self.topics, self._record_facts = [], defaultdict(set)

    @property
    def kafka(self):
        return self.site.cluster.kafka

    @property
    def topic(self):
        return self.kafka.topics.get(self.name)

    @property
    def own_logs(self):
        return [each for each in self.logs if each.topic and not each.origin]

    @property
    def is_settled(self):
        return all(map(self.kafka.is_settled, self.topics))

    async def send(self, records, producer=None):
        """Writes a segment, which lets Kafka copy the one before it."""
        if not self.site.cluster.has_kafka:
            await super().send(records, producer)
            return
        partition = self.topic and self.topic.partitions[records[0].partition]
        if not (partition and partition.leader):
            raise TimeoutError("the partition has no leader")
        partition.roll()
        first = partition.append([(each.key, each.token) for each in records], now_ms())
        for offset, record in enumerate(records, first):
            record.offset, record.fate = offset, Fate.STORED

    async def settle(self):
        """Waits until Kafka has finished its work on the topic, unless an outage prevents that."""
        deadline_s = world.now_s + (8 if self.site.is_impaired else checks.RECOVERY_S)
        await asyncio.sleep(0.6)
        while not self.is_settled and world.now_s < deadline_s:
            await asyncio.sleep(0.5)
        if not (self.is_settled or self.site.is_impaired):
            self.report(rules.Problem(rules.TRUTH, "Kafka cannot finish its work"))
            self.is_over = True
        self.note_deleted_topics()

    def note_deleted_topics(self):
        for log in self.own_logs:
            if not log.is_live:
                excuses.kafka_topic_missed(log)

    def note(self, fact, records):
        """Adds a fact to the violations about some records."""
        for record in records:
            self._record_facts[record.token].add(fact)

    def facts(self, records):
        return super().facts(records).union(*(self._record_facts[e.token] for e in records))

    async def verify_replica(self):
        """Holds the read replica's view of the topic to the rules, once it has had time to follow."""
        deadline_s = world.now_s + _REPLICA_LAG_S
        while (problems := await self._replica_problems()) and world.now_s < deadline_s:
            await asyncio.sleep(3)
            await checks.verify(self)
        for problem in problems[:1]:
            self.report(problem._replace(symptom=f"at the read replica, {problem.symptom}"))
            self.is_over = True

    async def _replica_problems(self):
        client, survey = self.site.replica_client, self.site.places.survey
        served = replace(self.log, records=copy.deepcopy(self.log.records), reading=[])

        async def read():
            if topic := await client.topic(self.name):
                served.reading = [await client.read(topic, n) for n in range(len(topic.partitions))]

        if failure := await failure_of(read(), 6):
            detail = f"{failure!r}; {client.last_errors.get(self.name)}"
            return [rules.Problem(rules.RECORDS, "the topic cannot be read", detail=detail)]
        excuses.leave_untiered(served, survey)
        return list(rules.judge_records(served, survey))
