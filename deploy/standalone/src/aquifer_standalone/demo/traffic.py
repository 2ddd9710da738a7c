"""Produces and consumes the data set with librdkafka, as any user would."""

import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

from aquifer_standalone.demo.dataset import Line, timestamp_ms
from aquifer_standalone.demo.digest import PartitionDigest

_ERRORS = 3
"""librdkafka's log level, which hides transient problems."""
_REPORT_EVERY = 20_000
_FLUSH_S = 120.0
_IDLE_S = 60.0
_PROBES = 100
_PROBE_INTERVAL_S = 0.03

Progress = Callable[[int], None]
"""Called periodically with the bytes moved so far."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """Size, duration and digests of a transfer.

    Attributes:
        cold_bytes: bytes of consumed records that no broker's disk had when consuming began.
    """

    digests: Mapping[int, PartitionDigest]
    seconds: float
    cold_bytes: int = 0

    @property
    def records(self) -> int:
        """Records of all partitions."""
        return sum(digest.records for digest in self.digests.values())

    @property
    def end_offsets(self) -> dict[int, int]:
        """The log end offset of each partition, since offsets count from 0."""
        return {number: digest.records for number, digest in self.digests.items()}

    @property
    def size_bytes(self) -> int:
        """Bytes of keys and values of all partitions."""
        return sum(digest.size_bytes for digest in self.digests.values())

    @property
    def mb_per_s(self) -> float:
        """Megabytes (10^6) a second."""
        return self.size_bytes / 1e6 / self.seconds


def produce(
    bootstrap: str,
    topic: str,
    lines: Iterator[Line],
    *,
    partitions: int,
    base_ms: int,
    progress: Progress,
    client: Mapping[str, str] | None = None,
) -> Outcome:
    """Produces every line with an idempotent producer and waits until all are acknowledged.

    The topic must be new: offsets are counted from 0. `client` holds more producer settings.

    Raises:
        KafkaException: a record was not acknowledged.
    """
    failures: list[KafkaError] = []
    producer = Producer(
        {
            "bootstrap.servers": bootstrap,
            "log_level": _ERRORS,
            "enable.idempotence": True,
            "linger.ms": 20,
            "batch.size": 262_144,
            "queue.buffering.max.messages": 500_000,
            "delivery.report.only.error": True,
            "on_delivery": lambda error, _message: failures.append(error),
            **(client or {}),
        }
    )
    digests = {partition: PartitionDigest() for partition in range(partitions)}
    started = time.monotonic()
    sent_bytes = 0
    for number, line in enumerate(lines):
        partition = number % partitions
        digest = digests[partition]
        # The topic is new, so the count of the partition's earlier records is this record's offset.
        at_ms = timestamp_ms(base_ms, digest.records)
        _produce_one(producer, topic, partition, line, at_ms)
        digest.add(digest.records, at_ms, line.key, line.value)
        sent_bytes += len(line.key) + len(line.value)
        if number % _REPORT_EVERY == 0:
            producer.poll(0)
            progress(sent_bytes)
    unacknowledged = producer.flush(_FLUSH_S)
    if failures:
        raise KafkaException(failures[0])
    if unacknowledged:
        raise TimeoutError(
            f"{unacknowledged} records were not acknowledged within {_FLUSH_S:.0f} s"
        )
    progress(sent_bytes)
    return Outcome(digests=digests, seconds=time.monotonic() - started)


def digests_below(
    lines: Iterator[Line], base_ms: int, ends: Mapping[int, int]
) -> dict[int, PartitionDigest]:
    """Returns a digest of the first records that `produce` wrote to each partition.

    `ends` maps each partition to the offset at which its digest stops (exclusive). The records are
    derived again from `lines`, which `produce` distributes over the partitions round-robin.
    """
    digests = {partition: PartitionDigest() for partition in ends}
    for number, line in enumerate(lines):
        offset, partition = divmod(number, len(ends))
        if offset < ends[partition]:
            digests[partition].add(offset, timestamp_ms(base_ms, offset), line.key, line.value)
    return digests


def probe_latencies_s(
    bootstrap: str, topic: str, partitions: int, client: Mapping[str, str]
) -> list[float]:
    """Times the acknowledgements of a slow stream of small records, after one warm-up record per partition.

    Raises:
        TimeoutError: a record was not acknowledged.
    """
    latencies: list[float] = []

    def delivered(error: KafkaError | None, message: Message) -> None:
        if error is None and (latency := message.latency()) is not None:
            latencies.append(latency)

    producer = Producer({"bootstrap.servers": bootstrap, "on_delivery": delivered, **client})
    # The first pass is the warm-up, and its latencies are discarded.
    for count in (partitions, _PROBES):
        latencies.clear()
        for number in range(count):
            producer.produce(topic, b"probe", partition=number % partitions)
            # Wait before the next record. Polling meanwhile runs the `delivered` callbacks.
            due_s = time.monotonic() + _PROBE_INTERVAL_S
            while (left_s := due_s - time.monotonic()) > 0:
                producer.poll(left_s)
        producer.flush(_FLUSH_S)
        if len(latencies) < count:
            raise TimeoutError(f"{count - len(latencies)} records of {topic} were not acknowledged")
    return latencies


def _produce_one(producer: Producer, topic: str, partition: int, line: Line, at_ms: int) -> None:
    """Queues one record, and waits for room while the producer's queue is full."""
    while True:
        try:
            producer.produce(topic, line.value, line.key, partition, timestamp=at_ms)
        except BufferError:
            producer.poll(0.1)
        else:
            return


