"""Detects open transactions that no coordinator will end."""

from typing import NamedTuple

import structlog
from aquifer_core.ids import TopicIdPartition
from aquifer_core.transactions import TransactionLog

from aquifer_broker.cluster.hosted_partitions import HostedPartitions

logger = structlog.get_logger(__name__)


class OpenTransaction(NamedTuple):
    """A transaction without a marker in one partition."""

    partition: TopicIdPartition
    producer_id: int
    start_offset: int


class HangingTransactions:
    """Compares the led partitions with the transaction log.

    It only reports: the lost decision may have been a commit that other partitions already show.
    """

    def __init__(self, partitions: HostedPartitions, log: TransactionLog) -> None:
        self.found: set[OpenTransaction] = set()
        self._partitions = partitions
        self._log = log
        self._previously_open: set[OpenTransaction] = set()

    async def check(self) -> None:
        """Updates `found` and logs its new members."""
        now_open = self._open()
        suspects, self._previously_open = now_open & self._previously_open, now_open
        if suspects:
            coordinated = {
                (partition, producer.producer_id)
                async for page in self._log.scan(unfinished_only=True)
                for state in page
                for partition in state.partitions
                for producer in (state.producer, state.marker_producer)
            }
            suspects = {
                each
                for each in suspects & self._open()
                if (each.partition, each.producer_id) not in coordinated
            }
        for partition, producer_id, start_offset in suspects - self.found:
            logger.error(
                "hanging_transaction",
                partition=str(partition),
                producer_id=producer_id,
                remedy=f"kafka-transactions.sh --bootstrap-server HOST:PORT abort --topic {partition.topic}"
                f" --partition {partition.partition} --start-offset {start_offset}",
            )
        self.found = suspects

    def _open(self) -> set[OpenTransaction]:
        return {
            OpenTransaction(
                partition.topic_id_partition, each.producer_id, each.current_txn_start_offset
            )
            for partition in self._partitions.hosted()
            if partition.is_leader
            and partition.log.last_stable_offset < partition.log.high_watermark
            for each in partition.log.active_producers()
            if each.current_txn_start_offset >= 0
        }
