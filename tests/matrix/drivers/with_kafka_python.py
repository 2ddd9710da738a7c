"""Runs the clients of kafka-python."""

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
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


def process(client):
    def call(method, *arguments):
        client.calling(method.__name__)
        return method(*arguments)

    producer = None
    while transaction := client.commands.get():
        with client.answering():
            if producer is None:
                own = {"client_id": client.id, "transactional_id": client.name}
                producer = KafkaProducer(bootstrap_servers=client.bootstrap, **own)
                call(producer.init_transactions)
            producer.begin_transaction()
            client.calling("send")
            sent = [
                producer.send(client.topic, value.encode(), partition=n)
                for n, value in transaction.records
            ]
            for each in sent:
                each.get()
            offsets = {
                TopicPartition(client.topic, n): OffsetAndMetadata(offset)
                for n, offset in transaction.offsets
            }
            call(producer.send_offsets_to_transaction, offsets, client.name)
            should_commit = transaction.should_commit
            call(producer.commit_transaction if should_commit else producer.abort_transaction)


def administer(client):
    admin = None
    while group := client.commands.get():
        with client.answering() as offsets:
            if admin is None:
                admin = KafkaAdminClient(bootstrap_servers=client.bootstrap, client_id=client.id)
            client.calling("describe_cluster")
            admin.describe_cluster()
            client.calling("list_group_offsets")
            for key, each in admin.list_group_offsets(group)[group].items():
                offsets[key.partition] = each.offset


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
    serve(producer=produce, consumer=consume, processor=process, admin=administer)
