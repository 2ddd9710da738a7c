"""Workloads on coordinated topics, which lose nothing with the disks of brokers."""

from confluent_kafka.admin import NewTopic
from history.cluster import BROKER_IDS
from history.workloads import DisklessWorkload, TransactionalWorkload

_CONFIGS = {"diskless_enable": "true", "diskless_mode": "coordinator"}


class _Coordinated:
    coordinated = True

    def __init__(self, topic, **options):
        super().__init__(topic, **_CONFIGS, **options)

    def new_topic(self, configs):
        return NewTopic(self.topic, len(self.histories), len(BROKER_IDS), config=configs)


class CoordinatedWorkload(_Coordinated, DisklessWorkload):
    """The producer and the consumer use the brokers of two zones."""

    consumer_id = "diskless_az=zone-3"


class CoordinatedTransactions(_Coordinated, TransactionalWorkload):
    """Each transaction spans the partitions of a coordinated topic."""
