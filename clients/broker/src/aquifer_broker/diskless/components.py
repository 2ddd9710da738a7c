"""Assembles a broker's diskless components and runs their periodic work."""

import asyncio
import shutil
from collections.abc import Callable, Iterable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, Self

import structlog
from aquifer_client.journal.shard_clients import ShardClients
from aquifer_core.cluster_metadata.wal import WalFileId, WalReport, WalSection, WalStore
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock, RemoteLogMetadataManager
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.topic_kind import Sequencer, kind_of_log
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless import release, telemetry
from aquifer_broker.diskless.coordinated.shards import ShardSessions
from aquifer_broker.diskless.leader_based import reports
from aquifer_broker.diskless.leader_based.components import LeaderBasedComponents, Register
from aquifer_broker.diskless.leader_based.leader import Append
from aquifer_broker.diskless.reads.cache import WalCache
from aquifer_broker.diskless.reads.downloads import WalDownloads
from aquifer_broker.diskless.reads.materialiser import Materialiser
from aquifer_broker.diskless.rolling import RollBudget
from aquifer_broker.diskless.settings import DisklessSettings
from aquifer_broker.diskless.sweeps import Sweeps
from aquifer_broker.diskless.upkeep import SegmentUpkeep
from aquifer_broker.diskless.windows import ProducerWindows
from aquifer_broker.diskless.writer import ENTRY_BYTES, WalWriter
from aquifer_broker.hosting.hosted_partitions import HostedPartitions, LeadershipListener
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.hosting.tail_host import TailHost
from aquifer_broker.log.base import Log
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.manager import LogManager
from aquifer_broker.peers.client import Peer
from aquifer_broker.replication.follower import RemoteBootstrap

logger = structlog.get_logger(__name__)

_CACHE_DIRECTORY: Final = "diskless.cache"
# Stored by 0.3.0: copies of the WAL files of coordinated partitions, in this directory.
_COPIES_DIRECTORY: Final = "diskless.copies"
_INTERVAL_S: Final = 1.0
_DRAIN_S: Final = 2.0
_MAX_REFRESHES: Final = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinatedPorts:
    """What coordinated topics need. Their WAL files have a `store` of their own."""

    clients: ShardClients
    store: WalStore
    tails: TailHost
    bootstrap: RemoteBootstrap


