"""What Kafka clients see of a cluster. A release records it, and the tests compare it with what they see.

Every release's Python imports this module, so it uses nothing of Aquifer. A change to a summary outdates all data sets.
"""

import hashlib
import time
from contextlib import closing

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource
from stored.settings import GROUP

DEADLINE_S = 60


def client(bootstrap):
    return {"bootstrap.servers": bootstrap, "log_level": 0}


def consumer(bootstrap, isolation="read_committed"):
    settings = {
        "group.id": GROUP,
        "isolation.level": isolation,
        "enable.auto.commit": False,
        "enable.partition.eof": True,
        "auto.offset.reset": "error",
        "check.crcs": True,
        "fetch.wait.max.ms": 20,
        "fetch.error.backoff.ms": 50,
    }
    return closing(Consumer(client(bootstrap) | settings))


def partitions_of(reader, topics):
    known = reader.list_topics(timeout=DEADLINE_S).topics
    return [(topic, number) for topic in topics for number in sorted(known[topic].partitions)]


def records(bootstrap, topics, isolation="read_committed"):
    """All records by topic and partition, as tuples of offset, timestamp, key, value and headers."""
    with consumer(bootstrap, isolation) as reader:
        found = {partition: [] for partition in partitions_of(reader, topics)}
        reader.assign([TopicPartition(*partition, OFFSET_BEGINNING) for partition in found])
        unfinished, deadline = set(found), time.monotonic() + DEADLINE_S
        while unfinished:
            assert time.monotonic() < deadline, f"cannot read {sorted(unfinished)} to the end"
            message = reader.poll(0.1)
            if message is None:
                continue
            partition = message.topic(), message.partition()
            if not message.error():
                position = message.offset(), message.timestamp()[1]
                payload = message.key(), message.value(), message.headers()
                found[partition].append((*position, *payload))
            elif message.error().code() == KafkaError._PARTITION_EOF:
                unfinished.discard(partition)
            else:
                raise KafkaException(message.error())
    return found


def summary(some_records):
    offsets = [offset for offset, *_ in some_records]
    digest = hashlib.sha256(repr(some_records).encode()).hexdigest()[:32]
    return f"{len(offsets)} records from {offsets[0]} to {offsets[-1]}, {digest}"


def logs(bootstrap, topics, *, below=float("inf")):
    """For each topic and partition, its records at both isolation levels, and the result of a search by time."""
    found = {topic: {} for topic in topics}
    for isolation in ("read_uncommitted", "read_committed"):
        searches = []
        for (topic, number), whole in records(bootstrap, topics, isolation).items():
            part = [record for record in whole if record[0] < below]
            assert part, f"{topic}-{number} has no records"
            found[topic].setdefault(str(number), {})[isolation] = summary(part)
            _, timestamp_ms, *_ = part[len(part) // 3]
            searches.append(TopicPartition(topic, number, timestamp_ms))
    with consumer(bootstrap) as reader:
        partitions_of(reader, topics)
        for answer in reader.offsets_for_times(searches, DEADLINE_S):
            assert not answer.error, answer
            found[answer.topic][str(answer.partition)]["found_by_time"] = answer.offset
    return found


def group_offsets(bootstrap, topics):
    """The committed offsets of `GROUP` by topic and partition."""
    found = {}
    with consumer(bootstrap) as reader:
        partitions = [TopicPartition(*partition) for partition in partitions_of(reader, topics)]
        for answer in reader.committed(partitions, DEADLINE_S):
            assert not answer.error, answer
            if answer.offset >= 0:
                found.setdefault(answer.topic, {})[str(answer.partition)] = answer.offset
    return found


def configs(bootstrap, topics, *, only_own=False):
    """The settings of each topic: all that apply, or only those that it sets itself."""
    admin = AdminClient(client(bootstrap))
    answers = admin.describe_configs([ConfigResource("topic", topic) for topic in topics])
    own_source = 1
    return {
        resource.name: {
            name: entry.value
            for name, entry in answer.result(DEADLINE_S).items()
            if entry.source == own_source or not only_own
        }
        for resource, answer in answers.items()
    }


def users(bootstrap):
    admin = AdminClient(client(bootstrap))
    return sorted(admin.describe_user_scram_credentials().result(DEADLINE_S))
