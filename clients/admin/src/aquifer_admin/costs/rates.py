"""Derives the write rate of a topic from its records, or says why they do not give one.

A partition's *growth* is what it has gained since one of its oldest records, and its *window* is
the time since that record. A *measured* rate is instead observed over the last moments.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

from aquifer.broker.v1.broker_log_service_pb2 import RecentTraffic

from aquifer_admin.costs.extents import PartitionExtents, TopicExtents

RELIABLE_WINDOW_MS: Final = 3_600_000
_SHORTEST_WINDOW_MS: Final = 60_000
_SHORTEST_MEASURED_MS: Final = 10_000
_PUTS_WINDOW_MS: Final = 300_000


class NoEstimate(StrEnum):
    """Why a topic has no write rate, and so no cost."""

    NOT_REPORTED = "not_reported"
    SEGMENTS_UNKNOWN = "segments_unknown"
    TOO_LITTLE_DATA = "too_little_data"

    @property
    def text(self) -> str:
        """The reason in words."""
        if self is NoEstimate.NOT_REPORTED:
            return "no broker reports its size"
        if self is NoEstimate.SEGMENTS_UNKNOWN:
            return "its remote segments are unknown"
        return "too little data; a write rate needs an hour of records"


@dataclass(frozen=True, slots=True, kw_only=True)
class Rate:
    """What was written per second in the last `window_ms`. Transaction markers count as records."""

    records_per_s: float
    bytes_per_s: float
    window_ms: int


class PartitionRate(NamedTuple):
    """What a partition gains per second, and one copy of what it holds today."""

    bytes_per_s: float
    retained_bytes: int


@dataclass(frozen=True, slots=True, kw_only=True)
class WriteRate:
    """A topic's average since its oldest records.

    Attributes:
        batches_per_s: one per record, unless the broker knows that there are fewer.
        window_ms: the longest time over which a partition was averaged; None for an empty topic.
        is_measured: the records do not reach back far enough, so this is the rate that was just measured.
    """

    bytes_per_s: float
    batches_per_s: float
    window_ms: int | None
    partitions: Sequence[PartitionRate]
    is_measured: bool = False


def write_rate(
    topic: TopicExtents, now_ms: int, measured: Rate | None = None
) -> WriteRate | NoEstimate:
    """Returns a topic's average write rate since its oldest records, or the reason for having none.

    An empty topic has the rate 0. Otherwise at least one partition's records must reach back far
    enough, normally an hour. If no partition's do, the `measured` rate is used.

    A younger partition is averaged over the required time too. For example, 10 minutes of records
    count as the writes of an hour.
    """
    if topic.why_segments_unknown:
        return NoEstimate.SEGMENTS_UNKNOWN
    if topic.disk_bytes is None and not topic.remote_bytes:
        return NoEstimate.NOT_REPORTED
    partitions, batches_per_s = [], 0.0
    longest_ms = 0  # Stays 0 unless some partition's records reach back far enough.
    for partition in topic.partitions:
        bytes_per_s, growth = 0.0, partition.growth
        # A growth of 0 bytes counts only if a broker has reported the log. Without a report, it
        # only means that the bucket has a single segment, and brokers may have later records.
        if growth and (growth.size_bytes or partition.log):
            age_ms, needed_ms = now_ms - growth.since_ms, _needed_ms(partition)
            if age_ms >= needed_ms:
                longest_ms = max(longest_ms, age_ms)
            window_s = max(age_ms, needed_ms) / 1000
            bytes_per_s = growth.size_bytes / window_s
            records_per_batch = partition.log.records_per_batch if partition.log else 1
            batches_per_s += growth.records / max(1, records_per_batch) / window_s
        partitions.append(PartitionRate(bytes_per_s, partition.retained_bytes))
    if not longest_ms and any(partition.retained_bytes for partition in partitions):
        if measured is None or measured.window_ms < _SHORTEST_MEASURED_MS:
            return NoEstimate.TOO_LITTLE_DATA
        return _from_measured(topic, measured)
    return WriteRate(
        bytes_per_s=sum(partition.bytes_per_s for partition in partitions),
        batches_per_s=batches_per_s,
        window_ms=longest_ms or None,
        partitions=partitions,
    )


def wal_puts_per_s(brokers: Iterable[RecentTraffic]) -> float:
    """Returns the WAL uploads per second of all brokers together, in the last five minutes.

    Each broker counts its uploads in periods of equal length. Its last period has not ended, and is
    left out.
    """
    total = 0.0
    for traffic in brokers:
        if not traffic.periods:
            continue
        *ended, current = traffic.periods
        # The window ends where the current period starts. It is shorter than five minutes if the
        # broker has not been counting for that long, but counts as at least one period.
        since_ms = max(traffic.since_ms, current.start_ms - _PUTS_WINDOW_MS)
        window_ms = max(traffic.period_ms, current.start_ms - since_ms)
        puts = sum(
            period.wal_puts for period in ended if period.start_ms + traffic.period_ms > since_ms
        )
        total += 1000 * puts / window_ms
    return total


def _from_measured(topic: TopicExtents, measured: Rate) -> WriteRate:
    """Divides a topic's measured rate among its partitions, in proportion to their retained bytes."""
    total_bytes = sum(partition.retained_bytes for partition in topic.partitions)
    partitions, batches_per_s = [], 0.0
    for partition in topic.partitions:
        share = partition.retained_bytes / total_bytes
        partitions.append(PartitionRate(share * measured.bytes_per_s, partition.retained_bytes))
        records_per_batch = partition.log.records_per_batch if partition.log else 1
        batches_per_s += share * measured.records_per_s / max(1, records_per_batch)
    return WriteRate(
        bytes_per_s=measured.bytes_per_s,
        batches_per_s=batches_per_s,
        window_ms=measured.window_ms,
        partitions=partitions,
        is_measured=True,
    )


def _needed_ms(partition: PartitionExtents) -> int:
    """Returns the shortest window that gives a partition a write rate.

    That is normally an hour. It is a minute once retention has deleted the oldest known records,
    because waiting would then not lengthen the window.
    """
    first_known_offset = partition.start_offset
    if partition.segments is None and partition.disk:
        # The remote segments are unknown, so only the records on disk give a window.
        first_known_offset = partition.disk.start_offset
    return _SHORTEST_WINDOW_MS if first_known_offset else RELIABLE_WINDOW_MS
