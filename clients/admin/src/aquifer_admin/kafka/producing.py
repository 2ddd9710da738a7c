"""Sends records with librdkafka's idempotent producer, and keeps account of what is stored."""

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from aquifer_core.errors import AquiferError, DeadlineExceededError, InvalidRequestError
from confluent_kafka import KafkaError, KafkaException, Message

from aquifer_admin.kafka.clients import IDLE_S, PATIENCE, create_client
from aquifer_admin.kafka.cluster import KafkaCluster
from aquifer_admin.kafka.failures import client_failure
from aquifer_admin.kafka.library import LIBRARY
from aquifer_admin.kafka.lines import Line

DEFAULT_BATCH_BYTES: Final = 1_048_588
"""Kafka's default `max.message.bytes`."""

_RECORD_OVERHEAD_BYTES: Final = 61 + 19
"""A batch's header, and the most that its first record adds to key, value and headers."""
_HEADER_OVERHEAD_BYTES: Final = 10
_QUEUE_BYTES: Final = 64 << 20
_LARGEST_REQUEST_BYTES: Final = 1_000_000_000
_REQUEST_OVERHEAD_BYTES: Final = 1_000
"""Room in a request for everything but its batch."""
_LARGEST_BATCH_SIZE: Final = 1_000_000


@dataclass(slots=True, kw_only=True)
class Stored:
    """The acknowledged records of a partition. Other producers' records can lie between them."""

    records: int = 0
    first_offset: int | None = None
    last_offset: int | None = None


