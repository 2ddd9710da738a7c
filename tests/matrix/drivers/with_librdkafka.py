"""Runs the producers and consumers of confluent-kafka."""

import os
import threading

from confluent_kafka import Consumer, KafkaException, Producer
from lines import serve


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
    """Each transaction holds all waiting records, which its commit acknowledges."""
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
    serve(producer=produce, transactional=produce_in_transactions, consumer=consume)
