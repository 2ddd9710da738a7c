"""A consumer that reads a topic from its start at a read replica."""

from simulation.model import excuses, readers
from simulation.users.client import Client
from simulation.users.reader import Reader


class ReplicaConsumer(Reader):
    def __init__(self, life):
        super().__init__(life, Client(life.site.replica))

    async def read(self, problems):
        life, reading = self._life, []
        if topic := await self._client.topic(life.name):
            reading = [await self._client.read(topic, n) for n in range(len(topic.partitions))]
        if any(each.records for each in reading):
            life.site.reached["a read replica has served records"] += 1
        survey = life.site.places.survey
        logs = [each for each in life.logs if each.topic and each.name == life.name]
        # It may still serve an earlier topic of that name.
        served = next((e for e in logs if topic and e.topic.topic_id == topic.topic_id), life.log)
        for log in logs:
            if log.is_live:
                excuses.apply_policies(log, survey)
            problems += readers.judge_replica(log, reading if log is served else [], survey)
