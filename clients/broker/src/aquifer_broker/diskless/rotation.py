"""Finds the upload rate needed by a producer that sends only one partition in each request.

librdkafka is such a producer. Its *window* is the number of requests that it may have in flight.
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
    _previous_period_count: int = 0
    _period_ends_s: float = -inf
    _combines_partitions: bool = False

    def note_request(self, partitions: Sequence[TopicIdPartition], now_s: float) -> None:
        """Adds a request's diskless partitions to those of the current five-second period.

        Tracking ends for good once a request has several partitions.
        """
        self._combines_partitions |= len(partitions) > 1
        if self._combines_partitions:
            return
        if now_s >= self._period_ends_s:
            is_recent = now_s < self._period_ends_s + _PERIOD_S
            self._previous_period_count = len(self._partitions) if is_recent else 0
            self._partitions, self._period_ends_s = set(), now_s + _PERIOD_S
        self._partitions.update(partitions)

    def uploads_per_s(self, window_requests: int) -> float:
        """Returns the uploads a second that give every partition a turn within `_ROUND_S`.

        Each upload serves one window of `window_requests` requests, and so as many partitions. For
        example, 20 partitions and a window of 5 need 4 uploads within `_ROUND_S`.

        Returns 0 if partitions need not take turns: one window holds them all, or the producer
        combines partitions in a request. A window of one request also gives 0, because such a
        client (kafka-go) opens further connections instead.
        """
        partitions = max(len(self._partitions), self._previous_period_count)
        if self._combines_partitions or not 1 < window_requests < partitions:
            return 0.0
        return partitions / window_requests / _ROUND_S
