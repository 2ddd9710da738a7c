"""Reads a partition's batches as they are stored, through Kafka's protocol."""

import asyncio
from collections import deque
from datetime import timedelta
from typing import Any, Final, NamedTuple

from aquifer_client._kafka.brokers import Address
from aquifer_core.errors import UnavailableError
from aquifer_core.formats.batches.record_batch import RecordBatch, iter_batches, validate_crc
from confluent_kafka import KafkaError

from aquifer_admin.kafka.cluster import KafkaCluster, PartitionKey, Results, Topic
from aquifer_admin.kafka.failures import refusal, whole

_FETCH_BYTES: Final = 4 << 20
_MAX_WAIT: Final = timedelta(milliseconds=500)


class ExpiredError(UnavailableError):
    """The log no longer has the offset that is read."""


class Batch(NamedTuple):
    """A batch with records, and whether a consumer with `read_committed` skips it as aborted."""

    stored: RecordBatch
    is_aborted: bool


class Cursor:
    """A position in a partition."""

    def __init__(self, cluster: KafkaCluster, topic: Topic, number: int) -> None:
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
        """Returns the next batch, or None at the end. A broker that returns nothing until the timeout has no further batch.

        Raises:
            ExpiredError: The log start has passed the position.
        """
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + self._cluster.timeout_s
        while not self._batches and self._offset < self._end:
            before = self._offset
            self._take(whole(await self._cluster.at_leaders([self._key], self._fetch))[self._key])
            if self._offset > before:
                deadline_s = loop.time() + self._cluster.timeout_s
            elif loop.time() >= deadline_s:
                self._offset = self._end
        return self._batches.popleft() if self._batches else None

    async def _fetch(self, leader: Address, _: list[PartitionKey]) -> Results[PartitionKey, Any]:
        name, number = self._key
        asked = {
            "partition": number,
            "fetch_offset": self._offset,
            "partition_max_bytes": _FETCH_BYTES,
        }
        response = await self._cluster.ask(
            leader,
            "fetch",
            max_wait=_MAX_WAIT,
            min_bytes=1,
            max_bytes=_FETCH_BYTES,
            isolation_level=1,
            topics=[{"topic_id": self._topic_id, "partitions": [asked]}],
            forgotten_topics_data=(),
        )
        await asyncio.sleep(response.throttle_time.total_seconds())
        rows = [row for topic in response.responses for row in topic.partitions]
        code = response.error_code or (rows and rows[0].error_code)
        if code and code != KafkaError.OFFSET_OUT_OF_RANGE:
            return {self._key: refusal(f"{name}-{number}", code)}
        return {self._key: rows[0]} if rows else {}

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
