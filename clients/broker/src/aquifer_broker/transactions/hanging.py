"""Detects open transactions that no coordinator will end.

An open transaction is a *suspect* if it was open at the previous check too, or began under an
earlier leader. A suspect is *abandoned* if it is not the unfinished transaction of any
transactional id, which means that its marker was lost. It *hangs* if its outcome is unknown too.
"""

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

    Transactions with an unknown outcome are only reported, in `found`, because the lost decision
    may have been a commit that other partitions already show.
    """

    def __init__(
        self, partitions: HostedPartitions, log: TransactionLog, markers: MarkerWriter
    ) -> None:
        self.found: set[OpenTransaction] = set()
        self._partitions = partitions
        self._log = log
        self._markers = markers
        self._lock = asyncio.Lock()
        self._previously_open: set[OpenTransaction] = set()  # Those open at the previous check.
        # Lists the led partitions that have changed or had an open transaction since the last look.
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
        """Commits or aborts the hanging transactions that `is_meant` selects, as an operator has decided.

        Returns their partitions.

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
        """Writes a transaction's marker if it is still open. Raises `UnavailableError` if that fails."""
        hosted = self._partitions.find(transaction.partition)
        entry = hosted and hosted.log.producer(transaction.producer_id)
        if hosted and entry and entry.txn_first_offset == transaction.start_offset:
            # The marker reuses the epochs that the log has for the producer, so it fences nobody.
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
        """Restores the lost markers whose outcome is known, and sets `found` to the hanging transactions.

        It finds the abandoned transactions, and then removes, step by step, those that can be ended
        or cannot be judged. The rest hang.
        """
        # First, restore the markers whose outcome the log itself knows.
        for transaction, partition in self._open().items():
            await self._restore(partition, transaction, None)
        suspects = self._update_suspects()
        abandoned = await self._abandoned(suspects)
        # Then, restore those whose outcome a coordinator has recorded.
        if new := abandoned - self.found:
            abandoned -= await self._restore_recorded({txn: suspects[txn] for txn in new})
        # A replicated topic in the trash gets its markers when it is restored.
        abandoned = {txn for txn in abandoned if not _is_hidden_replica(suspects[txn])}
        # A log that cannot catch up with its journal may only be late in getting the marker.
        abandoned -= await self._behind(abandoned - self.found)
        # Some transactions may have ended during the waits above.
        abandoned.intersection_update(self._open())
        for transaction in abandoned - self.found:
            entry = suspects[transaction].log.producer(transaction.producer_id)
            if entry is not None and entry.txn_committed is not None:
                # The log knows the outcome. A coordinated partition's log had to catch up first, to
                # be sure that the journal lacks the marker.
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

    def _update_suspects(self) -> dict[OpenTransaction, Partition]:
        """Returns the suspects, and remembers all open transactions for the next check."""
        now_open = self._open()
        suspects = {
            transaction: partition
            for transaction, partition in now_open.items()
            if transaction in self._previously_open
            or transaction.start_offset < partition.epoch_start_offset
        }
        self._previously_open = set(now_open)
        return suspects

    async def _abandoned(
        self, suspects: Mapping[OpenTransaction, Partition]
    ) -> set[OpenTransaction]:
        """Returns the suspects that are not the unfinished transaction of any transactional id."""
        abandoned = set(suspects)
        async for state, transaction in self._states(suspects, unfinished_only=True):
            partition, last = suspects[transaction], None
            # `last` is the id's last completed transaction in the partition. It is recorded only
            # for replicated logs, so a coordinated partition's entry is from an earlier log.
            if isinstance(partition, Replica):
                last = LastEnded(state.last_ended).get(transaction.partition)
            fate = lost_markers.fate_of(
                partition.log, transaction.producer_id, current_epoch=state.batch_epoch, last=last
            )
            if transaction.partition in state.partitions and fate is lost_markers.Fate.CURRENT:
                abandoned.discard(transaction)
        return abandoned

    async def _behind(self, transactions: set[OpenTransaction]) -> set[OpenTransaction]:
        """Catches the transactions' logs up, and returns the transactions whose log stays behind.

        The returned transactions cannot be judged yet, because a coordinated partition's journal
        may have their markers. Most logs are caught up together, by topic name. A topic in the
        trash has given up its name, so its logs are caught up one by one.
        """
        hosted = {txn: self._partitions.find(txn.partition) for txn in transactions}
        in_trash = {
            txn: partition
            for txn, partition in hosted.items()
            if partition and not partition.log.config.presence.owns_name
        }
        names = {
            txn: (txn.partition.topic, txn.partition.partition)
            for txn in transactions - in_trash.keys()
        }
        names_behind = await self._partitions.catch_up(
            (topic, [index]) for topic, index in names.values()
        )
        are_current = await asyncio.gather(*map(_catches_up, in_trash.values()))
        behind_in_trash = {
            txn for txn, is_current in zip(in_trash, are_current, strict=True) if not is_current
        }
        return behind_in_trash | {txn for txn, name in names.items() if name in names_behind}

    async def _restore_recorded(
        self, abandoned: Mapping[OpenTransaction, Partition]
    ) -> set[OpenTransaction]:
        """Ends the transactions whose outcome a coordinator has recorded, and returns them.

        The stored state of a transactional id can have the outcome in three places:

        - its record of the last transaction that it ended in the partition;
        - a decision that a rebuild has recovered from the cluster manifest;
        - a marker that the partition missed while its topic was in the trash.
        """
        known: set[OpenTransaction] = set()
        async for state, transaction in self._states(abandoned, unfinished_only=False):
            record, log = LastEnded(state.last_ended), abandoned[transaction].log
            last_ended = record.get(transaction.partition)
            if decision := state.recovered_decision:
                # A recovered state is as old as the manifest, so its missed markers are ignored:
                # they may have arrived since.
                if transaction.partition in state.partitions:
                    last_ended = lost_markers.decided_by(decision, log, last_ended)
            elif missed := record.missed(transaction.partition):
                last_ended = lost_markers.missed_at(
                    transaction.start_offset, missed, log, last_ended
                )
            if await self._restore(abandoned[transaction], transaction, last_ended):
                known.add(transaction)
        return known

    async def _restore(
        self, partition: Partition, transaction: OpenTransaction, last: Ended | None
    ) -> bool:
        """Restores a transaction's lost marker if its outcome is known, and returns whether it is.

        `last` is the last transaction known to have ended in the partition. A failed append also
        returns True, and the next check repeats it.
        """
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
        """Yields each open transaction together with each stored state that names its producer id.

        A state is what the coordinator stores for one transactional id. It names the current
        producer, the previous one, and the one in its markers. Unless `unfinished_only` is set, the
        producers of markers that partitions missed in the trash count too.
        """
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
        """Returns the open transactions of the led partitions whose last stable offset is held back.

        Only the partitions that `_unsettled` lists are examined. The held-back ones are put back
        on that list, so that the next call examines them even if they have not changed.
        """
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
