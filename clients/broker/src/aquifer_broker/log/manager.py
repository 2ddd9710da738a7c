"""Manages all logs of a broker across its log dirs."""

import asyncio
from collections.abc import Callable, Collection, Container, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, Self

import structlog
from aquifer_core.cluster_metadata.topology import UNKNOWN_DIRECTORY
from aquifer_core.concurrency.keyed_locks import KeyedLocks
from aquifer_core.errors import ErrorReason, InvalidRequestError, RemoteResourceNotFoundError
from aquifer_core.formats.log_dir.segment_files import partition_directory
from aquifer_core.health.bounds import Declaration
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.runtime.clock import SystemClock
from aquifer_rpc.process.open_files import raise_open_files_limit

from aquifer_broker.log.append.recent import RecentAppends
from aquifer_broker.log.base import Log
from aquifer_broker.log.config import LogConfig
from aquifer_broker.log.dirs.log_dir import DELETE_SUFFIX, STRAY_SUFFIX, LogDir, is_emptied
from aquifer_broker.log.dirs.log_dir_set import LogDirSet
from aquifer_broker.log.dirs.moves import FutureLog, LogMoves
from aquifer_broker.log.dirs.trash import TrashedLog, write_note
from aquifer_broker.log.disk_work import on_disk
from aquifer_broker.log.errors import LogStorageError, TooManyOpenFilesError
from aquifer_broker.log.maintenance import LogMaintenance, LogManagerSettings
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.presence import Slot
from aquifer_broker.log.resources import Declare, LogResources, declare_nothing
from aquifer_broker.log.retention.file_cleaner import FileCleaner
from aquifer_broker.log.segments.open_files import needs_free_file
from aquifer_broker.log.tail.log import Tail
from aquifer_broker.log.trash_keeper import AskFates, TrashKeeper, close_for_trash

logger = structlog.get_logger(__name__)

_LOGS_CLOSED_AT_ONCE: Final = 8

_Key = tuple[str, int]


