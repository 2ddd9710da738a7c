"""Appends client batches at the leader, after verifying their transaction (KIP-890).

To *verify* is to ask the transaction coordinator whether a partition is in the producer's ongoing
transaction. From Produce v12 on, that call also adds the partition (an *implicit addition*). A
transaction *hangs* in a partition if its commit or abort marker was lost.
"""

import asyncio
from functools import partial
from typing import Final

from aquifer_core.cluster_metadata.transactions import ProducerIdentity, TransactionLog
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.ids import TopicIdPartition
from cachetools import LRUCache
from kio.schema.errors import ErrorCode

from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.errors import OutOfOrderSequenceError
from aquifer_broker.log.values import AppendInfo
from aquifer_broker.transactions.coordinator import MAX_ID_BYTES
from aquifer_broker.transactions.coordinator_client import CoordinatorClient
from aquifer_broker.transactions.errors import TransactionError, coordinator_errors
from aquifer_broker.transactions.last_ended import LastEnded
from aquifer_broker.transactions.lost_markers import Fate, abort_command, fate_of, open_position
from aquifer_broker.transactions.markers import MarkerWriter

_ABORTABLE_FROM_VERSION: Final = 11
IMPLICIT_ADD_FROM_VERSION: Final = 12
_NEW_PRODUCERS: Final = 100_000


class _MarkerIntervenedError(Exception):
    """A marker was appended since the verification began."""


