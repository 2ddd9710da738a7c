"""Current write rates, from the growth of the logs between the console's readings.

The readings are those that pages ask for anyway, so a console that nobody looks at adds no load.

A *mark* is one partition's end offset and size at one moment. A *sample* holds the marks of a
topic's partitions at one reading. A rate compares the current mark with the oldest one kept, the
*baseline*.
"""

from array import array
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from aquifer_admin.costs.extents import PartitionExtents, TopicExtents
from aquifer_admin.costs.rates import Rate

_SHORTEST_WINDOW_MS: Final = 1_000
_WINDOW_MS: Final = 60_000
_LONGEST_WINDOW_MS: Final = 180_000
_SAMPLE_DISTANCE_MS: Final = 15_000


@dataclass(frozen=True, slots=True, kw_only=True)
class Traffic:
    """The rates of the topics whose logs a broker reports.

    Attributes:
        topics: by topic id.
        pending: the ids of the topics that need a later reading first.
    """

    topics: Mapping[str, Rate]
    pending: Collection[str]
    total: Rate | None

    @property
    def is_pending(self) -> bool:
        """Whether there is no total yet, but a later reading will give one."""
        return self.total is None and bool(self.pending)


class _Mark(NamedTuple):
    """A log at one moment. The records from `sized_from` to its end have `size_bytes`."""

    at_ms: int
    end_offset: int
    sized_from: int
    size_bytes: int


_UNKNOWN: Final = _Mark(-1, -1, -1, -1)
_FIELDS: Final = len(_Mark._fields)


class _Sample(NamedTuple):
    """A topic at one reading. `marks` has the fields of each partition's `_Mark` in turn: 3 MB for
    100,000 partitions.
    """

    at_ms: int
    marks: Sequence[int]

    @classmethod
    def of(cls, at_ms: int, marks: Iterable[_Mark]) -> _Sample:
        return cls(at_ms, array("q", [field for mark in marks for field in mark]))


class TrafficMeter:
    """Keeps a few samples of each topic, which reach back about a minute. Calls must not overlap."""

    def __init__(self) -> None:
        self._samples: dict[str, list[_Sample]] = {}  # By topic id, oldest first.
        self._last_ms: int | None = None  # The time of the previous reading.

    def measure(
        self,
        topics: Sequence[TopicExtents],
        now_ms: int,
        report_ages_ms: Mapping[str | None, Mapping[int, int]],
    ) -> Traffic:
        """Returns the topics' write rates since their earlier samples, and keeps new samples.

        A topic is pending until each partition whose log is known has a baseline that is old
        enough.

        Args:
            report_ages_ms: the age of each broker's last report, by Apache Kafka cluster and broker
                id. It has only the clusters whose offsets come from those reports.
        """
        kept_samples, rates, pending = {}, {}, set()
        for topic in topics:
            samples = kept_samples[topic.topic_id] = self._recent(topic, now_ms)
            ages_ms = report_ages_ms.get(topic.kafka_cluster_id, {})
            marks = [_mark(partition, now_ms, ages_ms) for partition in topic.partitions]
            partition_rates = [
                _rate(topic.partitions[index], _baseline(samples, index), mark)
                for index, mark in enumerate(marks)
                if mark is not _UNKNOWN
            ]
            if not partition_rates:
                continue  # No broker describes any of the topic's logs.
            is_pending = not all(partition_rates)  # A rate is None if its baseline is too recent.
            if is_pending:
                pending.add(topic.topic_id)
            else:
                rates[topic.topic_id] = _total(filter(None, partition_rates))
            # A pending topic needs a baseline. Other topics are sampled sparsely, to save memory.
            if is_pending or now_ms - samples[-1].at_ms >= _SAMPLE_DISTANCE_MS:
                samples.append(_Sample.of(now_ms, marks))
        self._samples, self._last_ms = kept_samples, now_ms
        total = _total(rates.values()) if rates else None
        return Traffic(topics=rates, pending=pending, total=total)

    def _recent(self, topic: TopicExtents, now_ms: int) -> list[_Sample]:
        """Returns the topic's samples that are still of use, oldest first.

        The first sample is the baseline, and should be about `_WINDOW_MS` old. So a sample is
        dropped once the next one has reached that age, or once it is older than
        `_LONGEST_WINDOW_MS`. A topic that has begun since the last reading gets a sample that shows
        it empty at that time, so that it has a rate at once.
        """
        samples = self._samples.get(topic.topic_id, [])
        if not samples and self._last_ms is not None and _began_after(topic, self._last_ms):
            empty = _Mark(self._last_ms, 0, 0, 0)
            samples = [_Sample.of(self._last_ms, [empty] * len(topic.partitions))]
        samples = [old for old in samples if 0 <= now_ms - old.at_ms <= _LONGEST_WINDOW_MS]
        while len(samples) > 1 and now_ms - samples[1].at_ms >= _WINDOW_MS:
            del samples[0]
        return samples


