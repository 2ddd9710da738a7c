"""Adds the outcomes of open transactions to a producer snapshot that is about to be tiered.

The markers of those transactions are in later segments, which may be lost before they are copied.
"""

from collections.abc import Callable, Iterable

import structlog
from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.formats.log_dir.producer_rows import add_outcomes, open_transactions

from aquifer_broker.log.base_state import BaseState

logger = structlog.get_logger(__name__)


def with_outcomes(
    state: BaseState,
    offset: int,
    data: bytes,
    aborted_between: Callable[[int, int], Iterable[AbortedTransaction]],
) -> bytes:
    """Returns the producer snapshot `data`, extended with how its open transactions have ended.

    `data` is the producer state before `offset`. Each transaction that was open there, and has
    ended later in the log, is marked as committed or aborted. If the snapshot or a transaction
    index is corrupt, `data` is returned unchanged.
    """
    try:
        open_first_offsets = [first_offset for _, _, first_offset, _ in open_transactions(data)]
        decided = set(filter(state.producers.is_decided, open_first_offsets))
        if not decided:
            return data
        # The empty range selects the aborted transactions that were open at `offset`.
        aborted = {transaction.first_offset for transaction in aborted_between(offset, offset)}
    except CorruptIndexError as error:
        logger.warning(
            "transaction_outcomes_not_stored",
            partition=str(state.topic_id_partition),
            offset=offset,
            error=str(error),
        )
        return data
    # A transaction is identified by its first offset, and True means that it was committed.
    return add_outcomes(data, {start: start not in aborted for start in decided})
