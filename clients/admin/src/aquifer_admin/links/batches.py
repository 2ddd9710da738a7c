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
    """Keeps all reads that share it to a rate; 0 is no limit."""

    def __init__(self, bytes_per_second: int = 0) -> None:
        self.max_bytes: Final = (
            min(_FETCH_BYTES, max(4 << 10, bytes_per_second // 4))
            if bytes_per_second
            else _FETCH_BYTES
        )
        self._rate = bytes_per_second
        self._free_s = 0.0

    async def charge(self, size_bytes: int) -> None:
        """Waits for the time that a read has used."""
        if self._rate:
            now_s = asyncio.get_running_loop().time()
            self._free_s = max(self._free_s, now_s) + size_bytes / self._rate
            await asyncio.sleep(self._free_s - now_s)


def keep_to_quotas(cluster: KafkaCluster) -> None:
    """Makes a cluster's requests wait while it throttles them, and repeats a fetch that got only the time to wait.

    A broker does not read a throttled connection, so requests take turns, and their timeouts begin after the wait.
    """
    ask, turns = cluster.ask, KeyedLocks[Address]()

    async def ask_in_turn(address: Address, request: str, **fields: Any) -> Any:
        async with turns.hold(address):
            for _ in range(_MAX_THROTTLED):
                response = await ask(address, request, **fields)
                if not (throttle := getattr(response, "throttle_time", None)):
                    break
                await asyncio.sleep(throttle.total_seconds())
                if request != "fetch" or any(
                    row.records for topic in response.responses for row in topic.partitions
                ):
                    break
            return response

    cluster.ask = ask_in_turn


class Cursor:
    """A position in a partition."""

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
        self._wait_s, self._timestamp_ms = _FIRST_WAIT_S, -1
        self._cluster = cluster
        self._topic_id = topic.topic_id
        self._key = (topic.name, number)
        self._batches: deque[Batch] = deque()
        self._offset = self._end = 0

    async def listed(self, timestamp: int) -> int:
        """Lists the `EARLIEST` offset, or with `LATEST` the last stable one."""
        return whole(await self._cluster.offsets([self._key], timestamp, committed=True))[self._key]

    def seek(self, offsets: range) -> None:
        """Chooses the offsets to read. The first and the last batch may have others too."""
        self._batches.clear()
        self._offset, self._end = offsets.start, offsets.stop

    async def next(self) -> Batch | None:
        """Returns the next batch, or None at the end.

        Raises:
            ExpiredError: The log start has passed the position.
            UnavailableError: The broker returns nothing until the timeout, and does not show that it has nothing.
        """
        loop, timeout_s = asyncio.get_running_loop(), self._cluster.timeout_s
        deadline_s = loop.time() + timeout_s
        while not self._batches and self._offset < self._end:
            before = self._offset
            fetched = whole(await self._cluster.at_leaders([self._key], self._fetch))[self._key]
            self._take(fetched)
            await self._pace.charge(len(fetched.records or b""))
            if self._offset > before:
                deadline_s = loop.time() + timeout_s
            elif loop.time() < deadline_s:
                # Some releases of Kafka cancel a read from the bucket when the wait is over.
                self._wait_s = max(_FIRST_WAIT_S, min(2 * self._wait_s, timeout_s / 2))
            elif await self._is_emptied(fetched):
                self._offset = self._end
            else:
                offsets = offsets_text(range(self._offset, self._end))
                raise UnavailableError(
                    f"cluster {self._cluster.cluster_id} returns no batch for offsets {offsets}; "
                    "if it is only slow, raise --timeout"
                )
        return self._batches.popleft() if self._batches else None

    async def _is_emptied(self, fetched: Any) -> bool:
        """Whether compaction has removed the rest.

        Searches by time, which take another way through the broker, must not find a record there.
        """
        if not self._is_compacted or fetched.last_stable_offset < self._end:
            return False
        found = [
            await self.listed(timestamp) for timestamp in (self._timestamp_ms + 1, MAX_TIMESTAMP)
        ]
        return not any(self._offset <= offset < self._end for offset in found)

    async def _fetch(self, leader: Address, _: list[PartitionKey]) -> Results[PartitionKey, Any]:
        (name, number), row = self._key, await self._fetch_at(leader)
        if row and not row.records and row.preferred_read_replica >= 0:
            replica = self._cluster.brokers.get(row.preferred_read_replica)
            row = await self._fetch_at(replica) if replica else None
        if row and row.error_code and row.error_code != KafkaError.OFFSET_OUT_OF_RANGE:
            return {self._key: refusal(f"{name}-{number}", row.error_code)}
        return {self._key: row} if row and (row.records or row.preferred_read_replica < 0) else {}

    async def _fetch_at(self, address: Address) -> Any:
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
        if fetched.error_code:
            name, number = self._key
            raise ExpiredError(f"{name}-{number} has no offset {self._offset}; repeat the command")
        pending = sorted(
            ((row.first_offset, row.producer_id) for row in fetched.aborted_transactions or ()),
            reverse=True,
        )
        aborting: set[int] = set()
        for batch in iter_batches(fetched.records or b""):
            while pending and pending[-1][0] <= batch.last_offset:
                aborting.add(pending.pop()[1])
            if batch.is_control:
                aborting.discard(batch.producer_id)
            if (
                batch.record_count
                and batch.base_offset < self._end
                and batch.last_offset >= self._offset
            ):
                validate_crc(batch)
                is_aborted = batch.is_transactional and batch.producer_id in aborting
                self._batches.append(Batch(batch, is_aborted))
            self._offset = max(self._offset, batch.next_offset)
            self._timestamp_ms = max(self._timestamp_ms, batch.max_timestamp_ms)