def consume(
    bootstrap: str,
    topic: str,
    group: str,
    until: Mapping[int, int],
    *,
    progress: Progress,
    cold_below: Mapping[int, int] | None = None,
    client: Mapping[str, str] | None = None,
) -> Outcome:
    """Consumes with a new group from offset 0 until every partition has reached its end, and commits.

    Args:
        until: partition -> log end offset.
        progress: called with the bytes consumed so far.
        cold_below: partition -> first offset on a broker's disk; bytes of records below count as cold.
        client: more consumer settings.

    Raises:
        KafkaException: the consumer failed.
        TimeoutError: no record arrived for a minute.
    """
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": group,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            **(client or {}),
        }
    )
    reader = _Reader(until, cold_below or {}, progress)
    started = time.monotonic()
    try:
        consumer.subscribe([topic])
        reader.read_all(consumer)
        consumer.commit(
            offsets=[TopicPartition(topic, number, end) for number, end in until.items()],
            asynchronous=False,
        )
    finally:
        consumer.close()
    return Outcome(
        digests=reader.digests, seconds=time.monotonic() - started, cold_bytes=reader.cold_bytes
    )


class _Reader:
    """Digests the records that a consumer receives, and counts their bytes.

    `until` has each partition's log end offset. Records below the offsets in `cold_below` count as
    *cold*, which means read from the object store.
    """

    def __init__(
        self, until: Mapping[int, int], cold_below: Mapping[int, int], progress: Progress
    ) -> None:
        self.digests = {partition: PartitionDigest() for partition in until}
        self.cold_bytes = 0
        self._wanted_records = sum(until.values())
        self._cold_below = cold_below
        self._progress = progress
        self._read_bytes = 0

    def read_all(self, consumer: Consumer) -> None:
        """Consumes until all records have arrived, or raises `TimeoutError` if none comes for `_IDLE_S`."""
        seen = 0
        last_record_s = time.monotonic()
        while seen < self._wanted_records:
            messages = consumer.consume(num_messages=10_000, timeout=1.0)
            if messages:
                last_record_s = time.monotonic()
            elif time.monotonic() - last_record_s > _IDLE_S:
                raise TimeoutError(
                    f"{self._wanted_records - seen} of {self._wanted_records} records were not received"
                )
            for message in messages:
                is_record = self._take(message)
                if is_record:
                    seen += 1
            self._progress(self._read_bytes)

    def _take(self, message: Message) -> bool:
        """Adds a record to its digest and returns True.

        Returns False if the message is a transient error, which librdkafka retries by itself.
        """
        if (error := message.error()) is not None:
            if error.retriable() or error.code() == KafkaError.KAFKA_STORAGE_ERROR:
                return False
            raise KafkaException(error)
        partition, offset = message.partition(), message.offset()
        assert partition is not None  # set unless the message is an error
        assert offset is not None
        key, value = message.key(), message.value()
        self.digests[partition].add(offset, message.timestamp()[1], key, value)
        size = len(key or b"") + len(value or b"")
        self._read_bytes += size
        if offset < self._cold_below.get(partition, 0):
            self.cold_bytes += size
        return True
