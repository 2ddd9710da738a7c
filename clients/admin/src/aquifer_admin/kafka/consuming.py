"""Reads partitions of one topic with librdkafka's consumer, without joining a group.

A partition's *position* is the next offset to read from it.
"""

import asyncio
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, Self

from aquifer_client.kafka.reads import EARLIEST, LATEST
from aquifer_core.errors import (
    AquiferError,
    DeadlineExceededError,
    ErrorReason,
    OffsetOutOfRangeError,
    RemoteResourceNotFoundError,
    UnavailableError,
)
from aquifer_core.text.escaping import shell_arguments
from confluent_kafka import KafkaError, KafkaException, Message, TopicPartition

from aquifer_admin.kafka.clients import IDLE_S, PATIENCE, create_client
from aquifer_admin.kafka.cluster import KafkaCluster, Topic
from aquifer_admin.kafka.failures import client_failure, whole
from aquifer_admin.kafka.library import LIBRARY
from aquifer_admin.services.blocking import in_thread

_RECORDS_AT_ONCE: Final = 1_000
_WATCH_S: Final = 2.0
_CLOSE_S: Final = 2.0
_TOPIC_GONE: Final = (
    KafkaError.UNKNOWN_TOPIC_OR_PART,
    KafkaError.UNKNOWN_TOPIC_ID,
    KafkaError._UNKNOWN_TOPIC,
    KafkaError._UNKNOWN_PARTITION,
)
_TRANSIENT: Final = (KafkaError._TRANSPORT, KafkaError._RESOLVE, KafkaError._ALL_BROKERS_DOWN)
_IGNORED: Final = (KafkaError.GROUP_AUTHORIZATION_FAILED, *_TOPIC_GONE, *_TRANSIENT)
"""librdkafka looks up a group that it does not use, and `_watch` tells whether the topic is gone."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Start:
    """Where to begin in each partition. At most one place is given; without one, at the log start.

    Attributes:
        offset: a negative one counts back from the end.
        timestamp_ms: a time, or `LATEST`.
        resumed: the offsets of `group_id`, by partition.
    """

    offset: int | None = None
    timestamp_ms: int | None = None
    resumed: Mapping[int, int] = field(default_factory=dict)
    group_id: str = ""


@dataclass(frozen=True, slots=True)
class Batch:
    """Records, and the next offset of each partition that has advanced."""

    records: list[Message]
    positions: dict[int, int]


async def find_ranges(
    cluster: KafkaCluster,
    topic: Topic,
    partitions: list[int] | None,
    start: Start,
    *,
    committed: bool,
    notify: Callable[[str], None],
) -> dict[int, range]:
    """Returns the offsets to read in each partition, from `start` to the log end, by partition number.

    A start below the log start is moved up to it. With `committed`, the ranges end at the last
    stable offset. `notify` gets a warning if deleted records are skipped, or if an open transaction
    holds records back.

    Raises:
        OffsetOutOfRangeError: the start offset is past the end of every partition, or a group's
            offset is past the end of its partition.
    """
    keys = topic.partitions(partitions)

    async def offsets(timestamp_ms: int, *, stable: bool = committed) -> dict[int, int]:
        found = whole(await cluster.offsets(keys, timestamp_ms, committed=stable))
        return {number: offset for (_, number), offset in found.items()}

    log_starts = await offsets(EARLIEST)
    high_watermarks = await offsets(LATEST, stable=False)
    ends = await offsets(LATEST) if committed else high_watermarks
    if held_back := [number for number, end in ends.items() if end < high_watermarks[number]]:
        notify(
            f"an open transaction holds back {topic.name}-{held_back[0]} from offset {ends[held_back[0]]}"
            f"{_others(held_back)}; --uncommitted reads past it"
        )
    if start.timestamp_ms == LATEST:
        starts = ends
    elif start.timestamp_ms is not None:
        found = await offsets(start.timestamp_ms)  # -1 where no record is that recent.
        starts = {
            number: ends[number] if start_offset < 0 else start_offset
            for number, start_offset in found.items()
        }
    elif start.offset is not None and start.offset < 0:
        # A negative offset counts back from the end.
        starts = {
            number: max(log_starts[number], end + start.offset) for number, end in ends.items()
        }
    elif start.offset is not None:
        if start.offset > (log_end := max(high_watermarks.values())):
            raise OffsetOutOfRangeError(
                f"offset {start.offset} is past the end of topic {topic.name!r}; use at most {log_end}"
            )
        starts = {number: min(start.offset, end) for number, end in high_watermarks.items()}
    else:
        starts = _resumed_starts(topic.name, start, log_starts, high_watermarks)
    deleted = [number for number, offset in starts.items() if offset < log_starts[number]]
    if deleted:
        first = deleted[0]
        notify(
            _deleted_text(topic.name, first, starts[first], log_starts[first]) + _others(deleted)
        )
    return {
        number: range(max(start_offset, log_starts[number]), ends[number])
        for number, start_offset in starts.items()
    }


def _resumed_starts(
    topic: str, start: Start, log_starts: dict[int, int], high_watermarks: dict[int, int]
) -> dict[int, int]:
    """Returns the group's offset in each partition, or the log start where the group has none.

    Raises:
        OffsetOutOfRangeError: an offset of the group is past the end of its partition.
    """
    starts = {number: start.resumed.get(number, offset) for number, offset in log_starts.items()}
    for number, offset in starts.items():
        if offset > high_watermarks[number]:
            reset = f"--topic {topic} --partition {number} --to-latest --apply"
            raise OffsetOutOfRangeError(
                f"the group's offset {offset} is past the end of {topic}-{number};"
                f" move it with `aquifer groups reset {shell_arguments(start.group_id, options=reset)}`"
            )
    return starts


class Reader:
    """Reads a range of offsets from each of a topic's partitions. An async context manager.

    A range need not end with a record: it can end with a transaction marker, with aborted records
    or in a gap from compaction. Then the consumer's report of the log end finishes it.

    Args:
        ranges: the offsets to read, by partition number.
        follow: read past the ends, and wait through outages.
        all_partitions: when following, also read partitions that are added.
        notify: is called with each warning.
    """

    def __init__(
        self,
        cluster: KafkaCluster,
        tuning: Mapping[str, str],
        *,
        topic: Topic,
        ranges: Mapping[int, range],
        committed: bool,
        follow: bool,
        all_partitions: bool,
        notify: Callable[[str], None],
    ) -> None:
        self._cluster = cluster
        self._topic = topic
        self._follow = follow
        self._reads_new_partitions = follow and all_partitions
        self._notify = notify
        # Partition number -> the exclusive end of its range. When following, ranges have no end.
        self._ends = {} if follow else {number: offsets.stop for number, offsets in ranges.items()}
        # Partition number -> the next offset. A partition is removed once its range has been read.
        self._positions = {
            number: offsets.start for number, offsets in ranges.items() if offsets or follow
        }
        self._watched_at = time.monotonic()  # When `_watch` last reread the topic's metadata.
        self._is_cut_off = False  # Whether the brokers were unavailable at that time.
        properties = cluster.client_properties()
        self._ignored: tuple[int, ...] = _IGNORED
        if properties.get("sasl.mechanism", "").upper() == "OAUTHBEARER":
            # librdkafka logs in with an expired token until it has a new token, so its login errors
            # can be temporary. If the login is really refused, `_watch` fails too.
            self._ignored += (KafkaError._AUTHENTICATION,)
        self._consumer = create_client(
            LIBRARY.get().consumer,
            defaults=properties
            | {
                "check.crcs": True,
                "fetch.queue.backoff.ms": 10,
                "fetch.wait.max.ms": 500 if follow else 100,
            },
            tuning=tuning,
            required={
                "group.id": "aquifer-consume",
                "enable.auto.commit": False,
                "enable.auto.offset.store": False,
                "enable.partition.eof": True,
                "auto.offset.reset": "error",
                "isolation.level": "read_committed" if committed else "read_uncommitted",
            },
        )

    async def __aenter__(self) -> Self:
        self._consumer.incremental_assign(
            [self._topic_partition(*position) for position in self._positions.items()]
        )
        return self

    async def __aexit__(self, *_: object) -> None:
        # Nothing is left to commit, so a broker that hangs need not delay the exit.
        with suppress(TimeoutError):
            async with asyncio.timeout(_CLOSE_S):
                await in_thread(self._consumer.close)

    @property
    def is_done(self) -> bool:
        """Whether every range has been read."""
        return not self._positions

    async def read(self, max_records: int | None) -> Batch:
        """Waits until some partition advances, and returns up to `max_records` records.

        When following, it does not wait, and may return an empty batch.

        Raises:
            AquiferError: the topic is gone, a fetch failed for good, or no partition advances in
                time.
        """
        patience_s = PATIENCE * self._cluster.timeout_s
        deadline, last_progress = time.monotonic() + patience_s, None
        while True:
            await self._watch()
            batch = await self._poll(min(max_records or _RECORDS_AT_ONCE, _RECORDS_AT_ONCE))
            if batch.positions:
                return batch
            await asyncio.sleep(IDLE_S)
            if self._follow:
                return batch
            if time.monotonic() > deadline:
                # The consumer may have been skipping aborted records. So give up only if it has not
                # moved since the last deadline, or since the start of this call.
                progress = self._consumer_positions()
                if progress == (last_progress or self._positions):
                    number = min(progress)
                    raise DeadlineExceededError(
                        f"{self._topic.name}-{number} returned nothing at offset {progress[number]} "
                        f"for {patience_s:g} s; see `aquifer why "
                        f"{shell_arguments(self._topic.name, number, options=f'--offset {progress[number]}')}`, "
                        "or increase --timeout"
                    )
                deadline, last_progress = time.monotonic() + patience_s, progress

    def _consumer_positions(self) -> dict[int, int]:
        """Returns how far librdkafka's consumer has got in each unfinished partition.

        The consumer skips aborted records without returning them, so it can be ahead of
        `_positions`.
        """
        positions = self._consumer.position(
            [self._topic_partition(*position) for position in self._positions.items()]
        )
        return {
            position.partition: max(position.offset, self._positions[position.partition])
            for position in positions
        }

    async def _poll(self, max_records: int) -> Batch:
        """Takes the messages that the consumer has ready, and returns the records within the ranges.

        It also handles the consumer's events: the end of a partition, and an offset that is out of
        range.
        """
        batch = Batch([], {})
        try:
            messages = self._consumer.consume(max_records, 0)
        except KafkaException as error:
            raise client_failure(f"topic {self._topic.name!r}", error.args[0]) from error
        for message in messages:
            partition, offset = message.partition() or 0, message.offset() or 0
            if (problem := message.error()) is None:
                # When following, a partition has no end, so every record is within its range.
                if partition in self._positions and offset < self._ends.get(partition, offset + 1):
                    batch.records.append(message)
                self._advance(batch, partition, offset + 1)
            elif problem.code() == KafkaError._PARTITION_EOF:
                self._advance(batch, partition, offset)
            elif problem.code() == KafkaError._AUTO_OFFSET_RESET:
                await self._skip_deleted(batch, partition)
            elif problem.code() not in self._ignored:
                raise client_failure(f"{self._topic.name}-{partition}", problem)
        return batch

    def _advance(self, batch: Batch, number: int, offset: int) -> None:
        """Moves partition `number` forward to `offset`, and pauses it if that ends its range.

        The new position is also noted in `batch`. Does nothing if the partition is finished, or is
        already that far.
        """
        if offset <= self._positions.get(number, offset):
            return
        # When following, a partition has no end, so the default is an end that is not reached yet.
        end = self._ends.get(number, offset + 1)
        batch.positions[number] = self._positions[number] = min(offset, end)
        if offset >= end:
            self._consumer.pause([self._topic_partition(number, self._positions.pop(number))])

    async def _skip_deleted(self, batch: Batch, number: int) -> None:
        """Continues a partition at its log start, after its position was reported out of range.

        Raises:
            OffsetOutOfRangeError: the position is not below the log start, so the log was truncated
                or replaced.
        """
        if number not in self._positions:
            return
        key, offset = (self._topic.name, number), self._positions[number]
        log_start = whole(await self._cluster.offsets([key], EARLIEST))[key]
        if log_start <= offset:
            raise OffsetOutOfRangeError(
                f"{key[0]}-{number} was truncated or replaced below offset {offset} during the read;"
                " see `aquifer status`, and run the command again"
            )
        self._notify(_deleted_text(*key, offset, log_start))
        self._consumer.incremental_unassign([self._topic_partition(number, offset)])
        self._consumer.incremental_assign([self._topic_partition(number, log_start)])
        self._advance(batch, number, log_start)

    async def _watch(self) -> None:
        """Rereads the topic's metadata, at most every `_WATCH_S`, and assigns any new partitions to read.

        When following, it warns once about each outage of the brokers.

        Raises:
            RemoteResourceNotFoundError: the topic was deleted, or deleted and created again.
        """
        if time.monotonic() - self._watched_at < _WATCH_S:
            return
        name = self._topic.name
        try:
            topic = whole(await self._cluster.topics([name]))[name]
        except UnavailableError as error:
            if self._follow and not self._is_cut_off:
                self._notify(f"waiting for the brokers: {error.message}")
            self._is_cut_off = True
            return
        except RemoteResourceNotFoundError as error:
            raise self._deleted_error() from error
        finally:
            self._watched_at = time.monotonic()
        self._is_cut_off = False
        if topic.topic_id != self._topic.topic_id:
            raise self._deleted_error()
        if self._reads_new_partitions and (added := topic.leaders.keys() - self._positions.keys()):
            self._positions |= dict.fromkeys(added, 0)
            self._consumer.incremental_assign(
                [self._topic_partition(number, 0) for number in added]
            )

    def _deleted_error(self) -> AquiferError:
        return RemoteResourceNotFoundError(
            f"topic {self._topic.name!r} was deleted during the read",
            reason=ErrorReason.TOPIC_NOT_FOUND,
        )

    def _topic_partition(self, number: int, offset: int) -> TopicPartition:
        return TopicPartition(self._topic.name, number, offset)


def _deleted_text(topic: str, number: int, offset: int, first: int) -> str:
    return f"offsets {offset} to {first - 1} of {topic}-{number} are deleted; reading from the log start"


def _others(partitions: list[int]) -> str:
    """Returns a suffix that counts the partitions, for a message that names only the first."""
    return f" ({len(partitions)} partitions in all)" if partitions[1:] else ""