class LogManager:
    """The owner of every `PartitionLog` (on disk) and `Tail` (in memory, for coordinated topics).

    It is an async context manager: entering locks and reads the log dirs, and leaving flushes and
    closes every log. A log is loaded, and recovered if necessary, only by `open_log`, when its
    topic's configuration is known, because its start offset depends on whether it is tiered.

    The log of a deleted topic goes to the broker's *trash*: its directory is renamed to `*-stray`,
    which leaves its name to another topic. While that topic is *hidden* (restorable), the log stays
    open there, but methods that take a name do not find it. A trashed log is *given up* if it has
    vanished or its disk has no room for it. It then cannot be opened until the loss is accepted.

    A `key` is a topic name and a partition number. A *slot* is the name of a live topic, or the id
    of a hidden one.
    """

    def __init__(
        self,
        log_dirs: Sequence[Path],
        *,
        broker_id: int,
        cluster_id: str,
        default_config: LogConfig | None = None,
        settings: LogManagerSettings | None = None,
        clock: Clock | None = None,
        declare_starts: Declare = declare_nothing,
        ask_fates: AskFates | None = None,
    ) -> None:
        """Does no I/O before the context is entered.

        Args:
            log_dirs: `log.dirs`.
            declare_starts: Tells the audit that log starts are about to rise on purpose.
            ask_fates: Says which deleted topics can be restored. Without it, their logs are not kept.
        """
        self._declare = declare_starts
        self._clock = clock or SystemClock()
        self._default_config = default_config or LogConfig()
        self._dirs = LogDirSet(
            log_dirs,
            broker_id=broker_id,
            cluster_id=cluster_id,
            on_offline=self._dir_failed,
        )
        # The open logs on disk, except those in the trash.
        self._logs: dict[_Key, PartitionLog] = {}
        # (slot, partition number) -> tail.
        self._tails: dict[tuple[Slot, int], Tail] = {}
        # Each topic's open logs and tails, including those in the trash.
        self._by_topic: dict[Slot, set[Log]] = {}
        self._growth_listeners: list[Callable[[int], None]] = []
        # Held while a log is opened, is deleted or starts to move.
        self._locks: KeyedLocks[_Key] = KeyedLocks()
        self._recent = RecentAppends()
        self._cleaner = FileCleaner(self._clock)
        self._trash = ask_fates and TrashKeeper(ask_fates, self._cleaner)
        # The trash's own maps, by `TopicIdPartition`: an entry for each log in the trash, the logs
        # that are open there, and the given-up logs.
        self._trashed = self._trash.logs if self._trash else {}
        self._hidden = self._trash.open_logs if self._trash else {}
        self._given_up = self._trash.given_up if self._trash else {}
        self._offline_listeners: list[Callable[[Path], None]] = []
        self._left_dir_listeners: list[Callable[[TopicIdPartition], None]] = []
        self._config_listeners: list[Callable[[str], None]] = []
        self._maintenance = LogMaintenance(
            logs=lambda: tuple(self._logs.values()),
            find=lambda tip: self._hidden.get(tip) or self._logs.get((tip.topic, tip.partition)),
            # `expires` is false for a hidden topic, whose tail needs no work once it is empty.
            tails=lambda: [
                tail
                for tail in self._tails.values()
                if tail.config.presence.expires or tail.logical_bytes
            ],
            trash=self._trash,
            dirs=self._dirs,
            cleaner=self._cleaner,
            settings=settings or LogManagerSettings(),
        )
        self._moves = LogMoves(resources_of=self._resources, moved=self._moved)
        self._may_have_lost_records = False
        self.on_given_up(self._unlist_hidden)
        self._running = AsyncExitStack()

    async def __aenter__(self) -> Self:
        """Opens the log dirs.

        Raises:
            InvalidConfigurationError: A dir belongs to another broker, or no dir is usable.
        """
        raise_open_files_limit()
        await on_disk(self._dirs.open)
        for path in self._dirs.leftovers:
            self._cleaner.schedule([path], 0)
        await self._running.enter_async_context(self._maintenance)
        if self._trash:
            await self._trash.load(self._dirs.online)
            await self._running.enter_async_context(self._trash.loop)
            await self._running.enter_async_context(self._trash.space_loop)
            self.on_grown(self._trash.grown)
        return self

    async def __aexit__(self, *_: object) -> None:
        """Stops moves and periodic work, closes every log, and unlocks the log dirs.

        A log dir in which a log fails to close is not marked as shut down cleanly.
        """
        await self._moves.close()
        await self._running.aclose()
        failed_dirs: set[Path] = set()
        slots = asyncio.Semaphore(_LOGS_CLOSED_AT_ONCE)

        async def close(log: PartitionLog) -> None:
            async with slots:
                try:
                    await log.close()
                except Exception:
                    logger.exception("log_not_closed", partition=str(log.topic_id_partition))
                    failed_dirs.add(log.directory.parent)

        async def close_hidden(partition: TopicIdPartition) -> None:
            async with slots:
                await self._close_hidden(partition, is_needed=True)

        await asyncio.gather(
            *map(close, self._logs.values()), *map(close_hidden, list(self._hidden))
        )
        await self._cleaner.remove_all()
        await on_disk(self._dirs.close, tuple(self._logs.values()), failed_dirs)
        for tail in self._tails.values():
            tail.close()
        self._logs.clear()
        self._tails.clear()
        self._by_topic.clear()

    def previous_broker_epoch(self) -> int:
        """Returns the broker epoch of the last clean shutdown, or -1 if records may have been lost.

        Records may have been lost if a log has turned out to be missing or too short since this
        broker started, or if a log in the trash is given up.
        """
        may_have_lost = self._may_have_lost_records or self._given_up
        return -1 if may_have_lost else self._dirs.previous_broker_epoch()

    def note_missing_log(self, partition: TopicIdPartition) -> None:
        """Notes that a log which the cluster assigns to this broker is not here."""
        self._may_have_lost_records = True
        self._left_dir(partition)

    def registered_as(self, broker_epoch: int) -> None:
        """Sets the broker epoch that a clean shutdown records (KIP-966)."""
        self._dirs.broker_epoch = broker_epoch

    def get(self, topic: str, partition: int) -> PartitionLog | None:
        """Returns a partition's open log on disk, or None.

        Raises:
            LogStorageError: it is in an offline log dir.
        """
        key = (topic, partition)
        self._dirs.check_online(key)
        return self._logs.get(key)

    def find(self, topic: str, partition: int) -> Log | None:
        """Returns a partition's tail or its open log on disk, or None. Raises like `get`."""
        return self._tails.get((topic, partition)) or self.get(topic, partition)

    def has(self, topic_id_partition: TopicIdPartition) -> bool:
        """Whether a tail or a log with exactly this topic id is open, hidden or not. Raises like `log_of`."""
        has_tail = self._tail_key(topic_id_partition) is not None
        return has_tail or self.log_of(topic_id_partition) is not None

    def log_of(self, topic_id_partition: TopicIdPartition) -> PartitionLog | None:
        """Returns the open log on disk with exactly this topic id, hidden or not.

        Raises:
            LogStorageError: It is in an offline log dir, or was given up.
        """
        self._check_not_given_up(topic_id_partition)
        if trashed := self._trashed.get(topic_id_partition):
            trashed.log_dir.guard.check()
            return self._hidden.get(topic_id_partition)
        log = self.get(topic_id_partition.topic, topic_id_partition.partition)
        return log if log and log.topic_id_partition == topic_id_partition else None

    def is_stored(self, partition: TopicIdPartition) -> bool:
        """Whether the partition has a directory here, open or not."""
        return bool(self._copies(partition))

    def is_given_up_for_space(self, partition: TopicIdPartition) -> bool:
        """Whether a hidden log was given up because its disk is nearly full."""
        return self._given_up.get(partition) is not None

    async def wait_in_place(self, partition: TopicIdPartition) -> None:
        """Waits until no directory with the partition's name is being renamed.

        The result of `lacks` is then reliable until the caller next awaits.
        """
        async with self._locks.hold((partition.topic, partition.partition)):
            pass

    def lacks(self, partition: TopicIdPartition, directory: str | None) -> bool:
        """Whether the cluster's metadata says that this broker has a log, but the log is missing.

        `directory` is the id of the log dir that the metadata names, or None if the metadata
        records no log. If the log is not open, this call reads its directory on the disk.
        """
        key = (partition.topic, partition.partition)
        if directory is None or self.is_given_up_for_space(partition):
            return False
        log = self._hidden.get(partition) or self._logs.get(key)
        if log is not None and log.topic_id_partition == partition:
            holding_dir_ids = [log.directory_id]
        elif self._locks.hold(key).locked():
            return False  # Its directory may be on the way to or from the trash.
        else:
            holding_dir_ids = [
                log_dir.id for log_dir, path in self._copies(partition) if not is_emptied(path)
            ]
        if not holding_dir_ids:
            return True
        if directory == UNKNOWN_DIRECTORY:
            return False  # The metadata does not say where the log is, so any log dir will do.
        # The log may be in another log dir than the recorded one. If the recorded log dir is here
        # too, the log was merely moved. Otherwise the log that was found does not count: it may be
        # an older or a newer one, from a time when this broker had other disks.
        online_dir_ids = [log_dir.id for log_dir in self._dirs.online]
        return directory not in map(str, (*holding_dir_ids, *online_dir_ids))

    async def put_aside_outdated(self, directories: Mapping[TopicIdPartition, str]) -> None:
        """Where a partition has logs in several log dirs, sets aside all but the recorded one.

        That happens if the partition was refilled while a log dir was absent. `directories` has the
        id of the log dir that the cluster has recorded for each partition. No log may be open.
        """
        for partition, recorded_id in directories.items():
            if len(copies := self._copies(partition)) < 2:
                continue
            recorded_dir = next(
                (holder for holder, _ in copies if str(holder.id) == recorded_id), None
            )
            if not recorded_dir:
                continue  # None of the logs is the recorded one, so none is known to be outdated.
            key = (partition.topic, partition.partition)
            logger.warning("outdated_log_put_aside", partition=str(partition))
            if self._trash:
                await self._trash.keep_only(partition, recorded_dir)
            if key in self._dirs.unsettled():
                # Several directories have the partition's name. Keep the one in the recorded dir.
                with suppress(LogStorageError):
                    await on_disk(self._dirs.settle, partition, recorded_dir)
            elif any(log_dir is not recorded_dir for log_dir, _ in self._dirs.copies(partition)):
                # The only directory with the partition's name is outside the recorded dir.
                await self._remove(key, STRAY_SUFFIX)

    def accept_loss(self, topic_id_partition: TopicIdPartition) -> bool:
        """Lets a given-up log be opened again, and returns whether it had been given up.

        Call it once the cluster counts the replica as offline.
        """
        was_given_up = topic_id_partition in self._given_up
        self._given_up.pop(topic_id_partition, None)
        return was_given_up

    def may_begin_again(self, partition: TopicIdPartition, *, is_copy: bool) -> bool:
        """Whether a hidden log was given up for lack of space, and its disk has room again.

        With `is_copy`, the room must suffice for a copy of the whole log, and otherwise for an
        empty log.
        """
        shortage = self._given_up.get(partition)
        return shortage is not None and (shortage.may_copy if is_copy else shortage.may_write)

    async def begin_again(self, partition: TopicIdPartition, config: LogConfig) -> None:
        """Opens a hidden topic's given-up log again, and only then ends its given-up state.

        Raises:
            LogStorageError: The log could not be opened.
        """
        await self._open_hidden(partition, config)
        self.accept_loss(partition)

    def logs(self) -> Iterable[PartitionLog]:
        """Every open log in an online log dir."""
        return tuple(log for key, log in self._logs.items() if self._dirs.dir_of(key).guard.online)

    def tails(self) -> Collection[Tail]:
        """Every tail that is not hidden."""
        return tuple(tail for tail in self._tails.values() if tail.config.presence.owns_name)

    async def open_log(
        self,
        topic_id_partition: TopicIdPartition,
        config: LogConfig | None = None,
        *,
        replicated: bool = False,
        log_dir: Path | None = None,
        is_new: bool = False,
    ) -> PartitionLog:
        """Returns a partition's log.

        It loads the existing one, restores one from the trash, or creates a new one. Idempotent.

        A log of another topic id under the same name goes to the trash.

        Args:
            config: The topic's configuration, or None for the defaults.
            replicated: Whether replication advances the high watermark. Otherwise it follows the
                log end.
            log_dir: Where to create a new log. The default is the dir with the fewest logs.
            is_new: The partition has certainly never been on this broker, so that an unreadable log
                dir cannot have it.

        Raises:
            LogStorageError: its log dir is offline, or all are; or it may be in a dir that is
                unreadable, or is in several.
        """
        key = (topic_id_partition.topic, topic_id_partition.partition)
        self._check_not_given_up(topic_id_partition)
        if config is not None and not config.presence.owns_name:  # The topic is hidden.
            return await self._open_hidden(topic_id_partition, config)
        async with self._locks.hold(key):
            log = self._logs.get(key)
            if key in self._tails or (log and log.topic_id_partition != topic_id_partition):
                # A tail, or a log of another topic id, occupies the name.
                await self._discard(key)
                log = None
            if log is None:
                restored = await self._restore(topic_id_partition)
                target_dir = (
                    restored.log_dir
                    if restored
                    else self._choose_dir(topic_id_partition, log_dir, is_new=is_new)
                )
                log = await self._load(
                    topic_id_partition,
                    config or self._default_config,
                    target_dir,
                    was_closed=restored.is_clean if restored else target_dir.was_clean,
                )
                self._logs[key] = log
                self._opened(key[0], log)
            else:
                self._dirs.check_online(key)
                if config is not None:
                    log.update_config(config)
            log.set_replicated(replicated)
            return log

    async def create_tail(self, topic_id_partition: TopicIdPartition, config: LogConfig) -> Tail:
        """Creates an empty tail, which replaces any open log in the same slot.

        A replaced log of another topic id goes to the trash. One of the same topic id is deleted.
        """
        key = (topic_id_partition.topic, topic_id_partition.partition)
        slot = config.presence.slot(topic_id_partition.topic_id, topic_id_partition.topic)
        async with self._locks.hold(key):
            if not config.presence.owns_name:
                # The topic is hidden, so it replaces only its own tail. Its name may be reused.
                self._close_tail(self._tail_key(topic_id_partition))
            elif key in self._logs and self._logs[key].topic_id_partition != topic_id_partition:
                await self._discard(key)
            elif key in self._logs or key in self._tails:
                await self._remove(key, DELETE_SUFFIX)
            tail = Tail(topic_id_partition, config, self._clock, self._maintenance.announce)
            self._tails[slot, topic_id_partition.partition] = tail
            self._by_topic.setdefault(slot, set()).add(tail)
            return tail

    async def delete_log(self, topic: str, partition: int) -> None:
        """Renames the directory to `-delete`, which is removed later; idempotent."""
        async with self._locks.hold((topic, partition)):
            await self._remove((topic, partition), DELETE_SUFFIX)

    async def delete_exactly(self, topic_id_partition: TopicIdPartition) -> None:
        """Deletes the tail or open log with exactly this topic id, hidden or not. Idempotent.

        Raises:
            LogStorageError: The log is in an offline log dir, or was given up.
        """
        self._close_tail(self._tail_key(topic_id_partition))
        if (log := self.log_of(topic_id_partition)) is None:
            return
        if self._trash and (trashed := self._trashed.get(topic_id_partition)):
            self._unlist_hidden(topic_id_partition)
            await self._trash.erase(trashed, log.config.file_delete_delay_ms)
        else:
            await self.delete_log(topic_id_partition.topic, topic_id_partition.partition)

    async def set_aside(
        self, topic_id_partition: TopicIdPartition, *, is_needed: bool = False
    ) -> bool:
        """Closes the log with exactly this topic id, and leaves it in the trash.

        Returns whether a log or a tail was open.

        Args:
            is_needed: The log will be opened again, so it is worth flushing.
        """
        key = (topic_id_partition.topic, topic_id_partition.partition)
        async with self._locks.hold(key):
            if (log := self._logs.get(key)) and log.topic_id_partition == topic_id_partition:
                await self._discard(key, is_needed=is_needed)
                return True
            had_tail = self._close_tail(self._tail_key(topic_id_partition))
            return had_tail or await self._close_hidden(topic_id_partition, is_needed=is_needed)

    async def delete_strays(
        self,
        known: Iterable[TopicIdPartition],
        topic_ids: Container[KafkaUuid] | None = None,
        hidden_ids: Container[KafkaUuid] = (),
    ) -> list[TopicIdPartition]:
        """Renames logs that are not assigned to this broker to `*-stray`, and returns their partitions.

        Despite the name, nothing is deleted. If a directory's topic id is unreadable, only its name
        is compared with the assigned partitions. A log whose topic is not live goes to the trash,
        from which a restore can bring it back. Any other log becomes an ordinary stray, which the
        trash does not manage.

        Args:
            known: The partitions of live topics that are assigned to this broker.
            topic_ids: The ids of all live topics. If None, the trash is not involved.
            hidden_ids: The ids of the topics that are known to be in the cluster's trash.
        """
        known = set(known)
        if self._trash and topic_ids is not None:
            # A trashed log becomes an ordinary stray if its topic is live again on other brokers.
            await self._trash.disown(topic_ids, known)
        assigned_ids = {
            (assigned.topic, assigned.partition): assigned.topic_id for assigned in known
        }
        strays = []
        for key, topic_id in self._dirs.stored().items():
            if key in assigned_ids and topic_id in (None, assigned_ids[key]):
                continue
            async with self._locks.hold(key):
                logger.warning("stray_log_put_aside", topic=key[0], partition=key[1])
                if self._trash and topic_id and topic_ids is not None and topic_id not in topic_ids:
                    await self._discard(key, is_proven=topic_id in hidden_ids)
                else:
                    await self._remove(key, STRAY_SUFFIX)
            strays.append(TopicIdPartition(topic_id or KafkaUuid.ZERO, *key))
        # An unsettled partition has several directories. If it is not assigned, all are renamed.
        for key in list(self._dirs.unsettled()):
            if key not in assigned_ids:
                await on_disk(self._dirs.disown, key)
                strays.append(TopicIdPartition(KafkaUuid.ZERO, *key))
        return strays

    async def move_log(self, topic: str, partition: int, log_dir: Path) -> None:
        """Starts moving a log to another log dir while it keeps serving (AlterReplicaLogDirs). Idempotent.

        Raises:
            RemoteResourceNotFoundError: (PARTITION_NOT_FOUND) the log is not open here.
            InvalidConfigurationError: the dir is not in `log.dirs`.
            InvalidRequestError: it is a tail.
            LogStorageError: the log's dir or the new one is offline.
        """
        async with self._locks.hold((topic, partition)):
            log = self.get(topic, partition)
            target = self._dirs.find(log_dir)
            if (topic, partition) in self._tails:
                raise InvalidRequestError(
                    f"{topic}-{partition} is a coordinated partition, which is in no log dir;"
                    " leave it out of the reassignment"
                )
            if log is None:
                raise RemoteResourceNotFoundError(
                    f"{topic}-{partition} is not on this broker",
                    reason=ErrorReason.PARTITION_NOT_FOUND,
                )
            await self._moves.start(log, target)

    def limit_moves(self, bytes_per_s: int) -> None:
        """Sets the rate limit that all moves share."""
        self._moves.throttle.set_rate(bytes_per_s)

    def future_logs(self) -> Sequence[FutureLog]:
        """Moves in progress, for DescribeLogDirs."""
        return self._moves.future_logs()

    def update_topic_config(self, topic: Slot, config: LogConfig) -> None:
        """Applies a changed configuration to the topic's open logs."""
        outdated = [log for log in self._by_topic.get(topic, ()) if log.config != config]
        for log in outdated:
            log.update_config(config)
        if outdated:
            for listener in self._config_listeners:
                listener(outdated[0].topic_id_partition.topic)

    def log_dir_states(self) -> Sequence[tuple[Path, KafkaUuid, bool]]:
        """(path, directory id, online) in the order configured."""
        return self._dirs.states()

    def on_rolled(self, listener: Callable[[TopicIdPartition], None]) -> None:
        """Calls the listener in the event loop when rolled segments are durable; it must not block."""
        self._maintenance.on_rolled(listener)

    def on_grown(self, listener: Callable[[int], None]) -> None:
        """Calls the listener with the size of every append to a disk; it must not block."""
        self._growth_listeners.append(listener)

    def on_config_changed(self, listener: Callable[[str], None]) -> None:
        """Calls the listener with the topic whenever `update_topic_config` changed a log; it must not block."""
        self._config_listeners.append(listener)

    def on_left_dir(self, listener: Callable[[TopicIdPartition], None]) -> None:
        """Calls the listener when a log has moved to another dir, or is found to be missing; it must not block."""
        self._left_dir_listeners.append(listener)

    def on_log_dir_offline(self, listener: Callable[[Path], None]) -> None:
        """Calls the listener once for each log dir that fails; it must not block."""
        self._offline_listeners.append(listener)

    def on_given_up(self, listener: Callable[[TopicIdPartition], None]) -> None:
        """Calls the listener when a log in the trash is given up, and again when its disk's room
        for it changes; it must not block.
        """
        if self._trash:
            self._trash.listeners.append(listener)

    async def declare_starts(self, starts: Sequence[tuple[TopicIdPartition, int]]) -> None:
        """Tells the audit the offsets to which log starts are about to rise. It does not fail.

        Each declaration also says whether the log is tiered at this moment.
        """
        await self._declare(
            [Declaration(where, offset, self._is_untiered(where)) for where, offset in starts]
        )

    def _is_untiered(self, partition: TopicIdPartition) -> bool:
        log = self._logs.get((partition.topic, partition.partition))
        return log is not None and log.topic_id_partition == partition and not log.tiering_enabled

    async def write_checkpoints(self) -> None:
        """Writes the checkpoint files of every log dir now."""
        await self._maintenance.write_checkpoints()

    def _grown(self, size_bytes: int) -> None:
        for listener in self._growth_listeners:
            listener(size_bytes)

    def _left_dir(self, partition: TopicIdPartition) -> None:
        for listener in self._left_dir_listeners:
            listener(partition)

    def _copies(self, partition: TopicIdPartition) -> list[tuple[LogDir, Path]]:
        trashed = self._trash.copies(partition) if self._trash else ()
        return [*self._dirs.copies(partition), *((log.log_dir, log.directory) for log in trashed)]

    def _opened(self, slot: Slot, log: PartitionLog) -> None:
        """Lists a newly opened log under its topic, and schedules a flush if it needs one."""
        self._by_topic.setdefault(slot, set()).add(log)
        if log.recovery_point < log.active_base_offset:
            # Segments that a crash left in the page cache need a flush, like newly rolled ones.
            self._maintenance.rolled(log.topic_id_partition)

    def _unlist(self, slot: Slot, log: Log) -> None:
        if (logs := self._by_topic.get(slot)) is not None:
            logs.discard(log)
            if not logs:
                del self._by_topic[slot]

    def _check_not_given_up(self, topic_id_partition: TopicIdPartition) -> None:
        if topic_id_partition in self._given_up:
            raise LogStorageError(f"the log of {topic_id_partition} was given up in the trash")

    def _tail_key(self, topic_id_partition: TopicIdPartition) -> tuple[Slot, int] | None:
        """Returns the key in `_tails` of the tail with exactly this topic id, hidden or not, or None."""
        for slot in (topic_id_partition.topic_id, topic_id_partition.topic):
            tail = self._tails.get(key := (slot, topic_id_partition.partition))
            if tail is not None and tail.topic_id_partition == topic_id_partition:
                return key
        return None

    def _close_tail(self, key: tuple[Slot, int] | None) -> bool:
        if key is None or (tail := self._tails.pop(key, None)) is None:
            return False
        self._unlist(key[0], tail)
        tail.close()
        return True

    async def _open_hidden(
        self, topic_id_partition: TopicIdPartition, config: LogConfig
    ) -> PartitionLog:
        """Opens the log of a hidden topic in the trash.

        A log that still has its live name is moved to the trash first. If there is no log, an empty
        one is created.
        """
        if not self._trash:
            raise LogStorageError(f"{topic_id_partition} is in the trash, and this broker has none")
        key = (topic_id_partition.topic, topic_id_partition.partition)
        async with self._locks.hold(key):
            if self._dirs.has(key) and self._dirs.topic_id_of(key) == topic_id_partition.topic_id:
                await self._discard(key, is_needed=True)
            if (trashed := self._trashed.get(topic_id_partition)) is None:
                # There is no log, so an empty one takes the place of any records that it had.
                self._may_have_lost_records = True
                try:
                    log_dir, path = await on_disk(self._dirs.prepare_stray, topic_id_partition)
                except LogStorageError:
                    self._trash.give_up(topic_id_partition)
                    raise
                # With `since_s=0` the new log counts as the oldest in the trash, so it is the first
                # to be erased when the disk needs room, and without delay.
                trashed = TrashedLog(topic_id_partition, log_dir, path, 0, since_s=0)
                self._trashed[topic_id_partition] = trashed
            resources = self._resources(trashed.log_dir)
            log = await self._trash.open(topic_id_partition, config, resources)
            self._may_have_lost_records |= log.log_end_offset < trashed.checkpointed_recovery_point
            self._opened(topic_id_partition.topic_id, log)
            return log

    async def _close_hidden(self, topic_id_partition: TopicIdPartition, *, is_needed: bool) -> bool:
        """Closes a log that is open in the trash, and returns whether there was one."""
        if not self._trash or topic_id_partition not in self._hidden:
            return False
        self._unlist_hidden(topic_id_partition)
        await self._trash.close(topic_id_partition, is_needed=is_needed)
        self._trash.loop.wake()
        return True

    def _unlist_hidden(self, topic_id_partition: TopicIdPartition) -> None:
        if (log := self._hidden.get(topic_id_partition)) is not None:
            self._unlist(topic_id_partition.topic_id, log)

    async def _restore(self, topic_id_partition: TopicIdPartition) -> TrashedLog | None:
        """Moves a partition's log from the trash back to its normal directory.

        Returns the log's entry in the trash. Returns None if the trash has no such log, or if the
        partition's own directory is already in place. A log of another topic id that has the same
        name is moved away first.
        """
        key = (topic_id_partition.topic, topic_id_partition.partition)
        if key in self._dirs.unsettled():
            # Several directories have this name. The topic id decides which one stays.
            await on_disk(self._dirs.settle, topic_id_partition)
        if self._dirs.has(key):
            if self._dirs.topic_id_of(key) in (None, topic_id_partition.topic_id):
                return None
            logger.warning("log_of_other_topic_deleted", partition=str(topic_id_partition))
            await self._discard(key)
        self._unlist_hidden(topic_id_partition)
        return await self._trash.put_back(topic_id_partition) if self._trash else None

    def _choose_dir(
        self, topic_id_partition: TopicIdPartition, wanted: Path | None, *, is_new: bool
    ) -> LogDir:
        """Returns the log dir for a partition, and notes a possible loss if its log is not found."""
        is_stored = self._dirs.has((topic_id_partition.topic, topic_id_partition.partition))
        log_dir = self._dirs.choose(topic_id_partition, wanted, is_new=is_new)
        if not is_stored and not is_new:
            self._may_have_lost_records = True
            # The log may have had records, because the partition may be older than this process.
            logger.warning("log_in_no_log_dir_begun", partition=str(topic_id_partition))
        return log_dir

    async def _load(
        self,
        topic_id_partition: TopicIdPartition,
        config: LogConfig,
        log_dir: LogDir,
        *,
        was_closed: bool,
    ) -> PartitionLog:
        """Opens a partition's log in a log dir, creating its directory if necessary.

        Unless `was_closed` says that it was closed cleanly, the log is recovered. A log that ends
        below its checkpointed recovery point is noted as a possible loss.
        """
        with log_dir.guard, needs_free_file(log_dir.path):
            directory = await on_disk(self._dirs.prepare, log_dir, topic_id_partition)
        checkpoints = log_dir.checkpoints.of(
            (topic_id_partition.topic, topic_id_partition.partition), clean_shutdown=was_closed
        )
        log = await PartitionLog.open(
            directory, topic_id_partition, config, self._resources(log_dir), checkpoints
        )
        self._may_have_lost_records |= log.log_end_offset < checkpoints.recovery_point
        return log

    def _resources(self, log_dir: LogDir) -> LogResources:
        return LogResources(
            guard=log_dir.guard,
            cleaner=self._cleaner,
            clock=self._clock,
            on_rolled=self._maintenance.rolled,
            on_grown=self._grown,
            declare_starts=self.declare_starts,
            recent=self._recent,
            log_dir_id=log_dir.id,
        )

    async def _moved(self, log: PartitionLog, log_dir: LogDir, left: Path) -> None:
        """Records that a log has moved to `log_dir`, and deletes `left`, its old directory, later."""
        key = (log.topic_id_partition.topic, log.topic_id_partition.partition)
        source_dir = self._dirs.dir_of(key)
        self._dirs.record_move(key, log_dir)
        self._left_dir(log.topic_id_partition)
        with source_dir.guard:
            renamed = await on_disk(source_dir.put_aside, left, DELETE_SUFFIX)
        self._cleaner.schedule([renamed], log.config.file_delete_delay_ms)

    async def _discard(self, key: _Key, *, is_proven: bool = True, is_needed: bool = False) -> None:
        """Moves the log under `key` to the trash.

        It is deleted instead if this broker has no trash, if its topic id is unreadable, or if it
        is a tail.

        Args:
            is_proven: The topic is known to be deleted, and not merely missing from the cluster.
            is_needed: The log will be opened again. It is closed cleanly if possible, and is given
                up if it cannot be moved.
        """
        await self._moves.cancel(key)
        topic_id = self._dirs.topic_id_of(key) if self._dirs.has(key) else None
        if not self._trash or topic_id is None:
            await self._remove(key, DELETE_SUFFIX)
            return
        log_dir, log = self._dirs.dir_of(key), self._logs.get(key)
        checkpoints = log_dir.checkpoints.of(key, clean_shutdown=log_dir.was_clean)
        trashed = TrashedLog(
            topic_id_partition=TopicIdPartition(topic_id, *key),
            log_dir=log_dir,
            directory=log_dir.path / partition_directory(*key),
            log_start_offset=checkpoints.log_start_offset or 0,
            checkpointed_recovery_point=checkpoints.recovery_point,
            high_watermark=checkpoints.high_watermark,
            is_clean=checkpoints.clean_shutdown,
            delete_delay_ms=(log.config if log else self._default_config).file_delete_delay_ms,
            is_proven=is_proven,
        )
        if log is not None:
            is_clean = is_needed and await close_for_trash(log)
            trashed = trashed.with_offsets(log, is_clean=is_clean)
        if is_proven and log_dir.guard.online:
            # The note is a file in the log's directory that marks the log as trashed.
            await on_disk(write_note, trashed)
        if path := await self._remove(key, STRAY_SUFFIX):
            self._trashed[trashed.topic_id_partition] = replace(trashed, directory=path)
            self._trash.loop.wake()
        elif is_needed:
            self._trash.give_up(trashed.topic_id_partition)

    async def _remove(self, key: _Key, suffix: str) -> Path | None:
        """Closes the tail or log under `key` without a flush, and renames its directory with `suffix`.

        Returns the new path, or None if there was no directory or the rename failed. With
        `DELETE_SUFFIX`, the files are deleted after `file.delete.delay.ms`.
        """
        await self._moves.cancel(key)
        if self._close_tail(key):
            return None
        if (log := self._logs.pop(key, None)) is not None:
            self._unlist(key[0], log)
            await log.retire()
        try:
            path = await on_disk(self._dirs.put_aside, key, suffix)
        except LogStorageError, TooManyOpenFilesError:
            # If the offline log dir returns, the log in it is a stray. A directory that was
            # renamed to `*-delete` before the failure is deleted at the next start.
            return None
        if path is not None and suffix == DELETE_SUFFIX:
            delay_ms = (log.config if log else self._default_config).file_delete_delay_ms
            self._cleaner.schedule([path], delay_ms)
        return path

    def _dir_failed(self, path: Path) -> None:
        for listener in self._offline_listeners:
            listener(path)