class Sender:
    """A producer for one topic, which tracks each record by the number of its input line.

    Args:
        batch_bytes: the topic's `max.message.bytes`.
        partition: None lets the key choose, as in Kafka's Java client.

    Attributes:
        max_bytes: the limit for a record's key and value together.
        stored: the acknowledged records, by partition.
        size_bytes: the size of the acknowledged keys and values.
    """

    def __init__(
        self,
        cluster: KafkaCluster,
        tuning: Mapping[str, str],
        *,
        topic: str,
        batch_bytes: int,
        partition: int | None,
        headers: Sequence[tuple[str, bytes]],
    ) -> None:
        batch_bytes = min(batch_bytes, _LARGEST_REQUEST_BYTES - _REQUEST_OVERHEAD_BYTES)
        header_bytes = sum(_HEADER_OVERHEAD_BYTES + len(k.encode()) + len(v) for k, v in headers)
        self.max_bytes = max(0, batch_bytes - _RECORD_OVERHEAD_BYTES - header_bytes)
        self.stored: dict[int, Stored] = {}
        self.size_bytes = 0
        self._topic = topic
        # The sender gives up if no record is acknowledged for `_patience_s` after `_progress_at`.
        self._patience_s = PATIENCE * cluster.timeout_s
        self._progress_at = time.monotonic()
        self._unconfirmed_lines: set[int] = set()  # The lines that are in flight or have failed.
        self._in_flight = 0  # The number of records that await their delivery report.
        self._failure: AquiferError | None = None  # The first failure, which `check` raises.
        self._last_error = ""  # librdkafka's last error, as a suffix for the timeout's message.
        self._producer = create_client(
            LIBRARY.get().producer,
            defaults=cluster.client_properties()
            | {
                "enable.idempotence": True,
                "partitioner": "murmur2_random",
                "batch.size": max(1, min(batch_bytes, _LARGEST_BATCH_SIZE)),
                "message.max.bytes": batch_bytes + _REQUEST_OVERHEAD_BYTES,
                "queue.buffering.max.kbytes": max(_QUEUE_BYTES, 2 * batch_bytes) >> 10,
                # Records never time out, because their time in the queue says nothing about the
                # brokers. `check` watches for progress instead.
                "message.timeout.ms": 0,
            },
            tuning=tuning,
            required={"error_cb": self._note, "delivery.report.only.error": False},
        )
        self._produce: Callable[..., None] = partial(
            self._producer.produce,
            topic,
            partition=-1 if partition is None else partition,
            headers=list(headers) or None,
        )

    @property
    def records(self) -> int:
        """The number of stored records."""
        return sum(stored.records for stored in self.stored.values())

    async def send(self, line: Line) -> None:
        """Queues a record, and waits while the queue is full.

        Raises:
            AquiferError: this or an earlier record was refused, or none has been acknowledged for
                too long.
        """
        line_number, key, value = line
        if not self._in_flight:
            # Time without records in flight does not count as a lack of progress.
            self._progress_at = time.monotonic()
        while True:
            try:
                self._produce(value, key, on_delivery=partial(self._delivered, line_number))
                break
            except BufferError:
                self.check()
                await asyncio.sleep(IDLE_S)
            except KafkaException as error:
                # An earlier fatal error, such as a missing ACL, may be the real cause. `check`
                # raises that error if there is one.
                self.check()
                raise client_failure(f"line {line_number}", error.args[0]) from error
        self._in_flight += 1
        self._unconfirmed_lines.add(line_number)

    def check(self) -> None:
        """Processes the acknowledgements that have arrived.

        Raises:
            AquiferError: a record was refused, or none has been acknowledged for too long.
        """
        self._poll()
        if self._failure:
            raise self._failure
        if self._in_flight and time.monotonic() - self._progress_at > self._patience_s:
            raise DeadlineExceededError(
                f"topic {self._topic!r} acknowledged nothing for {self._patience_s:g} s{self._last_error};"
                " see `aquifer status`, or increase --timeout"
            )

    async def drain(self) -> None:
        """Waits until every record is acknowledged or refused, or the brokers make no progress."""
        self._poll()
        while self._in_flight and time.monotonic() - self._progress_at <= self._patience_s:
            if self._failure:
                self.discard_queued()
            await asyncio.sleep(IDLE_S)
            self._poll()

    def discard_queued(self) -> None:
        """Gives up the records that have not been sent."""
        self._producer.purge(in_queue=True, in_flight=False, blocking=False)

    def account(self) -> str:
        """Returns a clause on how many records are stored, and from which line on some may be missing.

        A user needs that to resume after a failure. No line is named if all were acknowledged, or
        if the records were definitely refused and none is stored.
        """
        is_refused = isinstance(self._failure, InvalidRequestError) and not self._in_flight
        if not self._unconfirmed_lines or (is_refused and not self.records):
            return f"records produced: {self.records:,}"
        return (
            f"records produced: {self.records:,};"
            f" line {min(self._unconfirmed_lines)} and later ones may be missing"
        )

    def _poll(self) -> None:
        try:
            self._producer.poll(0)
        except KafkaException as error:
            self._failure = self._failure or client_failure(f"topic {self._topic!r}", error.args[0])

    def _delivered(self, number: int, error: KafkaError | None, message: Message) -> None:
        """Handles librdkafka's delivery report for the record of line `number`."""
        self._in_flight -= 1
        if error:
            self._failure = self._failure or client_failure(f"line {number}", error)
            return
        self._progress_at = time.monotonic()
        self._unconfirmed_lines.remove(number)
        self.size_bytes += len(message) + len(message.key() or b"")
        partition = message.partition() or 0
        if (stored := self.stored.get(partition)) is None:
            stored = self.stored[partition] = Stored()
        stored.records += 1
        # The acknowledgement of a repeated batch can lack its offset.
        if (offset := message.offset()) is not None and offset >= 0:
            stored.last_offset = offset
            if stored.first_offset is None:
                stored.first_offset = offset

    def _note(self, error: KafkaError) -> None:
        """Remembers librdkafka's last specific error, for the message about a lack of progress."""
        if error.code() != KafkaError._ALL_BROKERS_DOWN:
            self._last_error = f" (last error: {error.str()})"
