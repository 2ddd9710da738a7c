"""Polls the leaders' logs to track copy lag, even while copies fail."""

import asyncio
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Final

import structlog
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.remote_log.local_log import LogDescription, LogQuery

from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.ports import BrokerConnections

logger = structlog.get_logger(__name__)

_LOGS_PER_CALL: Final = 500
_MAX_SEGMENTS: Final = 1000
_CURRENT_WAIT_S: Final = 3.0


class LogObserver:
    """Polls the leader logs of all registered brokers, in batches."""

    def __init__(self, registry: Registry, brokers: BrokerConnections, *, clock: Clock) -> None:
        self._registry = registry
        self._brokers = brokers
        self._clock = clock

    async def observe(self) -> None:
        """Polls all logs once. An unresponsive broker keeps its last state and does not block the others.

        Raises:
            AquiferError: of the last broker that did not respond.
        """
        by_address = self._by_address(
            partition.topic_id_partition for partition in self._registry.partitions()
        )
        results = await asyncio.gather(
            *(self._observe_all(address, some) for address, some in by_address.items()),
            return_exceptions=True,
        )
        failures = [result for result in results if isinstance(result, BaseException)]
        if failures:
            raise failures[-1]

    async def _observe_all(self, address: str, assignments: list[Assignment]) -> None:
        try:
            for start in range(0, len(assignments), _LOGS_PER_CALL):
                await self._observe_some(address, assignments[start : start + _LOGS_PER_CALL])
        except AquiferError as error:
            logger.warning("broker_not_observed", address=address, error=str(error))
            raise

    async def observe_one(self, tip: TopicIdPartition) -> None:
        """Poll one log. If the broker is unreachable, the last observation is kept and ages."""
        try:
            assignment = self._registry.observed_leader(tip)
            if assignment is not None:
                await self._observe_some(assignment.address, [assignment])
        except AquiferError as error:
            logger.debug("log_not_observed", topic=tip.topic, partition=tip.partition, error=error)

    async def current_logs(self, partitions: Iterable[TopicIdPartition]) -> list[LogDescription]:
        """Describes the leaders' logs as they are now. Those of a broker that does not respond soon are left out."""
        described: list[LogDescription] = []

        async def ask(address: str, assignments: list[Assignment]) -> None:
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
            assignment = self._registry.observed_leader(tip)
            if assignment is not None:
                by_address[assignment.address].append(assignment)
        return by_address

    async def _observe_some(self, address: str, assignments: list[Assignment]) -> None:
        """Page through all uncopied segments; a long outage leaves more than one page."""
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
                    ends_at = max(log.segments[-1].end_offset, log.highest_remote_offset)
                    queries.append(_page(tip, ends_at + 1))
        for assignment in assignments:
            seen = described.get(assignment.topic_id_partition)
            if seen is not None and seen.leader_epoch == assignment.leader_epoch:
                assignment.work.note_observed(seen, self._clock.now_ms())


def _page(tip: TopicIdPartition, from_offset: int) -> LogQuery:
    return LogQuery(
        topic_id_partition=tip, segments_from_offset=from_offset, max_segments=_MAX_SEGMENTS
    )


def _joined(before: LogDescription | None, log: LogDescription) -> LogDescription:
    """A log with the segments of all its pages."""
    return log if before is None else replace(log, segments=(*before.segments, *log.segments))


def _next_offset(copied_offset: int | None) -> int:
    return 0 if copied_offset is None else copied_offset + 1
