"""Lists and aborts open transactions, as `kafka-transactions.sh` does."""

from contextlib import closing

from kafka import TopicPartition
from kafka.admin import AbortTransactionSpec, KafkaAdminClient


def open_transactions(bootstrap, topic, partition_count):
    with _admin(bootstrap) as admin:
        states = admin.describe_producers(
            [TopicPartition(topic, number) for number in range(partition_count)]
        )
    return [
        AbortTransactionSpec(
            partition, each.producer_id, each.producer_epoch, each.coordinator_epoch
        )
        for partition, state in states.items()
        for each in state.active_producers
        if each.current_transaction_start_offset >= 0
    ]


def abort_open_transactions(bootstrap, topic, partition_count):
    """Returns whether there was none left to abort."""
    found = open_transactions(bootstrap, topic, partition_count)
    with _admin(bootstrap) as admin:
        for each in found:
            admin.abort_transaction(each)
    return not found


def _admin(bootstrap):
    return closing(
        KafkaAdminClient(bootstrap_servers=bootstrap.split(","), request_timeout_ms=10_000)
    )