class VerifyingAppender:
    """Admits a transactional batch only if its coordinator will write a marker after it.

    It reads only the batch header, so classic and diskless partitions share it.
    """

    def __init__(
        self, coordinators: CoordinatorClient, markers: MarkerWriter, log: TransactionLog
    ) -> None:
        self._coordinators = coordinators
        self._markers = markers
        self._log = log
        # The (partition, leader epoch, first offset) of each open transaction that began under an
        # earlier leader, and was then confirmed to be its producer's current transaction.
        self._adopted: LRUCache[tuple[TopicIdPartition, int, int], bool] = LRUCache(_NEW_PRODUCERS)
        # The sequence at which a producer that the log does not know yet must start.
        self._first_sequences: LRUCache[tuple[TopicIdPartition, ProducerIdentity], int] = LRUCache(
            _NEW_PRODUCERS
        )
        # The coordinated partitions that this broker has added to a transaction. The producer's id
        # and epoch identify the transaction, because with implicit additions each has a new epoch.
        self._added: LRUCache[tuple[TopicIdPartition, ProducerIdentity], bool] = LRUCache(
            _NEW_PRODUCERS
        )

    async def add_implicitly(
        self,
        partition: TopicIdPartition,
        producer: ProducerIdentity,
        transactional_id: str,
        produce_version: int,
    ) -> None:
        """Adds a coordinated partition to the producer's transaction, unless this broker already has.

        The broker must do so because the batch coordinator verifies transactions, but cannot add to
        them.

        Raises:
            TransactionError: The partition cannot be added.
        """
        if (partition, producer) in self._added:
            return
        if code := await self._coordinators.verify(transactional_id, producer, partition, add=True):
            raise _produce_error(code, produce_version)
        self._added[partition, producer] = True

    def forget_addition(self, partition: TopicIdPartition, producer: ProducerIdentity) -> None:
        """Forgets a cached addition, because the partition is not in the transaction after all.

        That happens when the previous transaction ended without an epoch bump.
        """
        self._added.pop((partition, producer), None)

    async def append(
        self,
        partition: Replica,
        batch: RecordBatch,
        *,
        transactional_id: str | None,
        produce_version: int,
        leader_epoch: int,
        require_min_isr: bool,
    ) -> AppendInfo:
        """Appends a validated batch. The first batch of a transaction is verified before that.

        If a marker of the producer is appended between the verification and the write, the batch is
        verified again.

        Raises:
            TransactionError: The verification failed, or an earlier transaction of the producer
                hangs in the partition.
            AquiferError: The replica refused or failed the append.
        """
        append = partial(
            partition.append, batch, leader_epoch=leader_epoch, require_min_isr=require_min_isr
        )
        if not batch.is_transactional:
            return await append()
        transactional_id = checked_id(transactional_id)
        tip = partition.topic_id_partition
        producer = ProducerIdentity(batch.producer_id, batch.producer_epoch)
        add = produce_version >= IMPLICIT_ADD_FROM_VERSION
        if partition.log.producer(producer.producer_id) is None:
            # The log lets an unknown producer start at any sequence, so a later batch could
            # overtake one whose verification is retried. `_check` prevents that by requiring the
            # first sequence: 0 with implicit additions, and otherwise the lowest one seen.
            lowest = self._first_sequences.get((tip, producer), batch.base_sequence)
            self._first_sequences[tip, producer] = 0 if add else min(lowest, batch.base_sequence)

        while True:
            with self._markers.guard(partition, producer.producer_id) as marker_appended:
                if not self._is_verified(partition, producer):
                    if code := await self._coordinators.verify(
                        transactional_id, producer, tip, add=add
                    ):
                        raise _produce_error(code, produce_version)
                    add = False  # A repeat must only verify, or it could start a new transaction.
                    await self._settle_open(partition, transactional_id, producer, produce_version)
                try:
                    info = await append(
                        before_write=partial(self._check, partition, batch, marker_appended)
                    )
                except _MarkerIntervenedError:
                    # The marker ended either this transaction or the previous one. The coordinator
                    # knows which.
                    continue
            self._first_sequences.pop((tip, producer), None)
            return info

    def _is_verified(self, partition: Replica, producer: ProducerIdentity) -> bool:
        """Returns whether the producer has an open transaction in the log that needs no verification.

        A transaction that began in the current leader epoch needs none, because a marker can only
        get lost when the leader epoch changes. An older transaction needs none once `_settle_open`
        has confirmed that it is the producer's current one, and has put it in `_adopted`.
        """
        entry = partition.log.producer(producer.producer_id)
        if entry is None or entry.txn_first_offset is None or entry.epoch != producer.epoch:
            return False
        return (
            entry.txn_first_offset >= partition.epoch_start_offset
            or (partition.topic_id_partition, partition.leader_epoch, entry.txn_first_offset)
            in self._adopted
        )

    async def _settle_open(
        self, partition: Replica, key: str, producer: ProducerIdentity, produce_version: int
    ) -> None:
        """Keeps a verified batch from joining an earlier transaction whose marker is lost.

        The log may have an open transaction of the producer that is not verified. That transaction
        is compared with the stored state of the transactional id `key`. If its outcome is known,
        its marker is restored. If it is the current transaction, it is noted in `_adopted`, so that
        later batches need no verification. Otherwise it hangs.

        Raises:
            TransactionError: The open transaction hangs, or the stored state cannot be read.
        """
        log, tip, leader_epoch = partition.log, partition.topic_id_partition, partition.leader_epoch
        start = open_position(log, producer.producer_id)
        if start is None or self._is_verified(partition, producer):
            return
        # The stored state is recent enough: the write that started the producer's current
        # transaction also stored how the previous transaction ended.
        try:
            with coordinator_errors():
                state = await self._log.get(key)
        except TransactionError as error:
            raise _produce_error(error.kafka_error_code, produce_version) from error
        last_ended = None if state is None else LastEnded(state.last_ended).get(tip)
        if open_position(log, producer.producer_id) != start:
            return  # The open transaction got its marker while the state was being read.
        if await self._markers.restore(partition, producer.producer_id, last_ended):
            return
        fate = fate_of(log, producer.producer_id, current_epoch=producer.epoch, last=last_ended)
        if fate is not Fate.CURRENT:
            raise TransactionError(
                ErrorCode.invalid_txn_state,
                f"an earlier transaction of this producer hangs in {tip.topic}-{tip.partition}, because its marker"
                f" was lost; end it with {abort_command(log, start.offset)}",
            )
        self._adopted[tip, leader_epoch, start.offset] = True

    def _check(self, partition: Replica, batch: RecordBatch, ended: asyncio.Event) -> None:
        """Runs just before a batch is written, and raises to prevent the write.

        It raises if a marker was appended since the verification began (`ended`), or if the batch
        would overtake an earlier one of a producer that the log does not know yet.
        """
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


def checked_id(transactional_id: str | None) -> str:
    """Returns the id of a transactional batch's request, or raises the `TransactionError` of its verification."""
    if transactional_id is None:
        raise TransactionError(
            ErrorCode.transactional_id_authorization_failed,
            "a transactional batch needs a transactional id",
        )
    if not 0 < len(transactional_id.encode()) <= MAX_ID_BYTES:
        raise TransactionError(
            ErrorCode.invalid_request, f"a transactional id must have 1 to {MAX_ID_BYTES} bytes"
        )
    return transactional_id


def _produce_error(code: ErrorCode, version: int) -> TransactionError:
    """Translates a failed verification's code into the error for a Produce of that version."""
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