def _began_after(topic: TopicExtents, at_ms: int) -> bool:
    """Whether all of the topic's records were written since `at_ms`.

    A topic that is new to the console may have old records, as when it is restored or Kafka begins
    to tier it.
    """

    def is_new(partition: PartitionExtents) -> bool:
        if partition.log is None or partition.start_offset != 0:
            return False
        if partition.growth:  # It tells since when the log's records have been written.
            return partition.growth.since_ms >= at_ms
        return not partition.end_offset  # The log is empty.

    return all(map(is_new, topic.partitions))


def _mark(partition: PartitionExtents, now_ms: int, ages_ms: Mapping[int, int]) -> _Mark:
    """Returns the partition's current mark, or `_UNKNOWN` if no broker describes its log.

    The mark is backdated by the age of the leader's report, if `ages_ms` has one for that broker.
    """
    if (log := partition.log) is None:
        return _UNKNOWN
    at_ms = now_ms - (0 if partition.leader is None else ages_ms.get(partition.leader, 0))
    if log.HasField("growth"):
        return _Mark(at_ms, log.log_end_offset, log.growth.start_offset, log.growth.size_bytes)
    return _Mark(at_ms, log.log_end_offset, log.local_log_start_offset, log.disk_bytes)


def _baseline(samples: Sequence[_Sample], index: int) -> _Mark | None:
    """Returns the oldest known mark of the partition at an index."""
    for sample in samples:
        fields = sample.marks[index * _FIELDS : (index + 1) * _FIELDS]
        if fields and (mark := _Mark(*fields)) != _UNKNOWN:
            return mark
    return None


def _rate(partition: PartitionExtents, old: _Mark | None, new: _Mark) -> Rate | None:
    """Returns a partition's write rate between two marks, or None if `old` is missing or too recent.

    The bytes are exact if both marks measure the log's size from the same offset, `sized_from`.
    That offset moves when segments leave the local log, and the bytes are then estimated: the
    number of new records times an average record size. The average comes from the records that
    `new` has measured or, if there are none, from all of the partition's records.
    """
    if old is None or (window_ms := new.at_ms - old.at_ms) < _SHORTEST_WINDOW_MS:
        return None
    records = max(0, new.end_offset - old.end_offset)
    if not records:
        size_bytes = 0.0
    elif new.sized_from == old.sized_from and new.size_bytes > old.size_bytes:
        size_bytes = new.size_bytes - old.size_bytes
    elif new.size_bytes and new.end_offset > new.sized_from:
        size_bytes = records * new.size_bytes / (new.end_offset - new.sized_from)
    else:
        retained_records = max(1, partition.end_offset - partition.start_offset)
        size_bytes = records * partition.retained_bytes / retained_records
    return Rate(
        records_per_s=1000 * records / window_ms,
        bytes_per_s=1000 * size_bytes / window_ms,
        window_ms=window_ms,
    )


def _total(rates: Iterable[Rate]) -> Rate:
    parts = list(rates)
    return Rate(
        records_per_s=sum(rate.records_per_s for rate in parts),
        bytes_per_s=sum(rate.bytes_per_s for rate in parts),
        window_ms=max(rate.window_ms for rate in parts),
    )
