"""Follows the changes of the brokers' logs, to wake idle tasks and to track copy lag.

That works even while copies fail. A log's *layout* is a hash of its role, its segments and the
offsets that tiering depends on; appends to the active segment do not change it. A log is *outdated*
if it must be described again. The last description is kept in the partition's `work.observed`.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Final

import structlog
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log.local_log import LogChange, LogDescription, LogQuery

from aquifer_manager.domain.partitions.assignment import Assignment, Broker
from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.partitions.view import CopyLag, lag_of
from aquifer_manager.domain.ports import BrokerConnections
from aquifer_manager.domain.scheduling.tasks import TaskKey, TaskType

logger = structlog.get_logger(__name__)

_LOGS_PER_CALL: Final = 500
_MAX_SEGMENTS: Final = 1000
_MAX_PAGES: Final = 20
_CURRENT_WAIT_S: Final = 3.0


class LogObserver:
    """Asks each broker which logs have changed, and describes those whose layout has.

    Attributes:
        on_change: Set by the owner; gets a change and the tasks that use that log.
    """

    def __init__(self, registry: Registry, brokers: BrokerConnections, *, clock: Clock) -> None:
        self.on_change: Callable[[Iterable[TaskKey], LogChange], None] = lambda _keys, _change: None
        self._registry = registry
        self._brokers = brokers
        self._clock = clock
        # For each broker whose changes are followed, the position in them; "" is the beginning.
        self._cursors: dict[int, str] = {}
        self._outdated: set[TopicIdPartition] = set()
        self._lagging: set[TopicIdPartition] = set()  # These have rolled segments to copy.

    def add(self, partitions: Iterable[TopicIdPartition]) -> None:
        """Has the next round describe the logs of newly announced leaders."""
        self._outdated.update(partitions)

    def note_idle(self, key: TaskKey, layout: int) -> None:
        """Starts following the changes of the broker whose log an idle task waits for.

        `layout` is the layout that the task has seen. If the last description of a leader's log has
        a different layout, the log becomes outdated.
        """
        tip = key.topic_id_partition
        if key.type is TaskType.FOLLOWER:
            self._cursors.setdefault(key.broker_id, "")
        elif (partition := self._registry.get(tip)) and partition.leader_broker_id is not None:
            self._cursors.setdefault(partition.leader_broker_id, "")
            if partition.work.observed is None or partition.work.observed.layout != layout:
                self._outdated.add(tip)

    def lag_by_topic(self) -> dict[str, CopyLag]:
        """Total lag of the leader partitions per topic, with the maximum age. Other threads may call it."""
        now_ms, lags = self._clock.now_ms(), dict.fromkeys(self._registry.led_topics(), CopyLag())
        for partition in filter(None, map(self._registry.get, list(self._lagging))):
            if partition.leader_broker_id is not None:
                topic = partition.topic_id_partition.topic
                lags[topic] = lags.get(topic, CopyLag()) + lag_of(partition, now_ms)
        return lags

    async def observe(self) -> None:
        """Polls all brokers once for changes, and describes the outdated logs.

        An unresponsive broker keeps its last state, and does not block the others.

        Raises:
            AquiferError: A broker did not respond.
        """
        brokers = {broker.broker_id: broker for broker in self._registry.brokers()}
        # Forget the brokers that have left, and the partitions that have no lag or no leader.
        self._cursors = {key: cursor for key, cursor in self._cursors.items() if key in brokers}
        self._lagging = {
            tip
            for tip in self._lagging
            if (leader := self._registry.observed_leader(tip)) and leader.work.lagging is not None
        }
        outdated: dict[int, set[TopicIdPartition]] = defaultdict(set)  # The key is the broker id.
        for leader in filter(None, map(self._registry.observed_leader, self._outdated)):
            outdated[leader.broker_id].add(leader.topic_id_partition)
        self._outdated = set()
        await gather_all(self._observe(broker, outdated[key]) for key, broker in brokers.items())

    async def _observe(self, broker: Broker, outdated: set[TopicIdPartition]) -> None:
        """Applies one broker's changes and describes its outdated logs. A failure leaves them outdated."""
        try:
            await self._follow(broker, outdated)
            for address, leaders in self._by_address(outdated).items():
                for start in range(0, len(leaders), _LOGS_PER_CALL):
                    await self._observe_some(address, leaders[start : start + _LOGS_PER_CALL])
        except BaseException as error:
            self._outdated |= outdated
            if isinstance(error, AquiferError):
                logger.warning("broker_not_observed", address=broker.address, error=str(error))
            raise

    async def _follow(self, broker: Broker, outdated: set[TopicIdPartition]) -> None:
        """Applies a broker's changes, and adds the logs that must be described again to `outdated`."""
        broker_id, logs = broker.broker_id, self._brokers.logs_at(broker.address)
        if broker_id not in self._cursors:
            return  # Nothing has asked to follow this broker yet.
        # Without a limit, the loop would not end while logs change as fast as they are listed.
        for _ in range(_MAX_PAGES):
            page = await logs.log_changes(self._cursors[broker_id])
            outdated.update(
                change.topic_id_partition
                for change in page.changes
                if self._apply(broker_id, change)
            )
            self._cursors[broker_id] = page.cursor
            if not page.has_more:
                return

    def _apply(self, broker_id: int, change: LogChange) -> bool:
        """Passes a log's change to the tasks that use it, and returns whether the log is outdated.

        Only a leader's log can be outdated. If its layout is unchanged, the offsets in its last
        description are updated instead.
        """
        tip = change.topic_id_partition
        partition = self._registry.get(tip)
        if partition is None:
            return False
        if partition.leader_broker_id != broker_id:
            self.on_change([TaskKey(tip, TaskType.FOLLOWER, broker_id)], change)
            return False
        self.on_change([TaskKey(tip, TaskType.COPY), TaskKey(tip, TaskType.EXPIRATION)], change)
        known = partition.work.observed
        if known is None or known.layout != change.layout:
            return True
        partition.work.observed = replace(
            known,
            last_stable_offset=change.last_stable_offset,
            log_end_offset=change.log_end_offset,
            local_only_bytes=change.local_only_bytes,
        )
        return False

    async def observe_one(self, tip: TopicIdPartition) -> None:
        """Poll one log. If the broker is unreachable, the last observation is kept and ages."""
        try:
            if (assignment := self._registry.observed_leader(tip)) is not None:
                await self._observe_some(assignment.address, [assignment])
        except AquiferError as error:
            logger.debug("log_not_observed", topic=tip.topic, partition=tip.partition, error=error)

    async def current_logs(self, partitions: Iterable[TopicIdPartition]) -> list[LogDescription]:
        """Describes the leaders' logs as they are now. Those of a broker that does not respond soon are left out."""
        described: list[LogDescription] = []

        async def ask(address: str, assignments: list[Assignment]) -> None:
            """Adds the logs that one broker leads to `described`, unless it fails or is slow."""
            # With `catch_up`, a coordinated partition's home first gets all acknowledged records.
            queries = [
                LogQuery(topic_id_partition=assignment.topic_id_partition, catch_up=True)
                for assignment in assignments
            ]
            with suppress(AquiferError, TimeoutError):
                async with asyncio.timeout(_CURRENT_WAIT_S):
                    for start in range(0, len(queries), _LOGS_PER_CALL):
                        some = queries[start : start + _LOGS_PER_CALL]
                        logs = await self._brokers.logs_at(address).describe_logs(some)
                        described.extend(log for log in logs if log is not None and log.leader)

        await asyncio.gather(*(ask(*broker) for broker in self._by_address(partitions).items()))
        return described

    def _by_address(self, partitions: Iterable[TopicIdPartition]) -> dict[str, list[Assignment]]:
        by_address: dict[str, list[Assignment]] = defaultdict(list)
        for tip in partitions:
            if (assignment := self._registry.observed_leader(tip)) is not None:
                by_address[assignment.address].append(assignment)
        return by_address

    async def _observe_some(self, address: str, assignments: list[Assignment]) -> None:
        """Describes some leaders' logs at one broker, with all uncopied segments, and records them.

        A long outage can leave more uncopied segments than one response holds, so a log with a full
        page of segments is asked for again, from the end of that page. A log that is missing, or
        has another leader epoch, stays outdated.
        """
        described: dict[TopicIdPartition, LogDescription] = {}
        queries = [
            _page(assignment.topic_id_partition, _next_offset(assignment.work.copied_offset))
            for assignment in assignments
        ]
        while queries:
            logs = await self._brokers.logs_at(address).describe_logs(queries)
            queries = []
            for log in logs:
                if log is None:
                    continue
                tip = log.topic_id_partition
                described[tip] = _joined(described.get(tip), log)
                if len(log.segments) >= _MAX_SEGMENTS:
                    last_covered_offset = max(
                        log.segments[-1].end_offset, log.highest_remote_offset
                    )
                    queries.append(_page(tip, last_covered_offset + 1))
        for assignment in assignments:
            seen = described.get(assignment.topic_id_partition)
            if seen is not None and seen.leader_epoch == assignment.leader_epoch:
                self._note(assignment, seen)
            else:
                self._outdated.add(assignment.topic_id_partition)

    def _note(self, assignment: Assignment, log: LogDescription) -> None:
        tip, work = assignment.topic_id_partition, assignment.work
        work.note_observed(log, self._clock.now_ms())
        if work.lagging is not None:
            self._lagging.add(tip)
        self._cursors.setdefault(assignment.broker_id, "")


def _page(tip: TopicIdPartition, from_offset: int) -> LogQuery:
    return LogQuery(
        topic_id_partition=tip, segments_from_offset=from_offset, max_segments=_MAX_SEGMENTS
    )


def _joined(before: LogDescription | None, log: LogDescription) -> LogDescription:
    """A log with the segments of all its pages."""
    return log if before is None else replace(log, segments=(*before.segments, *log.segments))


def _next_offset(copied_offset: int | None) -> int:
    return 0 if copied_offset is None else copied_offset + 1
