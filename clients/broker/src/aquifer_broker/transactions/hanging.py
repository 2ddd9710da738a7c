"""Detects open transactions that no coordinator will end."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from typing import NamedTuple

import structlog
from aquifer_core.cluster_metadata.transactions import ProducerIdentity, Transaction, TransactionLog
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.ids import TopicIdPartition

from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.changed_logs import ChangedLogs
from aquifer_broker.transactions import lost_markers
from aquifer_broker.transactions.last_ended import Ended, LastEnded, producers_that_missed
from aquifer_broker.transactions.markers import MarkerWriter

logger = structlog.get_logger(__name__)


class OpenTransaction(NamedTuple):
    """A transaction without a marker in one partition."""

    partition: TopicIdPartition
    producer_id: int
    start_offset: int


class HangingTransactions:
    """Compares the led partitions with the transaction log, and restores lost markers whose outcome is known.

    It only reports the others: the lost decision may have been a commit that other partitions already show.
    """

    def __init__(
        self, partitions: HostedPartitions, log: TransactionLog, markers: MarkerWriter
    ) -> None:
        self.found: set[OpenTransaction] = set()
        self._partitions = partitions
        self._log = log
        self._markers = markers
        self._lock = asyncio.Lock()
        self._previously_open: set[OpenTransaction] = set()
        self._unsettled: ChangedLogs[Partition] = ChangedLogs()
        partitions.on_role_changed(self._note_role)
        for partition in partitions.hosted():
            self._note_role(partition)

    async def check(self) -> None:
        """Updates `found` and logs its new members."""
        async with self._lock:
            await self._check()

    async def end(
        self, is_meant: Callable[[OpenTransaction], bool], *, commit: bool
    ) -> list[TopicIdPartition]:
        """Ends hanging transactions as an operator has decided, and returns their partitions.

        Raises:
            UnavailableError: A marker was not written.
        """
        async with self._lock:
            await self._check()
            meant = list(filter(is_meant, self.found))
            for transaction in meant:
                await self._end(transaction, commit=commit)
                self.found.discard(transaction)
        return [transaction.partition for transaction in meant]

    async def _end(self, transaction: OpenTransaction, *, commit: bool) -> None:
        hosted = self._partitions.find(transaction.partition)
        entry = hosted and hosted.log.producer(transaction.producer_id)
        if hosted and entry and entry.txn_first_offset == transaction.start_offset:
            # These epochs fence no writer.
            code = await self._markers.write_to(
                hosted,
                ProducerIdentity(transaction.producer_id, entry.epoch),
                commit=commit,
                coordinator_epoch=max(entry.coordinator_epoch, 0),
            )
            if code:
                raise UnavailableError(
                    f"the marker for {transaction.partition} was not written: {code.name.upper()}"
                )

    async def _check(self) -> None:
        for transaction, partition in self._open().items():
            await self._restore(partition, transaction, None)
        now_open = self._open()
        suspects = {
            transaction: partition
            for transaction, partition in now_open.items()
            if transaction in self._previously_open
            or transaction.start_offset < partition.epoch_start_offset
        }
        self._previously_open = set(now_open)
        abandoned = await self._abandoned(suspects)
        if new := abandoned - self.found:
            abandoned -= await self._restore_recorded({txn: suspects[txn] for txn in new})
        abandoned = {txn for txn in abandoned if not _is_hidden_replica(suspects[txn])}
        abandoned -= await self._behind(abandoned - self.found)
        abandoned.intersection_update(self._open())
        for transaction in abandoned - self.found:
            entry = suspects[transaction].log.producer(transaction.producer_id)
            if entry is not None and entry.txn_committed is not None:
                # Only now does a tail know that the journal lacks the marker.
                await self._end(transaction, commit=entry.txn_committed)
                abandoned.remove(transaction)
                continue
            logger.error(
                "hanging_transaction",
                partition=str(transaction.partition),
                producer_id=transaction.producer_id,
                remedy=lost_markers.abort_command(
                    suspects[transaction].log, transaction.start_offset
                ),
            )
        self.found = abandoned

    async def _abandoned(
        self, suspects: Mapping[OpenTransaction, Partition]
    ) -> set[OpenTransaction]:
        """The suspects that are not the unfinished transaction of any id."""
        abandoned = set(suspects)
        async for state, transaction in self._states(suspects, unfinished_only=True):
            partition, last = suspects[transaction], None
            # No position is recorded in a coordinated partition. One that is there belongs to an earlier log.
            if isinstance(partition, Replica):
                last = LastEnded(state.last_ended).get(transaction.partition)
            fate = lost_markers.fate_of(
                partition.log, transaction.producer_id, current_epoch=state.batch_epoch, last=last
            )
            if transaction.partition in state.partitions and fate is lost_markers.Fate.CURRENT:
                abandoned.discard(transaction)
        return abandoned

    async def _behind(self, transactions: set[OpenTransaction]) -> set[OpenTransaction]:
        """The transactions that cannot be judged now, because their tails cannot catch up with their journal."""
        hosted = {txn: self._partitions.find(txn.partition) for txn in transactions}
        hidden = {txn: e for txn, e in hosted.items() if e and not e.log.config.presence.owns_name}
        names = {
            txn: (txn.partition.topic, txn.partition.partition)
            for txn in transactions - hidden.keys()
        }
        behind = await self._partitions.catch_up((topic, [n]) for topic, n in names.values())
        are_current = await asyncio.gather(*map(_catches_up, hidden.values()))
        unjudged = {
            txn for txn, is_current in zip(hidden, are_current, strict=True) if not is_current
        }
        return unjudged | {transaction for transaction, name in names.items() if name in behind}

    async def _restore_recorded(
        self, abandoned: Mapping[OpenTransaction, Partition]
    ) -> set[OpenTransaction]:
        """Ends the transactions whose outcome a coordinator has recorded, and returns them."""
        known: set[OpenTransaction] = set()
        async for state, transaction in self._states(abandoned, unfinished_only=False):
            record, log = LastEnded(state.last_ended), abandoned[transaction].log
            last = record.get(transaction.partition)
            if decision := state.recovered_decision:
                # Its record is as old as the manifest, so a marker that was missed may have arrived since.
                if transaction.partition in state.partitions:
                    last = lost_markers.decided_by(decision, log, last)
            elif missed := record.missed(transaction.partition):
                last = lost_markers.missed_at(transaction.start_offset, missed, log, last)
            if await self._restore(abandoned[transaction], transaction, last):
                known.add(transaction)
        return known

    async def _restore(
        self, partition: Partition, transaction: OpenTransaction, last: Ended | None
    ) -> bool:
        """Restores a lost marker, and returns whether the outcome is known. The next check repeats a failed append."""
        try:
            return await self._markers.restore(partition, transaction.producer_id, last)
        except AquiferError as error:
            logger.warning(
                "transaction_marker_not_restored",
                partition=str(transaction.partition),
                error=str(error),
            )
            return True

    async def _states(
        self, transactions: Iterable[OpenTransaction], *, unfinished_only: bool
    ) -> AsyncIterator[tuple[Transaction, OpenTransaction]]:
        """Pairs open transactions with the stored state of their producers."""
        by_producer: dict[int, list[OpenTransaction]] = {}
        for transaction in transactions:
            by_producer.setdefault(transaction.producer_id, []).append(transaction)
        if not by_producer:
            return
        async for page in self._log.scan(unfinished_only=unfinished_only):
            for state in page:
                identities = state.producer, state.marker_producer, state.previous_producer
                producer_ids = {identity.producer_id for identity in identities}
                if not unfinished_only:
                    producer_ids |= producers_that_missed(state.last_ended)
                for producer_id in producer_ids:
                    for transaction in by_producer.get(producer_id, ()):
                        yield state, transaction

    def _note_role(self, partition: Partition) -> None:
        # Another cluster decides the transactions of a partition that is only copied here.
        if partition.is_leader and partition.writes_batches:
            self._unsettled.watch(partition, partition.log.waiters)
        else:
            self._unsettled.forget(partition)

    def _open(self) -> dict[OpenTransaction, Partition]:
        held_back = list(filter(is_held_back, self._unsettled.take()))
        for partition in held_back:
            self._unsettled.mark(partition)
        return {
            OpenTransaction(partition.topic_id_partition, producer_id, first_offset): partition
            for partition in held_back
            for producer_id, first_offset in partition.log.open_transactions()
        }


def _is_hidden_replica(partition: Partition) -> bool:
    """Such a partition gets the markers that it has missed only when its topic is restored."""
    return isinstance(partition, Replica) and not partition.log.config.presence.owns_name


async def _catches_up(partition: Partition) -> bool:
    try:
        await partition.log.catch_up()
    except UnavailableError:
        return False
    return True


def is_held_back(partition: Partition) -> bool:
    """Whether this broker leads the partition and a transaction holds its last stable offset back."""
    return partition.is_leader and partition.log.last_stable_offset < partition.log.high_watermark
