"""Assembles a broker's diskless components and runs their periodic work."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final, Self

import structlog
from aquifer_client.journal.coordinator import CoordinatorClient
from aquifer_core._concurrency.task_owner import TaskOwner
from aquifer_core.cluster_metadata.wal import WalFileId, WalReport, WalSection, WalStore
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock, RemoteLogMetadataManager
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless import release, telemetry
from aquifer_broker.diskless.committer import LeaderCommitter
from aquifer_broker.diskless.coordinated.committer import CoordinatorCommitter
from aquifer_broker.diskless.coordinated.copies import Copies
from aquifer_broker.diskless.leader import Append, CommitHandler
from aquifer_broker.diskless.outbox import Outbox
from aquifer_broker.diskless.reads.cache import WalCache
from aquifer_broker.diskless.reads.downloads import WalDownloads
from aquifer_broker.diskless.reads.materialiser import Materialiser, MaterialiserResources
from aquifer_broker.diskless.settings import DisklessSettings
from aquifer_broker.diskless.sweeps import Sweeps
from aquifer_broker.diskless.upkeep import SegmentUpkeep
from aquifer_broker.diskless.windows import ProducerWindows
from aquifer_broker.diskless.writer import WalWriter
from aquifer_broker.log.base import Log
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.manager import LogManager
from aquifer_broker.peers.client import Peer
from aquifer_broker.peers.dispatch import PeerHandler
from aquifer_broker.peers.messages import RequestKind
from aquifer_broker.replication.follower import RemoteBootstrap
from aquifer_broker.replication.hosted_partitions import HostedPartitions, LeadershipListener
from aquifer_broker.replication.partition import Partition
from aquifer_broker.replication.replica import Replica

logger = structlog.get_logger(__name__)

_CACHE_DIRECTORY: Final = "diskless.cache"
# A broker of an earlier release may have left its copies of coordinated partitions there.
_COPIES_DIRECTORY: Final = "diskless.copies"
_INTERVAL_S: Final = 1.0
_DRAIN_S: Final = 2.0
_REGISTER_DELAY_S: Final = 0.1
_MAX_REFRESHES: Final = 8

Register = Callable[[WalFileId, int, Sequence[TopicIdPartition]], Awaitable[None]]
"""Tells the WAL File Manager of a file, with its size and partitions."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinatedPorts:
    """What coordinated topics need. Their WAL files have a `store` of their own."""

    client: CoordinatorClient
    store: WalStore
    bootstrap: RemoteBootstrap


