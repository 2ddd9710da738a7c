"""Runs the producers and consumers of kafka-python."""

from kafka import KafkaConsumer, KafkaProducer
from kafka.errors import KafkaError
from lines import serve


def produce(client):
    producer = KafkaProducer(bootstrap_servers=client.bootstrap, client_id=client.id)
    while True:
        partition, value = client.records.get()
        try:
            future = producer.send(client.topic, value.encode(), partition=partition)
        except KafkaError as error:
            client.sent(value, error)
        else:
            future.add_callback(lambda _, value=value: client.sent(value))
            future.add_errback(client.sent, value)


def consume(client):
    consumer = KafkaConsumer(
        client.topic,
        bootstrap_servers=client.bootstrap,
        client_id=client.id,
        client_rack=client.rack,
        group_id=client.name,
        auto_offset_reset="earliest",
    )
    while True:
        try:
            client.read(next(consumer).value)
        except KafkaError as error:
            client.saw(error)


if __name__ == "__main__":
    serve(producer=produce, consumer=consume)
