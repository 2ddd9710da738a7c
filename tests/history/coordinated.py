"""Workloads on coordinated topics, which lose nothing with the disks of brokers."""

from confluent_kafka.admin import NewTopic
from history.cluster import BROKER_IDS
from history.workloads import DisklessWorkload, TransactionalWorkload

_CONFIGS = {"diskless_enable": "true", "diskless_mode": "coordinator"}


def coordinated_workloads(**options):
    return [
        CoordinatedWorkload("coordinated", groups=True, local_retention_bytes="1", **options),
        CoordinatedTransactions("coordinated-transactions", coordinator=2, **options),
    ]


class _Coordinated:
    """Clients run on through a disaster, and it excuses no loss."""

    coordinated = True

    def __init__(self, topic, **options):
        super().__init__(topic, **_CONFIGS, **options)

    def new_topic(self, configs):
        return NewTopic(self.topic, len(self.histories), len(BROKER_IDS), config=configs)

    def give_up(self, on_disk_until, tiered_until):
        pass

    def resume(self, bootstrap):
        self._readers.start(bootstrap)


class CoordinatedWorkload(_Coordinated, DisklessWorkload):
    """The producer and the tailing consumer use the brokers of two zones, and the groups use the homes."""

    consumer_id = "diskless_az=zone-3"


class CoordinatedTransactions(_Coordinated, TransactionalWorkload):
    """Only a rebuild, which discards decisions, puts a transaction at risk."""
