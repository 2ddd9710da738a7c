"""Predicts how tasks that are due soon will ask brokers to describe their logs, for prefetching."""

from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from typing import Final

from aquifer_core.ports import Clock
from aquifer_core.remote_log.local_log import LogQuery

from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskType

_REFRESH_SHARE: Final = 0.5
_USED_UP_SHARE: Final = 0.1
"""The share of the horizon after which a scan is repeated if it was truncated and its results are used up."""
_MAX_TASKS: Final = 1000


class ExpectedDescribes:
    """Scans the tasks that are due soon, and predicts their requests to each broker.

    The result of a scan is kept for a short time, and is shared by all brokers.

    `due_within` lists the tasks that are due within `horizon_s`. A copy task asks for `copy_max_segments` segments.
    """

    def __init__(
        self,
        registry: Registry,
        due_within: Callable[[float, int], list[TaskKey]],
        *,
        clock: Clock,
        horizon_s: float,
        copy_max_segments: int,
    ) -> None:
        self._registry = registry
        self._due_within = due_within
        self._clock = clock
        self._horizon_s = horizon_s
        self._copy_max_segments = copy_max_segments
        self._looked_s = float("-inf")  # The time of the last scan.
        self._truncated = False  # The last scan stopped at `_MAX_TASKS`.
        # By broker address: the predicted requests that `at` has not yielded yet.
        self._by_address: dict[str, deque[LogQuery]] = {}

    def at(self, address: str) -> Iterator[LogQuery]:
        """Yields the upcoming requests to the broker at `address`, each only once per scan.

        The tasks are scanned again after half the horizon, or sooner if the last scan was truncated
        and this broker's requests are used up.
        """
        scan_age_s = self._clock.monotonic_s() - self._looked_s
        used_up = self._truncated and not self._by_address.get(address)
        if scan_age_s >= self._horizon_s * (_USED_UP_SHARE if used_up else _REFRESH_SHARE):
            self._scan()
        queries = self._by_address.get(address)
        while queries:
            yield queries.popleft()

    def _scan(self) -> None:
        due = self._due_within(self._horizon_s, _MAX_TASKS)
        self._truncated = len(due) >= _MAX_TASKS
        self._looked_s = self._clock.monotonic_s()
        self._by_address = defaultdict(deque)
        for key in due:
            if (expected := self._expected(key)) is not None:
                address, query = expected
                self._by_address[address].append(query)

    def _expected(self, key: TaskKey) -> tuple[str, LogQuery] | None:
        """Returns the broker address and the query with which a task's next run will begin, or None."""
        tip = key.topic_id_partition
        if key.type is TaskType.FOLLOWER:
            follower = self._registry.follower(tip, key.broker_id)
            return (
                None if follower is None else (follower.address, LogQuery(topic_id_partition=tip))
            )
        if key.type not in (TaskType.COPY, TaskType.EXPIRATION):
            return None
        leader = self._registry.observed_leader(tip)
        if leader is None or leader.work.fenced:
            return None
        copied = leader.work.copied_offset
        query = LogQuery(
            topic_id_partition=tip,
            segments_from_offset=0 if copied is None else copied + 1,
            max_segments=self._copy_max_segments if key.type is TaskType.COPY else 0,
        )
        return leader.address, query
