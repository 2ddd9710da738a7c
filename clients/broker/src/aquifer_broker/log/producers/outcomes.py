"""Adds the outcomes of open transactions to a snapshot that is tiered, because their markers may be lost before they are copied."""

from collections.abc import Callable, Iterable
from dataclasses import replace

import structlog
from aquifer_core.errors import CorruptIndexError
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.formats.log_dir.producer_snapshot import decode_producers, encode_producers

from aquifer_broker.log.base_state import BaseState

logger = structlog.get_logger(__name__)


def with_outcomes(
    state: BaseState,
    offset: int,
    data: bytes,
    aborted_between: Callable[[int, int], Iterable[AbortedTransaction]],
) -> bytes:
    """Returns the producer snapshot `data`, taken before `offset`, with the outcome of each open transaction that has since been decided."""
    try:
        producers = decode_producers(data)
        starts = {producer.entry.current_txn_first_offset for producer in producers} - {-1}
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
    return encode_producers(
        replace(producer, committed=start not in aborted)
        if (start := producer.entry.current_txn_first_offset) in decided
        else producer
        for producer in producers
    )
