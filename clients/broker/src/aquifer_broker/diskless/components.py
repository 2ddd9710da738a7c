"""Assembles a broker's diskless components and runs their periodic work."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import accumulate
from pathlib import Path
from typing import Final, Self

import structlog
from aquifer_client.journal.coordinator import CoordinatorClient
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
from aquifer_broker.diskless.materialiser import Materialiser, MaterialiserResources
from aquifer_broker.diskless.outbox import Outbox
from aquifer_broker.diskless.settings import DisklessSettings
from aquifer_broker.diskless.tasks import BackgroundTasks
from aquifer_broker.diskless.wal_reader import WalReader
from aquifer_broker.diskless.windows import ProducerWindows
from aquifer_broker.diskless.writer import WalWriter
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.diskless.cache import SegmentCache
from aquifer_broker.log.manager import LogManager
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.peers.client import Peer
from aquifer_broker.peers.dispatch import PeerHandler
from aquifer_broker.peers.messages import RequestKind
from aquifer_broker.replication.follower import RemoteBootstrap
from aquifer_broker.replication.hosted_partitions import HostedPartitions, LeadershipListener
from aquifer_broker.replication.partition import Partition

logger = structlog.get_logger(__name__)

_CACHE_DIRECTORY: Final = "diskless.cache"
_INTERVAL_S: Final = 1.0
_DRAIN_S: Final = 2.0
_REGISTER_DELAY_S: Final = 0.1
_MAX_REFRESHES: Final = 8
_LOGS_PER_TURN: Final = 16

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
        self._segment_ms = settings.segment_ms
        self._node_id = node_id
        self._view = view
        self._logs = logs
        self._partitions = partitions
        self._clock = clock
        self._peer = peer
        self._register = register
        self._refreshes = asyncio.Semaphore(_MAX_REFRESHES)
        self._running = AsyncExitStack()
        tasks = BackgroundTasks()
        self.cache = SegmentCache(self._cache_directories()[0], settings.cache_bytes)
        self._shared = MaterialiserResources(
            reader=WalReader(store, tasks, settings.buffer_bytes // 2),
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
                view, partitions, append, results, tasks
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
            reader = WalReader(coordinated.store, tasks, settings.buffer_bytes // 2)
            self._coordinated = replace(self._shared, reader=reader)
            self._copies = Copies(coordinated.client, partitions, coordinated.bootstrap, tasks)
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
                on_stored=partial(_remember, reader),
            )
        self._writers = list(filter(None, (self.writer, self.coordinated_writer)))
        self.windows = ProducerWindows(settings, self._writers, clock)

    async def __aenter__(self) -> Self:
        await self._delete_cache()
        self._running.push_async_callback(self._delete_cache)
        self._running.push_async_callback(self._shared.tasks.close)
        for writer in self._writers:
            self._running.push_async_callback(writer.close, _DRAIN_S)
        self._logs.on_log_dir_offline(self._move_cache)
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
            self._partitions.leader_by_id(each.topic_id, each.partition) for each in partitions
        )
        led = [each for each in found if isinstance(each, Partition)]
        await self._refresh(each.log for each in led if release.has_unrecorded_deletion(each.log))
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
            partition.log.diskless.source = Materialiser(partition, shared)

    async def _send(self, kind: RequestKind, broker_id: int, payload: bytes) -> None:
        if kind is RequestKind.COMMIT_BATCHES:
            telemetry.COMMIT_REQUESTS.add(1)
        if broker_id == self._node_id:
            await self.peer_handlers[kind](broker_id, memoryview(payload))
        else:
            telemetry.COMMIT_BYTES.add(len(payload))
            await self._peer(broker_id, "diskless commits").call(kind, payload)

    def _on_stored(self, file: WalFileId, sections: Sequence[WalSection]) -> None:
        size_bytes = _remember(self._shared.reader, file, sections)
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
        await self._refresh(filter(release.is_release_due, self._diskless_logs()))

    async def _refresh(self, logs: Iterable[PartitionLog]) -> None:
        async def refresh(log: PartitionLog) -> None:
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
        for number, log in enumerate(self._diskless_logs(), 1):
            try:
                await self._maintain_log(log)
            except AquiferError as error:
                logger.warning(
                    "log_maintenance_failed",
                    partition=str(log.topic_id_partition),
                    error=str(error),
                )
            # An iteration of the event loop costs more than the check of a log.
            if not number % _LOGS_PER_TURN:
                await asyncio.sleep(0)
        self.cache.retain({each for log in self._diskless_logs() for each in log.diskless.segments})
        self.cache.give_way()
        telemetry.CACHE_BYTES.set(self.cache.size_bytes)
        telemetry.BUFFER_BYTES.set(sum(each.buffer.used for each in self._writers))
        self.windows.check()

    async def _maintain_log(self, log: PartitionLog) -> None:
        """Rolls by time, and drops released placeholders unless their records are cached."""
        diskless = log.diskless
        diskless.raise_floor(self._view.wal_floor)
        age_ms = min(self._segment_ms, log.config.segment_ms)
        oldest_ms = self._clock.now_ms() - age_ms
        has_obsolete = False
        for each in list(diskless.segments):
            if each.segment.base_offset == log.active_base_offset:
                # A new home's segment is young, but its batches need not be.
                if each.started_ms <= oldest_ms or (
                    log.config.is_coordinated and each.predates(diskless.floor - age_ms, oldest_ms)
                ):
                    await log.roll_active()
            elif (
                each.end_offset <= diskless.released_offset and each.newest_epoch <= diskless.floor
            ):
                if self.cache.missing(each, range(len(each.files))):
                    log.serve_remotely_below(each.end_offset)
                has_obsolete = True
        if has_obsolete:
            await log.apply_local_retention()

    def _diskless_logs(self) -> list[PartitionLog]:
        logs = (each.log for each in self._partitions.hosted())
        return [log for log in logs if log.diskless.segments and log.is_online]

    def _cache_directories(self) -> list[Path]:
        return [
            path / _CACHE_DIRECTORY for path, _, online in self._logs.log_dir_states() if online
        ]

    def _move_cache(self, failed: Path) -> None:
        if self.cache.directory.parent == failed and (others := self._cache_directories()):
            self.cache.retain(())
            self.cache.directory = others[0]

    async def _delete_cache(self) -> None:
        for directory in self._cache_directories():
            await on_disk(partial(shutil.rmtree, directory, ignore_errors=True))


def _remember(reader: WalReader, file: WalFileId, sections: Sequence[WalSection]) -> int:
    """Gives an upload to the reader, and returns its size."""
    batches = [batch for section in sections for batch in section.batches]
    *positions, size_bytes = accumulate(map(len, batches), initial=0)
    reader.remember(file, dict(zip(positions, batches, strict=True)))
    return size_bytes
