"""Adds the outcomes of open transactions to a snapshot that is tiered, because their markers may be
lost before they are copied.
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
    """Returns the producer snapshot `data`, taken before `offset`, with the outcome of each open
    transaction that has since been decided.
    """
    try:
        starts = [first_offset for _, _, first_offset, _ in open_transactions(data)]
        decided = set(filter(state.producers.is_decided, starts))
        if not decided:
            return data
        aborted = {transaction.first_offset for transaction in aborted_between(offset, offset)}
    except CorruptIndexError as error:
        logger.warning(
            "transaction_outcomes_not_stored",
            partition=str(state.topic_id_partition),
            offset=offset,
            error=str(error),
        )
        return data
    return add_outcomes(data, {start: start not in aborted for start in decided})
