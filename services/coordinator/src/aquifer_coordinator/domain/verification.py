"""Admits the first batch of a transaction in a log only if a marker will follow it (KIP-890)."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import contextmanager

from aquifer_core.cluster_metadata.transactions import Transaction, TransactionPhase
from aquifer_core.errors import InvalidRequestError
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.journal.commits import Code
from aquifer_core.journal.logs import LogKey, log_key

GetTransaction = Callable[[str], Awaitable[Transaction | None]]
"""It batches and bounds concurrent reads."""


class Verification:
    """The transactions that one request begins, as the transaction log shows them.

    `begun` has the pairs of log and producer id for which the request opens a transaction. A pair
    stays in `_unmarked` until a marker for it is appended, which makes the state that was read
    outdated.
    """

    def __init__(self, begun: Collection[tuple[LogKey, int]]) -> None:
        self._unmarked = set(begun)
        # Producer id -> its transaction as it was read, and the logs that the transaction includes.
        self._states: dict[int, tuple[Transaction, set[LogKey]]] = {}

    async def read(self, ids: Mapping[int, str], get: GetTransaction) -> None:
        """Reads the producers' transactions, each with its partitions, from the transaction log.

        `ids` maps producer ids to transactional ids.
        """
        producers = list({producer for _, producer in self._unmarked if producer in ids})
        reads = (get(ids[producer]) for producer in producers)
        states = await asyncio.gather(*reads, return_exceptions=True)
        for producer, state in zip(producers, states, strict=True):
            if isinstance(state, Transaction):
                keys = {log_key(each.topic_id, each.partition) for each in state.partitions}
                self._states[producer] = state, keys
            # A client chooses its transactional id. An invalid one must not fail the batches of
            # other clients, so only other errors are raised.
            elif state is not None and not isinstance(state, InvalidRequestError):
                raise state

    def note_marker(self, key: LogKey, producer_id: int) -> None:
        """Notes a marker, which may end the transaction that was read, so the batch needs another check."""
        self._unmarked.discard((key, producer_id))

    def verify(self, key: LogKey, batch: RecordBatch) -> int:
        """Returns NONE if the batch may begin its transaction in the log, and otherwise an error code.

        The code is EARLY, which asks for a resend, if the producer was not verified for this log or
        a marker has intervened. This method is a `TransactionCheck`.
        """
        if (key, batch.producer_id) not in self._unmarked:
            return Code.EARLY
        state, partition_keys = self._states.get(batch.producer_id, (None, ()))
        if state is None or state.producer.producer_id != batch.producer_id:
            return Code.INVALID_PRODUCER_ID_MAPPING
        if state.producer.epoch != batch.producer_epoch:
            return Code.INVALID_PRODUCER_EPOCH
        is_ongoing = state.phase is TransactionPhase.ONGOING and key in partition_keys
        return Code.NONE if is_ongoing else Code.TRANSACTION_ABORTABLE


class Verifications:
    """The verifications in progress, which must learn of every marker."""

    def __init__(self) -> None:
        self._running: set[Verification] = set()

    @contextmanager
    def track(self, begun: Collection[tuple[LogKey, int]]) -> Iterator[Verification]:
        """Yields a verification of pairs of log and producer id, which learns of markers until the context ends."""
        verification = Verification(begun)
        self._running.add(verification)
        try:
            yield verification
        finally:
            self._running.remove(verification)

    def note_marker(self, key: LogKey, producer_id: int) -> None:
        """Passes a marker to every verification.

        Call it together with the marker's append, without an await between them.
        """
        for verification in self._running:
            verification.note_marker(key, producer_id)
