"""Validates the batches of one Produce request, within the limits of a request."""

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Final

from aquifer_core.bounds.records import BATCHES_PER_PARTITION
from aquifer_core.formats.batches.record_batch import BatchHeader, RecordBatch
from aquifer_core.ports import Clock

from aquifer_broker.log.append.client_batch import validate_client_batch_async
from aquifer_broker.log.append.lanes import INLINE
from aquifer_broker.log.append.plain_batches import plain_headers
from aquifer_broker.log.append.request_work import RequestBudgetError, RequestWork
from aquifer_broker.log.append.validation import check_append_size
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.errors import InvalidRecordError, InvalidTimestampError
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import TopicKey
from aquifer_broker.protocol.messages.produce import ZSTD_SINCE
from aquifer_broker.protocol.messages.requests import ProduceRequest
from aquifer_broker.transactions.appender import checked_id

_MAX_NAMED_RECORDS: Final = 1000


class BatchAdmission:
    """Makes Kafka's checks on the batches of one Produce request, for every kind of topic.

    Batches are checked one at a time, in the order of the calls. `_work` limits the request's
    processing in all, and makes it yield to other requests now and then.
    """

    __slots__ = (
        "_allow_zstd",
        "_lock",
        "_now_ms",
        "_records_to_name",
        "_repeats",
        "_transactional_id",
        "_work",
    )

    def __init__(self, call: Call[ProduceRequest], clock: Clock) -> None:
        body, version, client = call.body, call.version, call.client
        self._now_ms = clock.now_ms()
        self._transactional_id = body.transactional_id
        self._allow_zstd = version >= ZSTD_SINCE
        self._work = RequestWork((client.principal, client.host))
        # How many more invalid records the errors in the response may list.
        self._records_to_name = _MAX_NAMED_RECORDS
        # The lock keeps the checks in order. Only a transactional request needs it, because only
        # its partitions are handled concurrently.
        self._lock = None if body.transactional_id is None else asyncio.Lock()
        # The number of batches of each partition; None unless some partition has too many.
        self._repeats = _batches_by_partition(body)

    def check_repeats(self, key: TopicKey, index: int) -> None:
        """Raises `InvalidRequestError` for every batch of a partition that the request names too often."""
        if self._repeats:
            BATCHES_PER_PARTITION.check(self._repeats[key, index])

    async def validate_plain(
        self, batches: Iterable[bytes | None], config: LogConfig
    ) -> list[BatchHeader]:
        """Validates batches in one step, and returns the headers of the leading ones that are plain.

        A *plain* batch passes all checks and is stored unchanged. This fast path stops at the first
        other batch and reports no error. The caller must pass that batch to `check_repeats` and
        `validate`.

        Returns no headers if the request is transactional, repeats a partition too often, or has
        used up its processing budget.
        """
        is_transactional = self._lock is not None
        if self._repeats or is_transactional:
            return []
        if self._work.has_had_its_turn():
            await self._work.let_others_run()
        try:
            self._work.check_budget()
        except RequestBudgetError:
            return []
        return self._work.run_inline(INLINE, plain_headers, batches, config, self._now_ms)

    async def validate(self, records: bytes, config: LogConfig) -> RecordBatch:
        """Checks a batch's format, size, timestamps, keys and transactional id, and returns the batch.

        Producer and transaction state are checked later, where offsets are assigned.

        An error lists the invalid records. Once a request's errors have listed 1,000 records, each
        further error lists only one.
        """
        if self._lock is not None:
            await self._lock.acquire()
        try:
            if self._work.has_had_its_turn():
                await self._work.let_others_run()
            batch = await validate_client_batch_async(
                records, config, self._now_ms, allow_zstd=self._allow_zstd, work=self._work
            )
        except (InvalidRecordError, InvalidTimestampError) as error:
            error.record_errors = error.record_errors[: max(1, self._records_to_name)]
            self._records_to_name -= len(error.record_errors)
            raise
        finally:
            if self._lock is not None:
                self._lock.release()
        check_append_size(batch.size_bytes, config)
        if batch.is_transactional:
            checked_id(self._transactional_id)  # Raises unless the request has a valid id.
        return batch


def _batches_by_partition(body: ProduceRequest) -> Mapping[tuple[TopicKey, int], int] | None:
    """Returns the number of batches for each partition, or None if none has too many."""
    indexes = [data.index for topic in body.topic_data for data in topic.partition_data]
    # A quick test that ignores topics: with few repeated indexes, no partition can exceed the limit.
    if len(indexes) - len(set(indexes)) < BATCHES_PER_PARTITION.most:
        return None
    counts = Counter(
        (topic.topic_key, data.index) for topic in body.topic_data for data in topic.partition_data
    )
    return counts if max(counts.values()) > BATCHES_PER_PARTITION.most else None
