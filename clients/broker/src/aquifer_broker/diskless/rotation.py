"""Recognizes a producer that sends one partition in each request, as librdkafka does, and finds the
rate of uploads that it needs.

With a full window, its partitions take turns. A record waits for its partition's turn, however
small the load is, and that time follows from the number of partitions. No timestamp is needed.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Final

from aquifer_core.ids import TopicIdPartition

_ROUND_S: Final = 0.2
"""The time in which every partition should get a turn. librdkafka skips some in each round, so one
record in a hundred waits about four.
"""
_PERIOD_S: Final = 5.0


@dataclass(slots=True)
class Rotation:
    """The partitions that one connection has written in the last five to ten seconds. Times are the event loop's."""

    _partitions: set[TopicIdPartition] = field(default_factory=set)
    _earlier_count: int = 0
    _period_ends_s: float = -inf
    _combines: bool = False

    def note_request(self, partitions: Sequence[TopicIdPartition], now_s: float) -> None:
        """Notes the diskless partitions of a request."""
        self._combines |= len(partitions) > 1
        if self._combines:
            return
        if now_s >= self._period_ends_s:
            is_recent = now_s < self._period_ends_s + _PERIOD_S
            self._earlier_count = len(self._partitions) if is_recent else 0
            self._partitions, self._period_ends_s = set(), now_s + _PERIOD_S
        self._partitions.update(partitions)

    def uploads_per_s(self, window_requests: int) -> float:
        """How many full windows a second give each partition its turn in time.

        It is 0 if a window holds all partitions, if the producer combines them, and for a window of
        one: kafka-go then opens further connections.
        """
        partitions = max(len(self._partitions), self._earlier_count)
        if self._combines or not 1 < window_requests < partitions:
            return 0.0
        return partitions / window_requests / _ROUND_S
