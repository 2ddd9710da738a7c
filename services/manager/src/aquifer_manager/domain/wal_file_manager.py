"""The WAL File Manager, which deletes the WAL files of leader-based topics once nothing needs them.

The *catalog* records each WAL file with its *pins*: the partitions that still need the file. Files
enter it when a broker registers them, or when a scan finds them in the store. A leader's *report*
lists the files that a partition still references, and applying it releases the pins of others.

All state is in the catalog, so several managers can run at once. Each asks only the brokers that
are registered with it.
"""

import asyncio
from collections import defaultdict
from collections.abc import AsyncGenerator, Callable, Iterator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import replace
from typing import Final, Protocol

import structlog
from aquifer_core.cluster_metadata import wal
from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    PreconditionError,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import TopicIdPartition

from aquifer_manager.domain.partitions.assignment import Broker
from aquifer_manager.domain.wal_deletions import Deletions

logger = structlog.get_logger(__name__)

_BATCH_SIZE: Final = 100
_FOOTERS_AT_ONCE: Final = 16


class StoredWal(Protocol):
    """One cluster's files in the object store."""

    async def scan(self) -> list[wal.WalFile]:
        """Lists the files, without their partitions."""

    async def partitions(self, file: wal.WalFileId) -> tuple[TopicIdPartition, ...]:
        """The partitions in a file's footer."""

    async def delete_each(self, files: Sequence[wal.WalFileId]) -> Mapping[wal.WalFileId, str]:
        """Deletes files, and returns the cause for each that is left. Idempotent."""


class WalFileManager:
    """Deletes the WAL files that no partition needs.

    Attributes:
        summary: The catalog's totals at the last sweep; None before the first.
        unreadable_files: Unregistered files whose footer the last scan could not parse. They are kept.
    """

    def __init__(
        self,
        catalog: wal.WalCatalog,
        *,
        store_of: Callable[[str], StoredWal],
        brokers: Callable[[], Sequence[Broker]],
        reports: Callable[[str, Sequence[TopicIdPartition]], AsyncGenerator[wal.WalReport]],
    ) -> None:
        """Stores the sources of files, brokers and reports.

        Args:
            store_of: Returns the stored files of the cluster with the given id.
            brokers: Returns the brokers that are registered with this manager.
            reports: Asks the broker at the given address for its reports on the given partitions.
        """
        self._catalog = catalog
        self._store_of = store_of
        self._brokers = brokers
        self._reports = reports
        self._applied_hashes: dict[TopicIdPartition, int] = {}
        """Partition -> hash of the files in its last applied report, to detect a repeated one."""
        self.summary: wal.WalSummary | None = None
        self.deletions: Deletions[wal.WalFileId] = Deletions("WAL files of leader-based topics")
        self.deleted_files = 0
        self.unreadable_files = 0

    async def register(self, file: wal.WalFile) -> None:
        """Records a file that a broker has uploaded."""
        await self._catalog.add(file)

    async def scan(self) -> None:
        """Records the stored files that are missing from the catalog."""
        store = self._store_of((await self._catalog.summary()).cluster_id)
        stored = await store.scan()
        known = {file.id async for file in self._catalog.files()}
        unknown = (file for file in stored if file.id not in known)
        # The readers share one iterator, so each file is read once.
        readers = (self._record(store, unknown) for _ in range(_FOOTERS_AT_ONCE))
        self.unreadable_files = sum(await gather_all(readers))

    async def _record(self, store: StoredWal, files: Iterator[wal.WalFile]) -> int:
        """Adds files to the catalog with the partitions in their footers. Returns how many footers were unreadable."""
        unreadable = 0
        for file in files:
            try:
                partitions = await store.partitions(file.id)
            except RemoteResourceNotFoundError:
                continue
            except (CorruptDataError, PreconditionError) as error:
                unreadable += 1
                logger.error("wal_file_unreadable", file=str(file.id), error=error.message)
            else:
                await self._catalog.add(replace(file, partitions=partitions))
        return unreadable

    async def sweep(self) -> None:
        """Releases the pins that leaders do not need, and deletes the files that have no pins.

        Each leader is asked for reports on its partitions that pin files. Nothing is done while
        deletion is suspended, because the database is outdated or being recovered.
        """
        self.summary = summary = await self._catalog.summary()
        if not summary.files:
            self.deletions.forget()  # another manager has deleted them
        if not summary.files or summary.suspended:
            return
        pin_counts_by_leader: defaultdict[int, dict[TopicIdPartition, int]] = defaultdict(dict)
        for pins in await self._catalog.pins():
            # Pins with another reason, such as a grace period, do not wait for a leader's report.
            if pins.reason is wal.PinReason.NOT_RELEASED:
                pin_counts_by_leader[pins.leader][pins.topic_id_partition] = pins.files
        # Forgets the reports of partitions that are not asked in this sweep.
        self._applied_hashes = {
            tip: self._applied_hashes[tip]
            for pin_counts in pin_counts_by_leader.values()
            for tip in pin_counts
            if tip in self._applied_hashes
        }
        async with asyncio.TaskGroup() as group:
            for broker in self._brokers():
                group.create_task(self._ask(broker, pin_counts_by_leader[broker.broker_id]))
        await self._delete_released(self._store_of(summary.cluster_id))

    async def _ask(self, broker: Broker, pinned: Mapping[TopicIdPartition, int]) -> None:
        """Fetches a broker's reports for the partitions in `pinned`, and applies them.

        `pinned` has the number of files that each partition pins. A slow partition repeats the
        same report for hours. A repeated report is skipped if it names as many files as the
        partition pins, because it would release nothing. Failures are only logged.
        """
        partitions = list(pinned)
        try:
            for start in range(0, len(partitions), _BATCH_SIZE):
                reports = self._reports(broker.address, partitions[start : start + _BATCH_SIZE])
                async with aclosing(reports):
                    async for report in reports:
                        tip, files_hash = report.topic_id_partition, hash(report.files)
                        is_repeated = self._applied_hashes.get(tip) == files_hash
                        if is_repeated and pinned[tip] == len(report.files):
                            continue
                        await self._catalog.apply(report)
                        self._applied_hashes[tip] = files_hash
        except AquiferError as error:
            logger.warning("wal_reports_failed", broker_id=broker.broker_id, error=error.message)

    async def _delete_released(self, store: StoredWal) -> None:
        """Deletes the files that the catalog calls deletable, from the store and then the catalog."""

        async def delete(batch: Sequence[wal.WalFileId]) -> Mapping[wal.WalFileId, str]:
            left = await store.delete_each(batch)
            if gone := [file_id for file_id in batch if file_id not in left]:
                await self._catalog.remove(gone)
                self.deleted_files += len(gone)
            return left

        files = [file.id async for file in self._catalog.files(deletable=True)]
        deleted_before = self.deleted_files
        await self.deletions.run(files, delete)
        if deleted := self.deleted_files - deleted_before:
            logger.info("wal_files_deleted", files=deleted, highest_epoch=files[-1].epoch)
