"""Reads a partition's batches as they are stored, through Kafka's protocol."""

import asyncio
from collections import deque
from functools import partial
from typing import Any, Final, NamedTuple

from aquifer_client.kafka.brokers import Address
from aquifer_client.kafka.reads import MAX_TIMESTAMP, KafkaPartition, fetch
from aquifer_client.kafka.router import Results
from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.concurrency.keyed_locks import KeyedLocks
from aquifer_core.errors import UnavailableError
from aquifer_core.formats.batches.record_batch import RecordBatch, iter_batches, validate_crc
from confluent_kafka import KafkaError

from aquifer_admin.kafka.cluster import KafkaCluster, PartitionKey, Topic
from aquifer_admin.kafka.failures import refusal, whole

_FETCH_BYTES: Final = 4 << 20
_FIRST_WAIT_S: Final = 0.5
_MAX_THROTTLED: Final = 100
"""A batch that is larger than a quota's whole window is never served."""


class ExpiredError(UnavailableError):
    """The log no longer has the offset that is read."""


class Batch(NamedTuple):
    """A batch with records, and whether a consumer with `read_committed` skips it as aborted."""

    stored: RecordBatch
    is_aborted: bool


class Pace:
    """Limits the combined rate of the reads that share it. A rate of 0 means no limit.

    Attributes:
        max_bytes: The size of one fetch: a quarter of a second's bytes, between 4 KiB and
            `_FETCH_BYTES`.
    """

    def __init__(self, bytes_per_second: int = 0) -> None:
        self.max_bytes: Final = (
            min(_FETCH_BYTES, max(4 << 10, bytes_per_second // 4))
            if bytes_per_second
            else _FETCH_BYTES
        )
        self._rate = bytes_per_second
        self._next_read_at_s = 0.0

    async def charge(self, size_bytes: int) -> None:
        """Counts the bytes of a read, and sleeps until the rate allows the next read."""
        if self._rate:
            now_s = asyncio.get_running_loop().time()
            self._next_read_at_s = max(self._next_read_at_s, now_s) + size_bytes / self._rate
            await asyncio.sleep(self._next_read_at_s - now_s)


def keep_to_quotas(cluster: KafkaCluster) -> None:
    """Replaces `cluster.ask` with a version that waits while a broker throttles the client.

    A throttled fetch that returned no records is repeated, up to `_MAX_THROTTLED` times. A broker
    does not read a throttled connection, so the requests to each broker are sent one at a time, and
    their timeouts begin after the wait.
    """
    ask, broker_locks = cluster.ask, KeyedLocks[Address]()

    async def ask_in_turn(address: Address, request: str, **fields: Any) -> Any:
        async with broker_locks.hold(address):
            for _ in range(_MAX_THROTTLED):
                response = await ask(address, request, **fields)
                throttle = getattr(response, "throttle_time", None)
                if not throttle:
                    break
                await asyncio.sleep(throttle.total_seconds())
                # A broker answers a throttled fetch without records, so only that is repeated.
                is_empty_fetch = request == "fetch" and not any(
                    row.records for topic in response.responses for row in topic.partitions
                )
                if not is_empty_fetch:
                    break
            return response

    cluster.ask = ask_in_turn


class Cursor:
    """Reads the batches in a range of offsets of one partition, with `read_committed` fetches.

    `_offset` is the next offset to fetch and `_end` the exclusive end of the range. `_batches`
    holds the batches that were fetched and not returned yet, and `_max_timestamp_ms` the highest
    timestamp that was fetched.
    """

    def __init__(
        self,
        cluster: KafkaCluster,
        topic: Topic,
        number: int,
        *,
        is_compacted: bool,
        pace: Pace | None = None,
    ) -> None:
        self._is_compacted = is_compacted
        self._pace = pace or Pace()
        self._wait_s = _FIRST_WAIT_S  # A fetch's maximum wait. It doubles after an empty fetch.
        self._max_timestamp_ms = -1
        self._cluster = cluster
        self._topic_id = topic.topic_id
        self._key = (topic.name, number)
        self._batches: deque[Batch] = deque()
        self._offset = self._end = 0

    async def listed(self, timestamp: int) -> int:
        """Returns the offset that ListOffsets gives for a timestamp, `EARLIEST` or `LATEST`.

        `LATEST` gives the last stable offset.
        """
        return whole(await self._cluster.offsets([self._key], timestamp, committed=True))[self._key]

    def seek(self, offsets: range) -> None:
        """Sets the offsets to read. The first and last batches may extend beyond them."""
        self._batches.clear()
        self._offset, self._end = offsets.start, offsets.stop

    async def next(self) -> Batch | None:
        """Returns the next batch, or None at the end of the range.

        Raises:
            ExpiredError: The log start has passed the next offset to read.
            UnavailableError: Fetches return nothing until the timeout, and compaction does not
                explain it.
        """
        loop, timeout_s = asyncio.get_running_loop(), self._cluster.timeout_s
        deadline_s = loop.time() + timeout_s
        while not self._batches and self._offset < self._end:
            offset_before = self._offset
            fetched = whole(await self._cluster.at_leaders([self._key], self._fetch))[self._key]
            self._take(fetched)
            await self._pace.charge(len(fetched.records or b""))
            if self._offset > offset_before:
                deadline_s = loop.time() + timeout_s
            elif loop.time() < deadline_s:
                # Some releases of Kafka cancel a read from the bucket when the fetch's maximum
                # wait is over, so the next fetch waits longer.
                self._wait_s = max(_FIRST_WAIT_S, min(2 * self._wait_s, timeout_s / 2))
            elif await self._is_rest_compacted_away(fetched):
                self._offset = self._end
            else:
                offsets = offsets_text(range(self._offset, self._end))
                raise UnavailableError(
                    f"cluster {self._cluster.cluster_id} returns no batch for offsets {offsets}; "
                    "if it is only slow, raise --timeout"
                )
        return self._batches.popleft() if self._batches else None

    async def _is_rest_compacted_away(self, fetched: Any) -> bool:
        """Whether compaction has removed every record in the unread part of the range.

        An empty fetch is no proof. ListOffsets takes another path through the broker, so it is
        asked for two records: the first that is newer than all fetched records, and the one with
        the log's highest timestamp. Neither may be in the unread part.
        """
        if not self._is_compacted or fetched.last_stable_offset < self._end:
            return False
        found = [
            await self.listed(timestamp)
            for timestamp in (self._max_timestamp_ms + 1, MAX_TIMESTAMP)
        ]
        return not any(self._offset <= offset < self._end for offset in found)

    async def _fetch(self, leader: Address, _: list[PartitionKey]) -> Results[PartitionKey, Any]:
        """Fetches from the leader, or from the read replica that the leader prefers.

        Returns the partition's part of the response, or its error, under the partition's key.
        `OFFSET_OUT_OF_RANGE` is left in the response for the caller to handle. Returns an empty
        result if no broker has served the fetch.
        """
        name, number = self._key
        row = await self._fetch_at(leader)
        if row and not row.records and row.preferred_read_replica >= 0:
            replica = self._cluster.brokers.get(row.preferred_read_replica)
            row = await self._fetch_at(replica) if replica else None
        if row and row.error_code and row.error_code != KafkaError.OFFSET_OUT_OF_RANGE:
            return {self._key: refusal(f"{name}-{number}", row.error_code)}
        # A response that has no records and names yet another replica has not served the fetch.
        is_served = row and (row.records or row.preferred_read_replica < 0)
        return {self._key: row} if is_served else {}

    async def _fetch_at(self, address: Address) -> Any:
        """Fetches at the current offset from one broker, and returns the partition's response."""
        name, number = self._key
        partition = KafkaPartition(name, number, self._topic_id)
        fetched = await fetch(
            partial(self._cluster.ask, address),
            {partition: self._offset},
            self._pace.max_bytes,
            wait_s=self._wait_s,
            committed=True,
        )
        if fetched.error_code:
            raise refusal(f"{name}-{number}", fetched.error_code)
        return fetched.rows.get(partition)

    def _take(self, fetched: Any) -> None:
        """Queues the fetched batches that have records in the range, and advances the offset.

        Each batch is marked as aborted or not, in the way that Kafka's consumer decides it.

        Raises:
            ExpiredError: The fetch failed. `_fetch` passes on only `OFFSET_OUT_OF_RANGE`.
        """
        if fetched.error_code:
            name, number = self._key
            raise ExpiredError(f"{name}-{number} has no offset {self._offset}; repeat the command")
        # The order is descending, so that `pop` returns the transaction that begins first.
        upcoming_aborts = sorted(
            ((row.first_offset, row.producer_id) for row in fetched.aborted_transactions or ()),
            reverse=True,
        )
        aborted_producers: set[int] = set()
        for batch in iter_batches(fetched.records or b""):
            # A producer's batches are aborted from the first offset of its aborted transaction up
            # to its next control batch.
            while upcoming_aborts and upcoming_aborts[-1][0] <= batch.last_offset:
                _first_offset, producer_id = upcoming_aborts.pop()
                aborted_producers.add(producer_id)
            if batch.is_control:
                aborted_producers.discard(batch.producer_id)
            is_in_range = batch.base_offset < self._end and batch.last_offset >= self._offset
            if batch.record_count and is_in_range:
                validate_crc(batch)
                is_aborted = batch.is_transactional and batch.producer_id in aborted_producers
                self._batches.append(Batch(batch, is_aborted))
            self._offset = max(self._offset, batch.next_offset)
            self._max_timestamp_ms = max(self._max_timestamp_ms, batch.max_timestamp_ms)
