"""Opens the logs of hidden topics, and erases those of deleted ones once the cluster no longer
keeps them or their disk is nearly full.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Container, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Final, NamedTuple

import structlog
from aquifer_core.concurrency.keyed_locks import KeyedLocks
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_rpc.process.paths import entries_like
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.log.changed_logs import ChangedLogs
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.dirs import trash
from aquifer_broker.log.dirs.log_dir import LogDir
from aquifer_broker.log.dirs.space import Shortage, Space, is_writable, space_of
from aquifer_broker.log.dirs.trash import TrashedLog
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.errors import LogStorageError
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.resources import LogResources
from aquifer_broker.log.retention.file_cleaner import FileCleaner

logger = structlog.get_logger(__name__)

_INTERVAL_S: Final = 10.0


class TopicFates(NamedTuple):
    """The cluster's answer about topics: `kept` are in its trash, and `gone` are deleted for good. All others exist."""

    kept: Collection[KafkaUuid]
    gone: Collection[KafkaUuid]


type AskFates = Callable[[Collection[KafkaUuid]], Awaitable[TopicFates]]


async def close_for_trash(log: PartitionLog) -> bool:
    """Closes a log that will be opened again, and returns whether it needs no recovery then.

    A clean close writes files. If the disk is full or offline, the log is only retired, which
    closes it without writing.
    """
    is_clean = False
    if log.is_online and await on_disk(is_writable, log.directory):
        await log.wait_restructured()
        with suppress(LogStorageError):
            await log.close()
            is_clean = True
    await log.retire()
    return is_clean


