"""What users change in Kafka. Each change returns at once, with whether it was possible; Kafka's
work follows in the background.
"""

from simulation.kafka.stand_in.controller import BROKER_IDS
from simulation.machine.world import world
from simulation.model import excuses
from simulation.model.ledger import Log

TIERED = {"remote.storage.enable": "true", "local.retention.ms": "1000", "retention.ms": "-1"}


def create(life, configs=TIERED, partitions=1):
    if life.topic or not life.kafka.brokers:
        return False
    if life.topics:
        life.logs.append(Log(name=life.name))
    life.wishes.update(configs.items())
    leaders = world.chance.choices(sorted(life.kafka.brokers), k=partitions)
    life.topics.append(life.kafka.create(life.name, configs, leaders))
    return True


def delete_below(life, partition, start):
    """Sends DeleteRecords."""
    if not partition.start < start <= partition.end:
        return False
    doomed = [e for e in life.log.stored if e.partition == partition.number and e.offset < start]
    excuses.ask_kafka_to_delete(life.log, doomed, life.site.places.survey)
    partition.raise_start(start)
    excuses.deletion_confirmed(doomed)
    life.note("deleted inside a segment", (e for e in doomed if e.offset >= _base(start)))
    return True


def _base(offset):
    """Every write is a segment of three records."""
    return offset - offset % 3


def delete_segment(life):
    """Deletes the records up to the end of the first segment."""
    partition = life.topic.partitions[0]
    return delete_below(life, partition, _base(partition.start) + 3)


def delete_record(life):
    partition = life.topic.partitions[0]
    return delete_below(life, partition, partition.start + 1)


def delete_all_records(life):
    partition = life.topic.partitions[0]
    return delete_below(life, partition, partition.end)


def delete_topic(life):
    log = life.log
    excuses.ask_to_delete_topic(log)
    excuses.ask_kafka_to_delete(log, log.records, life.site.places.survey)
    life.kafka.delete(life.topic)
    excuses.deletion_confirmed(log.records)
    return True


def _alter(life, configs):
    life.wishes.update(configs.items())
    excuses.ask_for_policy(life.log, life.policy(life.topic.configs | configs))
    life.kafka.alter(life.topic, configs)
    return True


def switch_retention(life):
    """Shortens the retention to a second, or makes it unlimited again."""
    is_short = life.topic.configs["retention.ms"] == "1000"
    return _alter(life, {"retention.ms": "-1" if is_short else "1000"})


def switch_tiering(life):
    log, survey = life.log, life.site.places.survey
    if not life.topic.is_tiered:
        return _alter(life, {"remote.storage.enable": "true"})
    excuses.apply_policies(log, survey)
    excuses.ask_to_delete_segments(log, survey)
    return _alter(life, {"remote.storage.enable": "false"})


def change_leader(life):
    if len(life.kafka.brokers) < len(BROKER_IDS):
        return False
    for partition in life.topic.partitions:
        partition.elect(next(each for each in BROKER_IDS if each != partition.leader))
    return True


def lose_segment(life):
    places = life.site.places
    keys = sorted({key for each in life.log.readable() for key in places.segments(each.token)})
    if keys:
        key = world.chance.choice(keys)
        if places.is_unfinished(life.log, key):
            excuses.kafka_may_not_tier(life.log)  # The loss fails the copy, as an outage would.
        life.site.lose_object(key)
    return bool(keys)


CHANGES = (
    create,
    delete_segment,
    delete_record,
    delete_all_records,
    delete_topic,
    switch_retention,
    switch_tiering,
    change_leader,
    lose_segment,
)
