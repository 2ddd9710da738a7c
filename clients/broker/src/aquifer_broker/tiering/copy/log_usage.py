"""Answers ListLogUsage."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from typing import Final

from aquifer.broker.v1 import broker_log_service_pb2 as pb

from aquifer_broker.diskless.reads.cache import WalCache
from aquifer_broker.diskless.settings import DisklessSettings
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.log.base import Log
from aquifer_broker.log.dirs.space import space_of
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.protocol.recent_traffic import PERIOD_MS, RECENT

_PAGE_LOGS: Final = 500


class LogUsages:
    """The usage of this broker's logs.

    Attributes:
        cache: Set once the broker serves diskless topics.
    """

    def __init__(self, hosted: Callable[[], Iterable[Partition]], logs: LogManager) -> None:
        self._hosted = hosted
        self._logs = logs
        self._wal_limits: pb.WalLimits | None = None
        self.cache: WalCache | None = None

    def reconfigure(self, settings: DisklessSettings) -> None:
        """Sets the WAL limits that responses report."""
        self._wal_limits = pb.WalLimits(
            puts_per_second=settings.puts_per_s,
            file_bytes=settings.file_bytes,
            segment_ms=settings.segment_ms,
        )

    async def pages(self, topic: str) -> AsyncIterator[pb.ListLogUsageResponse]:
        """Yields the usage of the logs of one topic, or of all topics if `topic` is empty.

        Topics in the trash, which have no clients, are left out. There is always at least one page,
        and other work runs between pages. When all topics are listed, the first page also has the
        broker's recent traffic.
        """
        logs = [
            partition.log
            for partition in self._hosted()
            if topic in ("", partition.topic_id_partition.topic)
            and partition.log.config.presence.has_clients
        ]
        cached_share = self._cached_share()
        is_nearly_full = await self._is_disk_nearly_full(logs)
        for start in range(0, len(logs) or 1, _PAGE_LOGS):
            page = pb.ListLogUsageResponse(wal_limits=self._wal_limits)
            page.is_disk_nearly_full = is_nearly_full
            is_first_page_of_all_topics = start == 0 and not topic
            if is_first_page_of_all_topics:
                _add_traffic(page.traffic)
            for log in logs[start : start + _PAGE_LOGS]:
                if log.is_online:
                    self._add(page, log, cached_share)
            yield page
            await asyncio.sleep(0)

    async def _is_disk_nearly_full(self, logs: Iterable[Log]) -> bool:
        """Returns whether any directory that holds one of the logs is short of space.

        If none of the logs is on disk, all online log directories are checked.
        """
        log_dirs = {log.log_dir for log in logs if isinstance(log, PartitionLog)}
        if not log_dirs:
            log_dirs = {path for path, _, online in self._logs.log_dir_states() if online}
        return await on_disk(lambda: any(space_of(log_dir).spare_bytes < 0 for log_dir in log_dirs))

    def _cached_share(self) -> float:
        """Returns the size of the WAL cache per byte of the hosted logs' diskless segments.

        This average attributes the cache to logs, because the cache's files mix partitions.
        """
        if self.cache is None or not self.cache.size_bytes:
            return 0
        return self.cache.size_bytes / max(
            1, sum(_wal_bytes(partition.log) for partition in self._hosted())
        )

    def _add(self, page: pb.ListLogUsageResponse, log: Log, cached_share: float) -> None:
        """Adds a log's usage to a page.

        The log's disk bytes include its estimated part of the WAL cache, which is `cached_share`
        bytes for each byte of its diskless segments.
        """
        where, config = log.topic_id_partition, log.config
        added = page.logs.add(
            topic_id=str(where.topic_id),
            partition=where.partition,
            log_start_offset=log.log_start_offset,
            local_log_start_offset=log.local_log_start_offset,
            log_end_offset=log.log_end_offset,
            highest_remote_offset=log.highest_offset_in_remote_storage,
            disk_bytes=log.size_bytes + round(cached_share * _wal_bytes(log)),
            local_only_bytes=log.local_only_bytes if config.tiered else log.logical_bytes,
            segment_bytes=config.segment_bytes,
            segment_ms=config.segment_ms,
            records_per_batch=log.usage.records_per_batch(),
        )
        if (growth := log.usage.growth()) is not None:
            grown = added.growth
            grown.since_ms, grown.start_offset, grown.size_bytes = growth
        if (wal := log.usage.wal()) is not None:
            used = added.wal
            used.start_offset, used.end_offset, used.size_bytes = wal


def _add_traffic(traffic: pb.RecentTraffic) -> None:
    traffic.since_ms, traffic.period_ms = RECENT.since_ms, PERIOD_MS
    for period in RECENT.last_hour():
        traffic.periods.add(
            start_ms=period.start_ms,
            written_bytes=period.written_bytes,
            read_bytes=period.read_bytes,
            wal_puts=period.wal_puts,
            acknowledgements=period.acknowledgements,
        )


def _wal_bytes(log: Log) -> int:
    return sum(segment.logical_bytes for segment in log.diskless.segments)
