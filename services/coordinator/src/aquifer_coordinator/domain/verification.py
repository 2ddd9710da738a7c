"""Admits the first batch of a transaction in a log only if a marker will follow it (KIP-890)."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from aquifer_core.cluster_metadata.transactions import Transaction, TransactionPhase
from aquifer_core.errors import InvalidRequestError
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.commits import Code
from aquifer_core.journal.logs import LogKey, log_key

GetTransaction = Callable[[str], Awaitable[Transaction | None]]

_READS_AT_ONCE: Final = 32


class Verification:
    """The transactions that one request begins, as the transaction log shows them."""

    def __init__(self, begun: Collection[tuple[LogKey, int]]) -> None:
        self._unmarked = set(begun)
        self._states: dict[int, tuple[Transaction, set[LogKey]]] = {}

    async def read(self, ids: Mapping[int, str], get: GetTransaction) -> None:
        """Reads the transactional ids of the producers."""
        producers = list({producer for _, producer in self._unmarked if producer in ids})
        for start in range(0, len(producers), _READS_AT_ONCE):
            some = producers[start : start + _READS_AT_ONCE]
            reads = (get(ids[producer]) for producer in some)
            states = await asyncio.gather(*reads, return_exceptions=True)
            for producer, state in zip(some, states, strict=True):
                if isinstance(state, Transaction):
                    keys = {
                        log_key(partition.topic_id, partition.partition)
                        for partition in state.partitions
                    }
                    self._states[producer] = state, keys
                # A client chooses its id. One that cannot exist must not fail the batches of others.
                elif state is not None and not isinstance(state, InvalidRequestError):
                    raise state

    def note_marker(self, key: LogKey, producer_id: int) -> None:
        """What was read may be the transaction that this marker ends."""
        self._unmarked.discard((key, producer_id))

    def verdict(self, key: LogKey, batch: RecordBatch) -> int:
        """Implements `Verdict`."""
        if (key, batch.producer_id) not in self._unmarked:
            return Code.EARLY
        state, keys = self._states.get(batch.producer_id, (None, ()))
        if state is None or state.producer.producer_id != batch.producer_id:
            return Code.INVALID_PRODUCER_ID_MAPPING
        if state.producer.epoch != batch.producer_epoch:
            return Code.INVALID_PRODUCER_EPOCH
        is_ongoing = state.phase is TransactionPhase.ONGOING and key in keys
        return Code.NONE if is_ongoing else Code.TRANSACTION_ABORTABLE


class Verifications:
    """Those in progress."""

    def __init__(self) -> None:
        self._running: set[Verification] = set()

    @contextmanager
    def of(self, begun: Collection[tuple[LogKey, int]]) -> Iterator[Verification]:
        """A verification of producer ids in logs, which hears of markers until the context ends."""
        verification = Verification(begun)
        self._running.add(verification)
        try:
            yield verification
        finally:
            self._running.remove(verification)

    def note_marker(self, key: LogKey, producer_id: int) -> None:
        """Call in the step that orders a marker."""
        for verification in self._running:
            verification.note_marker(key, producer_id)