class DisklessComponents:
    """The WAL writers, cache and background loops of a broker, as an async context manager.

    A *sequencer* gives batches their offsets: the partition's leader, or the batch coordinator. A
    log *releases* the records that are tiered or deleted, after which it does not need their WAL
    files.

    Attributes:
        peer_handlers: To be served on the inter-broker listener.
        writers: The WAL writer for each sequencer. Their files are in different stores.
    """

    def __init__(
        self,
        settings: DisklessSettings,
        *,
        node_id: int,
        view: ClusterView,
        logs: LogManager,
        partitions: HostedPartitions,
        clock: Clock,
        peer: Callable[[int, str], Peer],
        append: Append,
        store: WalStore,
        metadata: RemoteLogMetadataManager,
        register: Register,
        coordinated: CoordinatedPorts | None = None,
    ) -> None:
        self._view = view
        self._logs = logs
        self._partitions = partitions
        self._metadata = metadata
        self._refreshes = asyncio.Semaphore(_MAX_REFRESHES)
        self._running = AsyncExitStack()
        self._tasks = tasks = TaskOwner(
            lambda error: logger.error("diskless_task_failed", exc_info=error)
        )
        self.cache = WalCache(self._cache_directories()[0], settings.cache_bytes)
        new_writer = partial(
            WalWriter, settings, node_id=node_id, view=view, clock=clock, tasks=tasks
        )
        downloads = WalDownloads(store, self.cache, tasks)
        # By sequencer. The batch coordinator's entry is replaced below if it has a store.
        self._downloads = dict.fromkeys(Sequencer, downloads)
        self._leader_based = LeaderBasedComponents(
            node_id=node_id,
            view=view,
            partitions=partitions,
            peer=peer,
            append=append,
            register=register,
            tasks=tasks,
            downloads=downloads,
        )
        self.peer_handlers = self._leader_based.peer_handlers
        self.writers = {
            Sequencer.LEADER: new_writer(
                store=store, committer=self._leader_based.committer, on_stored=self._register
            )
        }
        self._shards: ShardSessions | None = None
        if coordinated is not None:
            coordinated_downloads = WalDownloads(coordinated.store, self.cache, tasks)
            self._shards = ShardSessions(
                coordinated.clients,
                view=view,
                partitions=partitions,
                tails=coordinated.tails,
                bootstrap=coordinated.bootstrap,
                tasks=tasks,
                downloads=coordinated_downloads,
                # The batches that wait for stalled shards may take half of the WAL buffer.
                max_stalled_batches=settings.buffer_bytes // 2 // ENTRY_BYTES,
            )
            self._downloads[Sequencer.BATCH_COORDINATOR] = coordinated_downloads
            self.writers[Sequencer.BATCH_COORDINATOR] = new_writer(
                store=coordinated.store, committer=self._shards, on_stored=self._remember
            )
        budget = RollBudget(
            settings.segment_ms,
            clock,
            max_delay_ms=settings.max_roll_delay_ms,
            retention_check_ms=settings.retention_check_ms,
        )
        self._upkeep = SegmentUpkeep(budget, view, self.cache, clock)
        self._retained_epoch = -1  # The downloads have forgotten the WAL epochs before this one.
        # With many partitions, these make the two loops skip some of their runs.
        self._upkeeps, self._releases = Sweeps(), Sweeps()
        self._writers = list(self.writers.values())
        self.windows = ProducerWindows(settings, self._writers, clock)

    async def __aenter__(self) -> Self:
        """Deletes the previous run's cache, starts following the hosted partitions, and starts the loops.

        Leaving the context gives the writers `_DRAIN_S` to finish, and deletes the cache again.
        """
        await self._delete_cache()
        self._running.push_async_callback(self._delete_cache)
        self._running.push_async_callback(self._tasks.close)
        for writer in self._writers:
            self._running.push_async_callback(writer.close, _DRAIN_S)
        self._logs.on_log_dir_offline(self._move_cache)
        self._logs.on_grown(self.cache.on_log_grown)
        self._partitions.add_listener(
            LeadershipListener(
                on_hosted=self._attach, on_stopped=lambda tip, _: self._upkeep.logs.remove(tip)
            )
        )
        for name, run in (("diskless segments", self._maintain), ("WAL release", self._release)):
            await self._running.enter_async_context(
                SupervisedLoop(name, run, interval_s=_INTERVAL_S)
            )
        if self._shards is not None:
            self._shards.may_start.set()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._running.aclose()

    def give_up(self, cause: str) -> None:
        """Fails all batches without a result, so that their producers turn to another broker."""
        for writer in self._writers:
            writer.give_up(cause)

    async def reports(self, partitions: Sequence[TopicIdPartition]) -> list[WalReport]:
        """Returns, for the WAL File Manager, a report of the WAL files that each partition still needs.

        A partition is left out if this broker does not lead it, or it cannot report at the moment.
        """
        found = (self._partitions.hosted_leader(tip.topic_id, tip.partition) for tip in partitions)
        leaders = [leader for leader in found if isinstance(leader, Replica)]
        # A log that has dropped records above the metadata service's log start cannot report. The
        # refresh reads that log start again, since the service may have recorded the deletion.
        await self._refresh(
            filter(reports.has_unrecorded_deletion, (leader.log for leader in leaders))
        )
        wal_reports = []
        for partition in leaders:
            try:
                if (report := reports.report(partition, self._view.wal_floor)) is not None:
                    wal_reports.append(report)
            except AquiferError as error:
                logger.error("wal_report_failed", error=str(error))
            await asyncio.sleep(0)
        return wal_reports

    def _attach(self, partition: Partition) -> None:
        """Adds a newly hosted partition to the upkeep, and gives its log a source for reading from WAL files."""
        self._upkeep.logs.add(partition)
        if (log := partition.log).diskless.source is None:
            downloads = self._downloads[kind_of_log(log).sequencer]
            log.diskless.source = Materialiser(
                log, downloads, self.cache, self._metadata, self._tasks
            )

    def _remember(self, file: WalFileId, sections: Sequence[WalSection]) -> int:
        """Gives an upload to the cache, and returns its size."""
        data = b"".join([batch for section in sections for batch in section.batches])
        self.cache.put(file, 0, data)
        return len(data)

    def _register(self, file: WalFileId, sections: Sequence[WalSection]) -> None:
        self._leader_based.register(file, self._remember(file, sections), sections)

    async def _release(self) -> None:
        if self._releases.is_due(len(self._upkeep.logs)):
            await self._refresh(filter(release.is_release_due, self._diskless_logs()))

    async def _refresh(self, logs: Iterable[Log]) -> None:
        """Advances the logs' released offsets as far as the metadata service allows, a few logs at a time.

        A failure is only logged.
        """

        async def refresh(log: Log) -> None:
            try:
                async with self._refreshes:
                    await release.refresh_release(log, self._metadata)
            except AquiferError as error:
                logger.warning(
                    "wal_release_failed", partition=str(log.topic_id_partition), error=str(error)
                )

        async with asyncio.TaskGroup() as group:
            for log in logs:
                group.create_task(refresh(log))

    async def _maintain(self) -> None:
        if self._upkeeps.is_due(len(self._upkeep.logs)):
            await self._maintain_segments()
        self.cache.give_way()
        telemetry.CACHE_BYTES.set(self.cache.size_bytes)
        telemetry.BUFFER_BYTES.set(sum(writer.buffer.used for writer in self._writers))
        self.windows.check()

    async def _maintain_segments(self) -> None:
        """Trims and rolls the diskless segments, and then forgets the WAL files that nothing needs.

        Such files leave the cache, and are not downloaded for tiering. Files of epochs above the
        floor can still be committed, so they count as needed.
        """
        oldest_epoch = await self._upkeep.run()  # The oldest WAL epoch that any log refers to.
        floor = self._view.wal_floor
        self.cache.retain(oldest_epoch, floor)
        needed_epoch = min(oldest_epoch, floor + 1)
        if needed_epoch != self._retained_epoch:
            self._retained_epoch = needed_epoch
            for downloads in self._downloads.values():
                downloads.retain(needed_epoch)

    def _diskless_logs(self) -> list[Log]:
        logs = (partition.log for partition in self._upkeep.logs.changing())
        return [log for log in logs if log.diskless.segments and log.is_online]

    def _cache_directories(self) -> list[Path]:
        return [
            path / _CACHE_DIRECTORY for path, _, online in self._logs.log_dir_states() if online
        ]

    def _move_cache(self, failed: Path) -> None:
        if self.cache.directory.parent == failed and (others := self._cache_directories()):
            self.cache.move_to(others[0])

    async def _delete_cache(self) -> None:
        self.cache.move_to(self.cache.directory)  # A move evicts all that the cache has on disk.
        for directory in self._cache_directories():
            for stale in (directory, directory.with_name(_COPIES_DIRECTORY)):
                await on_disk(partial(shutil.rmtree, stale, ignore_errors=True))