class DisklessComponents:
    """An async context manager.

    Attributes:
        peer_handlers: To be served on the inter-broker listener.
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
        self._node_id = node_id
        self._view = view
        self._logs = logs
        self._partitions = partitions
        self._peer = peer
        self._register = register
        self._refreshes = asyncio.Semaphore(_MAX_REFRESHES)
        self._running = AsyncExitStack()
        tasks = TaskOwner(lambda error: logger.error("diskless_task_failed", exc_info=error))
        self.cache = WalCache(self._cache_directories()[0], settings.cache_bytes)
        self._shared = MaterialiserResources(
            downloads=WalDownloads(store, self.cache, tasks),
            cache=self.cache,
            metadata=metadata,
            tasks=tasks,
        )
        committer = LeaderCommitter(
            view, Outbox(partial(self._send, RequestKind.COMMIT_BATCHES), tasks)
        )
        results = Outbox(partial(self._send, RequestKind.COMMIT_RESULTS), tasks)
        self.peer_handlers: dict[RequestKind, PeerHandler] = {
            RequestKind.COMMIT_BATCHES: CommitHandler(
                view, partitions, append, results, tasks=tasks, downloads=self._shared.downloads
            ).receive,
            RequestKind.COMMIT_RESULTS: committer.receive,
        }
        self.writer = WalWriter(
            settings,
            node_id=node_id,
            view=view,
            store=store,
            committer=committer,
            tasks=tasks,
            on_stored=self._on_stored,
        )
        self.coordinated_writer: WalWriter | None = None
        self._coordinated = self._shared
        self._copies: Copies | None = None
        self._committer: CoordinatorCommitter | None = None
        if coordinated is not None:
            downloads = WalDownloads(coordinated.store, self.cache, tasks)
            self._coordinated = replace(self._shared, downloads=downloads)
            self._copies = Copies(
                coordinated.client, partitions, coordinated.bootstrap, tasks, downloads
            )
            self._committer = CoordinatorCommitter(
                coordinated.client, tasks, self._copies.note_acknowledged
            )
            self.coordinated_writer = WalWriter(
                settings,
                node_id=node_id,
                view=view,
                store=coordinated.store,
                committer=self._committer,
                tasks=tasks,
                on_stored=self._remember,
            )
        self._upkeep = SegmentUpkeep(settings.segment_ms, view, self.cache, clock)
        self._retained_epoch = -1
        self._upkeeps, self._releases = Sweeps(), Sweeps()
        self._writers = list(filter(None, (self.writer, self.coordinated_writer)))
        self.windows = ProducerWindows(settings, self._writers, clock)

    async def __aenter__(self) -> Self:
        await self._delete_cache()
        self._running.push_async_callback(self._delete_cache)
        self._running.push_async_callback(self._shared.tasks.close)
        for writer in self._writers:
            self._running.push_async_callback(writer.close, _DRAIN_S)
        self._logs.on_log_dir_offline(self._move_cache)
        self._logs.on_grown(self.cache.on_log_grown)
        self._partitions.add_listener(
            LeadershipListener(on_hosted=self._attach, on_stopped=lambda *_: None)
        )
        for name, run in (("diskless segments", self._maintain), ("WAL release", self._release)):
            await self._running.enter_async_context(
                SupervisedLoop(name, run, interval_s=_INTERVAL_S)
            )
        for loop in self._copies.loops if self._copies else ():
            await self._running.enter_async_context(loop)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._running.aclose()

    def misses_coordinator(self) -> bool:
        """Whether the latest commit or update of the copies has failed."""
        return (self._committer is not None and self._committer.is_failing) or (
            self._copies is not None and self._copies.is_failing
        )

    def give_up(self, cause: str) -> None:
        """See `WalWriter.give_up`."""
        for writer in self._writers:
            writer.give_up(cause)

    async def reports(self, partitions: Sequence[TopicIdPartition]) -> list[WalReport]:
        """Reports for the WAL File Manager, leaving out partitions that cannot report here and now."""
        found = (
            self._partitions.leader_by_id(partition.topic_id, partition.partition)
            for partition in partitions
        )
        led = [leader for leader in found if isinstance(leader, Replica)]
        await self._refresh(
            replica.log for replica in led if release.has_unrecorded_deletion(replica.log)
        )
        reports = []
        for partition in led:
            try:
                if (report := release.report(partition, self._view.wal_floor)) is not None:
                    reports.append(report)
            except AquiferError as error:
                logger.error("wal_report_failed", error=str(error))
            await asyncio.sleep(0)
        return reports

    def _attach(self, partition: Partition) -> None:
        if partition.log.diskless.source is None:
            shared = self._coordinated if partition.log.config.is_coordinated else self._shared
            partition.log.diskless.source = Materialiser(partition.log, shared)

    async def _send(self, kind: RequestKind, broker_id: int, payload: bytes) -> None:
        if kind is RequestKind.COMMIT_BATCHES:
            telemetry.COMMIT_REQUESTS.add(1)
        if broker_id == self._node_id:
            await self.peer_handlers[kind](broker_id, memoryview(payload))
        else:
            telemetry.COMMIT_BYTES.add(len(payload))
            await self._peer(broker_id, "diskless commits").call(kind, payload)

    def _remember(self, file: WalFileId, sections: Sequence[WalSection]) -> int:
        """Gives an upload to the cache, and returns its size."""
        data = b"".join([batch for section in sections for batch in section.batches])
        self.cache.put(file, 0, data)
        return len(data)

    def _on_stored(self, file: WalFileId, sections: Sequence[WalSection]) -> None:
        size_bytes = self._remember(file, sections)
        partitions = [section.topic_id_partition for section in sections]
        self._shared.tasks.start(self._try_register(file, size_bytes, partitions))

    async def _try_register(
        self, file: WalFileId, size_bytes: int, partitions: Sequence[TopicIdPartition]
    ) -> None:
        """Runs after the commits. The manager's scan finds a file that is not registered."""
        await asyncio.sleep(_REGISTER_DELAY_S)
        with suppress(AquiferError):
            await self._register(file, size_bytes, partitions)

    async def _release(self) -> None:
        if self._releases.is_due(len(self._partitions.hosted())):
            await self._refresh(filter(release.is_release_due, self._diskless_logs()))

    async def _refresh(self, logs: Iterable[Log]) -> None:
        async def refresh(log: Log) -> None:
            try:
                async with self._refreshes:
                    await release.refresh_release(log, self._shared.metadata)
            except AquiferError as error:
                logger.warning(
                    "wal_release_failed", partition=str(log.topic_id_partition), error=str(error)
                )

        async with asyncio.TaskGroup() as group:
            for log in logs:
                group.create_task(refresh(log))

    async def _maintain(self) -> None:
        if self._upkeeps.is_due(len(self._partitions.hosted())):
            await self._maintain_segments()
        self.cache.give_way()
        telemetry.CACHE_BYTES.set(self.cache.size_bytes)
        telemetry.BUFFER_BYTES.set(sum(writer.buffer.used for writer in self._writers))
        self.windows.check()

    async def _maintain_segments(self) -> None:
        oldest_epoch, floor = await self._upkeep.run(self._diskless_logs()), self._view.wal_floor
        self.cache.retain(oldest_epoch, floor)
        if (needed_epoch := min(oldest_epoch, floor + 1)) != self._retained_epoch:
            self._retained_epoch = needed_epoch
            for resources in (self._shared, self._coordinated):
                resources.downloads.retain(needed_epoch)

    def _diskless_logs(self) -> list[Log]:
        logs = (partition.log for partition in self._partitions.hosted())
        return [log for log in logs if log.diskless.segments and log.is_online]

    def _cache_directories(self) -> list[Path]:
        return [
            path / _CACHE_DIRECTORY for path, _, online in self._logs.log_dir_states() if online
        ]

    def _move_cache(self, failed: Path) -> None:
        if self.cache.directory.parent == failed and (others := self._cache_directories()):
            self.cache.move_to(others[0])

    async def _delete_cache(self) -> None:
        self.cache.move_to(self.cache.directory)
        for directory in self._cache_directories():
            for stale in (directory, directory.with_name(_COPIES_DIRECTORY)):
                await on_disk(partial(shutil.rmtree, stale, ignore_errors=True))
