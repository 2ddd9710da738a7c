"""Distinguishes a stalled object store from a slow one."""

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from typing import Final

import structlog
from aquifer_core.errors import DeadlineExceededError, QuotaExceededError, UnavailableError
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.server.replica_limits import replica_pause_s

from aquifer_broker.tiering.reads.fetch_paths import FetchedRecords, FetchPath
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch

logger = structlog.get_logger(__name__)

# Errors that mean no response was received.
_NO_ANSWER: Final = (
    UnavailableError,
    DeadlineExceededError,
    QuotaExceededError,
    TimeoutError,
    asyncio.CancelledError,
)
_Key = TopicIdPartition | None


class StallDetector:
    """Tracks how long reads have made no progress, per partition and overall (key None).

    The timer starts with a read and is reset only by a response, even an empty one. A timeout does not reset
    it, so later reads of a stalled store fail fast. A partition is tracked until it gets a response.
    """

    def __init__(
        self, stalled_after_s: float, *, now_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._stalled_after_s = stalled_after_s
        self._now_s = now_s
        self._since_s: dict[_Key, float] = {}  # Since when reads have waited for a response.
        self._running: Counter[_Key] = Counter()  # The number of reads in flight.

    def begun(self, topic_id_partition: TopicIdPartition) -> None:
        """Records the start of a read."""
        for key in (None, topic_id_partition):
            self._running[key] += 1
            self._since_s.setdefault(key, self._now_s())

    def ended(self, topic_id_partition: TopicIdPartition, error: BaseException | None) -> None:
        """Records the end of a read, with its error or None.

        If the read got a response, the stall timers restart, or are removed if no other read is
        running. A source cluster's refusal of a read replica counts as a response.
        """
        answered = not isinstance(error, _NO_ANSWER) or replica_pause_s(error) is not None
        if answered and self.is_stalled(topic_id_partition):
            logger.info("remote_reads_answered_again", partition=str(topic_id_partition))
        for key in (None, topic_id_partition):
            self._running[key] -= 1
            if self._running[key] > 0:
                if answered:
                    self._since_s[key] = self._now_s()
                continue
            del self._running[key]
            if answered:
                self._since_s.pop(key, None)

    def is_stalled(self, topic_id_partition: TopicIdPartition) -> bool:
        """Whether fetches of the partition should report a storage error."""
        now_s = self._now_s()
        return any(
            now_s - self._since_s.get(key, now_s) >= self._stalled_after_s
            for key in (None, topic_id_partition)
        )


class WatchedFetchPath:
    """A fetch path with stall detection."""

    def __init__(self, path: FetchPath, stall_detector: StallDetector) -> None:
        self._path = path
        self._stall_detector = stall_detector

    async def fetch(self, request: RemoteFetch, deadline_s: float) -> FetchedRecords:
        tip = request.topic_id_partition
        self._stall_detector.begun(tip)
        try:
            fetched = await self._path.fetch(request, deadline_s)
        except BaseException as error:
            self._stall_detector.ended(tip, error)
            raise
        self._stall_detector.ended(tip, None)
        return fetched
