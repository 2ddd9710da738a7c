"""A run beside Apache Kafka."""

import asyncio

from simulation import ending
from simulation.kafka import commands, steps
from simulation.kafka.client import KafkaClient
from simulation.kafka.cluster import KafkaCluster, KafkaPlaces
from simulation.kafka.life import KafkaLife
from simulation.life import for_each
from simulation.model import excuses
from simulation.site import Site
from simulation.users.client import Client

KAFKA = "kafka"
"""The name of the layout."""


class KafkaSite(Site):
    """A site whose lives are on Kafka. Each round ends with a look at the read replica."""

    def __init__(self, plan):
        super().__init__(plan, cluster := KafkaCluster())
        self.client, self.replica_client = KafkaClient(cluster), Client(cluster)
        self.places = KafkaPlaces(cluster)

    async def begin(self):
        await self.cluster.begin()

    async def add_lives(self, names):
        self.lives = [KafkaLife(self, f"t{n}", each) for n, each in enumerate(names)]
        self.client.own_names.update(each.name for each in self.lives)
        await for_each(self.lives, steps.prepare)
        await self.operator.attend()
        return self.lives

    def impair(self):
        super().impair()
        for life in self.lives:
            excuses.kafka_may_not_tier(life.log)

    async def recover(self):
        await super().recover()
        await for_each(self.lives, KafkaLife.settle)
        await asyncio.sleep(commands.NEW_TOPIC_S)

    async def until_healthy(self):
        await for_each(self.lives, KafkaLife.settle)
        await for_each(self.lives, commands.give_up_lost_records)
        if self.cluster.has_kafka:
            await for_each(self.lives, KafkaLife.verify_replica)
        await super().until_healthy()

    async def finish(self):
        await ending.finish(self, _restore_all)


async def _restore_all(life):
    """Asks for all that the trash owes. Kafka cannot take a topic back, so its records return under another name."""
    life.history.append("the end")
    await life.settle()
    for log in life.own_logs:
        await ending.restore_records(life, log, commands.restore)
