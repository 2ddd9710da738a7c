"""Topics and their local logs. The replicas of a partition are always in sync, so they share one log."""

import time
from dataclasses import dataclass, field

from aquifer.common.v1.partition_pb2 import TopicIdPartition
from aquifer_core.formats.batches.records import Record, encode_batch
from aquifer_core.ids import KafkaUuid


def now_ms():
    return int(time.time() * 1000)


@dataclass
class LocalSegment:
    """The record batches of the offsets from `base` to before `end`."""

    base: int
    end: int
    data: bytes = b""
    max_timestamp_ms: int = -1


@dataclass(eq=False)
class Topic:
    name: str
    configs: dict[str, str]
    id: KafkaUuid = field(default_factory=KafkaUuid.random)
    partitions: list[Partition] = field(default_factory=list)

    @property
    def is_tiered(self):
        return self.configs.get("remote.storage.enable") == "true"

    def has_expired(self, segment, config="retention.ms"):
        limit_ms = int(self.configs.get(config, -1))
        return 0 <= limit_ms < now_ms() - segment.max_timestamp_ms


class Partition:
    """A partition's log.

    Attributes:
        leader: A broker's id, or None while no broker runs.
        segments: The local ones. The last is active.
    """

    def __init__(self, topic, number, leader):
        self.topic, self.number, self.leader = topic, number, leader
        self.id = TopicIdPartition(topic_id=str(topic.id), topic=topic.name, partition=number)
        self.start, self.segments = 0, [LocalSegment(0, 0)]
        self.epoch, self._epochs_by_start = 0, {0: 0}

    @property
    def end(self):
        return self.segments[-1].end

    @property
    def local_start(self):
        return max(self.start, self.segments[0].base)

    def epochs(self, first=0, end=None):
        """Returns the start of each leader epoch within some offsets of the log."""
        first = max(first, self.start)
        starts = {max(first, start): epoch for start, epoch in self._epochs_by_start.items()}
        return {epoch: start for start, epoch in starts.items() if end is None or start < end}

    def elect(self, leader):
        self.leader, self.epoch = leader, self.epoch + 1
        self._epochs_by_start[self.end] = self.epoch

    def append(self, rows, timestamp_ms):
        """Appends pairs of key and value as one batch, and returns the first offset."""
        active, first = self.segments[-1], self.end
        records = [
            Record(offset=offset, timestamp_ms=timestamp_ms, key=key, value=value, headers=())
            for offset, (key, value) in enumerate(rows, first)
        ]
        active.data += encode_batch(records, partition_leader_epoch=self.epoch)
        active.end += len(rows)
        active.max_timestamp_ms = max(active.max_timestamp_ms, timestamp_ms)
        return first

    def roll(self):
        if self.segments[-1].data:
            self.segments.append(LocalSegment(self.end, self.end))
            self.raise_start(self.start)

    def raise_start(self, offset):
        self.start = max(self.start, offset)
        self.segments[:-1] = (each for each in self.segments[:-1] if each.end > self.start)

    def apply_retention(self, copied_end):
        """Deletes the local segments that are due. A tiered topic keeps those that are not copied."""
        topic = self.topic
        if topic.has_expired(self.segments[-1]):
            self.roll()
        for segment in self.segments[:-1]:
            is_expired = topic.has_expired(segment)
            is_cold = is_expired or topic.has_expired(segment, "local.retention.ms")
            if topic.is_tiered and is_cold and segment.end <= copied_end:
                self.segments.remove(segment)
            elif is_expired and not topic.is_tiered:
                self.raise_start(segment.end)
            else:
                return
