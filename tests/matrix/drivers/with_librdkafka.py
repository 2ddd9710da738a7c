"""Runs the clients of confluent-kafka."""

import os
import threading

from confluent_kafka import (
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaException,
    Producer,
    TopicPartition,
    libversion,
)
from confluent_kafka.admin import AdminClient
from lines import TIME_OUT_S, serve

_DESCRIBES_LARGE_IDS = 0x020F0100
"""Before 2.15.1, `describe_cluster` crashes on a controller's id as large as those of stateless brokers."""


def config_of(client):
    given = dict(line.split("=", 1) for line in os.getenv("CLIENT_PROPERTIES", "").splitlines())
    return {"bootstrap.servers": client.bootstrap, "client.id": client.id} | given


def produce(client):
    producer = Producer(config_of(client))

    def poll():
        while True:
            producer.poll(1)

    def delivered(error, message):
        client.sent(message.value().decode(), error)

    threading.Thread(target=poll).start()
    while True:
        partition, value = client.records.get()
        producer.produce(client.topic, value, partition=partition, on_delivery=delivered)


def produce_in_transactions(client):
    """Each transaction holds all waiting records, which its commit acknowledges, and no offsets."""
    producer = Producer(config_of(client) | {"transactional.id": client.name})
    producer.init_transactions()
    while True:
        records = [client.records.get()]
        records += [client.records.get() for _ in range(client.records.qsize())]
        error = None
        try:
            producer.begin_transaction()
            for partition, value in records:
                producer.produce(client.topic, value, partition=partition)
            producer.commit_transaction()
        except KafkaException as raised:
            [error] = raised.args
        for _, value in records:
            client.sent(value, error)
        if error is not None:
            producer.abort_transaction()


def process(client):
    def call(method, *arguments):
        client.calling(method.__name__, TIME_OUT_S)
        method(*arguments, TIME_OUT_S)

    consumer = Consumer(config_of(client) | {"group.id": client.name})
    group = consumer.consumer_group_metadata()
    consumer.close()
    producer = None
    while transaction := client.commands.get():
        with client.answering():
            if producer is None:
                producer = Producer(config_of(client) | {"transactional.id": client.name})
                call(producer.init_transactions)
            producer.begin_transaction()
            for partition, value in transaction.records:
                producer.produce(client.topic, value, partition=partition)
            call(producer.flush)
            offsets = [TopicPartition(client.topic, *each) for each in transaction.offsets]
            call(producer.send_offsets_to_transaction, offsets, group)
            should_commit = transaction.should_commit
            call(producer.commit_transaction if should_commit else producer.abort_transaction)


def administer(client):
    admin = AdminClient(config_of(client))
    while group := client.commands.get():
        with client.answering() as offsets:
            if libversion()[1] < _DESCRIBES_LARGE_IDS:
                client.calling("list_topics", TIME_OUT_S)
                admin.list_topics(client.topic, timeout=TIME_OUT_S)
            else:
                client.calling("describe_cluster", TIME_OUT_S)
                admin.describe_cluster(request_timeout=TIME_OUT_S).result()
            client.calling("list_consumer_group_offsets", TIME_OUT_S)
            asked = [ConsumerGroupTopicPartitions(group)]
            answers = admin.list_consumer_group_offsets(asked, request_timeout=TIME_OUT_S)
            for each in answers[group].result().topic_partitions:
                if each.error:
                    raise KafkaException(each.error)
                offsets[each.partition] = each.offset


def consume(client):
    own = {"group.id": client.name, "client.rack": client.rack, "auto.offset.reset": "earliest"}
    consumer = Consumer(config_of(client) | own)
    consumer.subscribe([client.topic])
    while True:
        if (message := consumer.poll(1)) is None:
            continue
        if message.error():
            client.saw(message.error())
        else:
            client.read(message.value())


if __name__ == "__main__":
    serve(
        producer=produce,
        transactional=produce_in_transactions,
        consumer=consume,
        processor=process,
        admin=administer,
    )
