"""Appends client batches at the leader, after verifying their transaction (KIP-890)."""

import asyncio
from functools import partial
from typing import Final

from aquifer_core.formats.record_batch import RecordBatch
from aquifer_core.ids import TopicIdPartition
from aquifer_core.transactions import ProducerIdentity
from cachetools import LRUCache
from kio.schema.errors import ErrorCode

from aquifer_broker.log.errors import OutOfOrderSequenceError
from aquifer_broker.log.values import AppendInfo
from aquifer_broker.replication.partition import Partition
from aquifer_broker.transactions.coordinator_client import CoordinatorClient
from aquifer_broker.transactions.errors import TransactionError
from aquifer_broker.transactions.markers import MarkerWriter

_ABORTABLE_FROM_VERSION: Final = 11
_IMPLICIT_ADD_FROM_VERSION: Final = 12
_NEW_PRODUCERS: Final = 100_000


class _MarkerIntervenedError(Exception):
    """A marker was appended since the verification began."""


class VerifyingAppender:
    """Admits a transactional batch only if its coordinator will write a marker after it.

    It reads only the batch header, so classic and diskless partitions share it.
    """

    def __init__(self, coordinators: CoordinatorClient, markers: MarkerWriter) -> None:
        self._coordinators = coordinators
        self._markers = markers
        self._first_sequences: LRUCache[tuple[TopicIdPartition, ProducerIdentity], int] = LRUCache(
            _NEW_PRODUCERS
        )

    async def append(
        self,
        partition: Partition,
        batch: RecordBatch,
        *,
        transactional_id: str | None,
        produce_version: int,
        leader_epoch: int,
        require_min_isr: bool,
    ) -> AppendInfo:
        """Appends a validated batch. The first one of a transaction waits for the coordinator.

        Raises:
            TransactionError: The verification failed.
            AquiferError: See `Partition.append`.
        """
        append = partial(
            partition.append, batch, leader_epoch=leader_epoch, require_min_isr=require_min_isr
        )
        if not batch.is_transactional:
            return await append()
        if transactional_id is None:
            raise TransactionError(
                ErrorCode.transactional_id_authorization_failed,
                "a transactional batch needs a transactional id",
            )
        tip = partition.topic_id_partition
        producer = ProducerIdentity(batch.producer_id, batch.producer_epoch)
        add = produce_version >= _IMPLICIT_ADD_FROM_VERSION
        if partition.log.producer(producer.producer_id) is None:
            # An unknown producer may start at any sequence, so a later batch could overtake one whose verification is retried.
            lowest = self._first_sequences.get((tip, producer), batch.base_sequence)
            self._first_sequences[tip, producer] = 0 if add else min(lowest, batch.base_sequence)

        while True:
            with self._markers.guard(partition, producer.producer_id) as ended:
                entry = partition.log.producer(producer.producer_id)
                if entry is None or entry.txn_first_offset is None or entry.epoch != producer.epoch:
                    if code := await self._coordinators.verify(
                        transactional_id, producer, tip, add=add
                    ):
                        raise _produce_error(code, produce_version)
                    add = False
                try:
                    info = await append(before_write=partial(self._check, partition, batch, ended))
                except _MarkerIntervenedError:
                    # It ended either this transaction or the previous one; the coordinator knows which.
                    continue
            self._first_sequences.pop((tip, producer), None)
            return info

    def _check(self, partition: Partition, batch: RecordBatch, ended: asyncio.Event) -> None:
        if ended.is_set():
            raise _MarkerIntervenedError
        if partition.log.producer(batch.producer_id) is None:
            producer = ProducerIdentity(batch.producer_id, batch.producer_epoch)
            first = self._first_sequences.get(
                (partition.topic_id_partition, producer), batch.base_sequence
            )
            if batch.base_sequence > first:
                raise OutOfOrderSequenceError(
                    f"producer {batch.producer_id} must start at sequence {first}, not {batch.base_sequence}"
                )


def _produce_error(code: ErrorCode, version: int) -> TransactionError:
    if code is ErrorCode.transaction_abortable:
        return TransactionError(
            code if version >= _ABORTABLE_FROM_VERSION else ErrorCode.invalid_txn_state,
            "the partition was not added to the transaction",
        )
    if code is ErrorCode.producer_fenced:
        return TransactionError(
            ErrorCode.invalid_producer_epoch,
            "the transaction has ended or timed out, or a newer producer has its id",
        )
    if code.retriable or code is ErrorCode.operation_not_attempted:
        # Kafka's choice: every client retries this code.
        return TransactionError(
            ErrorCode.not_enough_replicas,
            f"the transaction cannot be verified now: {code.name.upper()}",
        )
    return TransactionError(code)