class TrashKeeper:
    """The *trashed* logs of a broker, which are the logs of deleted topics.

    Each is a `*-stray` directory with a *note*, a file that holds its checkpoints. Without the note
    it is an ordinary stray, which this class ignores. A log is *proven* once its topic is known to
    be deleted, and only then may it be erased. A log is *given up* if it has vanished or its disk
    has no room for it, which takes its replica offline.

    The owner enters `space_loop`, which frees disk space, and `loop`, which asks the cluster which
    topics are gone for good. `loop` makes no call while all logs are open.

    Attributes:
        logs: All trashed logs. The owner adds a log whose directory it has just renamed to
            `*-stray`.
        open_logs: The logs that are open, because their topics are hidden.
        given_up: The partitions whose replica here is offline and may have lost its log. The value
            is the lack of space that caused it, if any. Only such a log may return while its topic
            is hidden.
        listeners: Are called when an entry of `given_up` is set, before its log is closed.
    """

    def __init__(self, ask: AskFates, cleaner: FileCleaner) -> None:
        self.logs: dict[TopicIdPartition, TrashedLog] = {}
        self.open_logs: dict[TopicIdPartition, PartitionLog] = {}
        self.given_up: dict[TopicIdPartition, Shortage | None] = {}
        self.listeners: list[Callable[[TopicIdPartition], None]] = []
        self._ask = ask
        self._cleaner = cleaner
        self._dirs: list[LogDir] = []
        # A partition's further logs, if `load` has found more than the one in `logs`.
        self._duplicates: dict[TopicIdPartition, list[TrashedLog]] = {}
        # The open logs that need periodic work, such as retention or a flush.
        self._busy: ChangedLogs[TopicIdPartition] = ChangedLogs()
        # The open logs that have changed since their notes were written.
        self._outdated_notes: ChangedLogs[TopicIdPartition] = ChangedLogs()
        self._noting = asyncio.Lock()  # Held by `write_checkpoints`.
        self._locks: KeyedLocks[TopicIdPartition] = KeyedLocks()
        self._bytes_until_space_check = 0
        self.loop = SupervisedLoop("log_trash", self._apply_fates, interval_s=_INTERVAL_S)
        self.space_loop = SupervisedLoop("log_trash_space", self._make_room, interval_s=_INTERVAL_S)

    def grown(self, size_bytes: int) -> None:
        """Counts an append to any log, and has the free space checked early if much was written.

        Writes then cannot fill a disk between two checks.
        """
        self._bytes_until_space_check -= size_bytes
        if self._bytes_until_space_check < 0 and self.logs:
            self.space_loop.wake()

    async def load(self, log_dirs: Iterable[LogDir]) -> None:
        """Finds the trashed logs that earlier processes have left."""
        self._dirs = list(log_dirs)
        for log_dir in self._dirs:
            for log in await on_disk(trash.find_trashed, log_dir):
                if self.logs.setdefault(log.topic_id_partition, log) is not log:
                    self._duplicates.setdefault(log.topic_id_partition, []).append(log)

    def copies(self, partition: TopicIdPartition) -> list[TrashedLog]:
        """Returns a partition's logs. There are several if it was refilled while a log dir was away."""
        log = self.logs.get(partition)
        return [log, *self._duplicates.get(partition, ())] if log else []

    async def keep_only(self, partition: TopicIdPartition, log_dir: LogDir) -> None:
        """Keeps a partition's log in `log_dir`, and makes ordinary strays of its other logs.

        None of the logs may be open.
        """
        async with self._locks.hold(partition):
            copies = self.copies(partition)
            self.logs.pop(partition, None)
            self._duplicates.pop(partition, None)
            for log in copies:
                if log.log_dir is log_dir:
                    self.logs[partition] = log
                else:
                    await on_disk(trash.remove_note, log)

    def busy_logs(self, *, settle: bool = False) -> list[PartitionLog]:
        """Returns the *busy* logs: the open logs that have changed, or have data to tier or flush.

        With `settle`, the call also clears the set of busy logs. It then adds back only the logs
        that have data to tier or flush. Any other log becomes busy again when it next changes.
        """
        logs = [
            self.open_logs[partition]
            for partition in (self._busy.take() if settle else self._busy.peek())
        ]
        for log in logs:
            must_flush = log.config.flush_ms < LONG_MAX and log.recovery_point < log.log_end_offset
            if must_flush or (log.config.copied_to_remote and log.size_bytes):
                self._busy.mark(log.topic_id_partition)
        return logs

    async def disown(self, ids: Container[KafkaUuid], known: Container[TopicIdPartition]) -> None:
        """Makes ordinary strays of the logs whose topic is live, but not on this broker.

        Args:
            ids: The ids of the live topics.
            known: The partitions that are assigned to this broker.
        """
        for partition in [each for each in self.logs if each.topic_id in ids and each not in known]:
            async with self._locks.hold(partition):
                if log := self.logs.pop(partition, None):
                    await on_disk(trash.remove_note, log)

    async def open(
        self, partition: TopicIdPartition, config: LogConfig, resources: LogResources
    ) -> PartitionLog:
        """Opens a trashed log in its `*-stray` directory. Idempotent.

        The log's note is first rewritten to say that the log is not cleanly closed. After a crash,
        the log is therefore recovered.

        Raises:
            LogStorageError: The log dir is offline or full, or the log is gone.
        """
        async with self._locks.hold(partition):
            if (log := self.open_logs.get(partition)) is not None:
                return log
            if (trashed := self.logs.get(partition)) is None:
                self.give_up(partition)
                raise LogStorageError(f"the log of {partition} has vanished from the trash")
            in_use = self.logs[partition] = replace(trashed, is_clean=False, is_proven=True)
            if not await on_disk(_begin_use, in_use):
                self.give_up(partition, Shortage(trashed.log_dir))
                raise LogStorageError(f"{partition} cannot be written in the trash")
            log = self.open_logs[partition] = await PartitionLog.open(
                trashed.directory, partition, config, resources, trashed.checkpoints
            )
            self._busy.watch(partition, log.waiters)
            self._outdated_notes.watch(partition, log.waiters)
            return log

    async def close(self, partition: TopicIdPartition, *, is_needed: bool) -> None:
        """Closes a trashed log. Idempotent. One that is not needed again is not flushed."""
        async with self._locks.hold(partition):
            await self._close(partition, is_needed=is_needed)

    async def write_checkpoints(self) -> None:
        """Updates the notes of the logs that have changed.

        A log whose note cannot be written is given up, but not erased.
        """
        async with self._noting:
            for partition in self._outdated_notes.take():
                async with self._locks.hold(partition):
                    log = self.open_logs.get(partition)
                    # `_note` writes the note, and returns False if that fails.
                    if log and log.is_online and not await self._note(log, is_clean=False):
                        self.give_up(partition, Shortage(self.logs[partition].log_dir))
                        await self._close(partition, is_needed=False)

    async def put_back(self, partition: TopicIdPartition) -> TrashedLog | None:
        """Renames a partition's trashed log back to its live name, and returns its former entry.

        Returns None if the trash has no log of the partition.

        Raises:
            LogStorageError: The disk failed, or the log has vanished.
        """
        async with self._locks.hold(partition):
            await self._close(partition, is_needed=True)
            if (log := self.logs.get(partition)) is None:
                return None
            is_there = await on_disk(trash.put_in_place, log)
            del self.logs[partition]
        if not is_there:
            self.give_up(partition)
            raise LogStorageError(f"the log of {partition} has vanished from the trash")
        logger.info("log_restored_from_trash", partition=str(partition))
        return log

    async def erase(self, log: TrashedLog, delay_ms: int) -> None:
        """Closes a log, and has its files deleted after a delay.

        Nothing happens if the log has left the trash since the caller looked it up.
        """
        async with self._locks.hold(partition := log.topic_id_partition):
            if (current := self.logs.get(partition)) and current.directory == log.directory:
                await self._close(partition, is_needed=False)
                if path := await on_disk(trash.mark_for_deletion, self.logs.pop(partition)):
                    self._cleaner.schedule([path], delay_ms)

    async def _close(self, partition: TopicIdPartition, *, is_needed: bool) -> None:
        """Closes a log if it is open. One that `is_needed` again is flushed, and its note is updated."""
        if (log := self.open_logs.pop(partition, None)) is None:
            return
        self._busy.forget(partition)
        self._outdated_notes.forget(partition)
        if is_needed:
            await self._note(log, is_clean=await close_for_trash(log))
        else:
            await log.retire()

    async def _note(self, log: PartitionLog, *, is_clean: bool) -> bool:
        """Writes an open log's offsets to its note if they have changed. Returns False on failure."""
        before = self.logs[log.topic_id_partition]
        after = self.logs[log.topic_id_partition] = before.with_offsets(log, is_clean=is_clean)
        return after == before or await on_disk(trash.write_note, after)

    def give_up(self, partition: TopicIdPartition, shortage: Shortage | None = None) -> None:
        """Takes a partition's replica offline until the loss is accepted."""
        self.given_up[partition] = shortage
        for listener in self.listeners:
            listener(partition)

    async def _make_room(self) -> None:
        """Measures every disk, and erases trashed logs from those that are nearly full.

        It also sets how many bytes may be appended before the next check is run early: an eighth
        of the free space on the disk that has least.
        """
        spaces = {
            candidate: await on_disk(space_of, candidate.path)
            for candidate in self._dirs
            if candidate.guard.online
        }
        self._bytes_until_space_check = min(
            (measured.free_bytes // 8 for measured in spaces.values()), default=0
        )
        for log_dir, space in spaces.items():
            await self._review_space(log_dir, space)

    async def _review_space(self, log_dir: LogDir, space: Space) -> None:
        """Rechecks the room for given-up logs, and erases logs if the disk is nearly full."""
        # A `Shortage` says whether the disk has room for a given-up log, and `given` recomputes
        # that. If the answer has changed, `give_up` stores it and tells the listeners, which may
        # then open the log again.
        for partition, shortage in list(self.given_up.items()):
            if shortage and shortage.log_dir is log_dir and shortage != shortage.given(space):
                self.give_up(partition, shortage.given(space))
        # Negative `spare_bytes` means that the disk is nearly full. The oldest logs then go first.
        erasable = (
            log for log in self.logs.values() if log.log_dir is log_dir and log.may_make_room
        )
        oldest_first = (
            sorted(erasable, key=lambda log: log.since_s) if space.spare_bytes < 0 else []
        )
        sizes = await on_disk(lambda: {log: self._size_of(log) for log in oldest_first})
        for log in space.worth_erasing(sizes):
            if (partition := log.topic_id_partition) in self.logs:
                logger.warning("trash_given_up_for_space", partition=str(partition))
                self.give_up(partition, Shortage(log_dir, sizes[log]))
                await self.erase(log, 0)
                # The space must be free before the disk is measured again.
                await self._cleaner.remove_due()

    def _size_of(self, log: TrashedLog) -> int:
        if (opened := self.open_logs.get(log.topic_id_partition)) is not None:
            return opened.size_bytes
        with suppress(OSError):
            return sum(path.stat().st_size for path in entries_like(log.directory, "*.log"))
        return 0

    async def _apply_fates(self) -> None:
        """Asks the cluster about the topics of the closed and the given-up logs, and acts on the answer.

        If a topic is deleted for good (`gone`), its log is erased. If a topic is in the cluster's
        trash (`kept`), its log is marked as proven, which allows erasing it to free disk space.
        """
        if len(self.logs) == len(self.open_logs) and not self.given_up:
            return
        # The logs are listed before the call, because its answer says nothing about a log that is
        # added meanwhile.
        closed = {key: log for key, log in self.logs.items() if key not in self.open_logs}
        partitions = (*closed, *self.given_up)
        fates = await self._ask({partition.topic_id for partition in partitions})
        for partition in partitions:
            if partition.topic_id in fates.gone:
                if log := closed.get(partition):
                    await self.erase(log, log.delete_delay_ms)
                self.given_up.pop(partition, None)
            elif partition.topic_id in fates.kept:
                async with self._locks.hold(partition):
                    if (log := self.logs.get(partition)) and not log.is_proven:
                        self.logs[partition] = replace(log, is_proven=True)
                        await on_disk(trash.write_note, log)


def _begin_use(log: TrashedLog) -> bool:
    """Notes that a log is open, and returns whether its disk allows that."""
    return log.log_dir.guard.online and is_writable(log.directory) and trash.write_note(log)
