"""Answers ListLogChanges, which spares the manager from describing logs that have not changed."""

from collections.abc import Callable
from itertools import takewhile
from typing import Final

from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.remote_log.local_log import LogChange, LogChanges

from aquifer_broker.hosting.partition import Partition, Role
from aquifer_broker.log.changed_logs import ChangedLogs

_CHANGES_PER_PAGE: Final = 1000


class LogChangeFeed:
    """Orders the hosted logs by their last change.

    Each change gets the next version number, and `_versions` has every log's latest one, in
    ascending order. A cursor is this feed's id and the last version that the caller has seen. A
    caller keeps its own cursor, so a lost response or a second manager loses nothing.
    """

    def __init__(self, hosted: Callable[[TopicIdPartition], Partition | None]) -> None:
        """`hosted` returns the partition with exactly this topic id, if it is hosted here."""
        self._hosted = hosted
        self._id = str(KafkaUuid.random())
        self._logs: ChangedLogs[TopicIdPartition] = ChangedLogs()
        self._versions: dict[TopicIdPartition, int] = {}
        self._version = 0

    def watch(self, partition: Partition) -> None:
        """Lists a partition now and after each change. Idempotent."""
        self._logs.watch(partition.topic_id_partition, partition.log.waiters)

    def forget(self, topic_id_partition: TopicIdPartition) -> None:
        """Stops listing a partition that has left this broker."""
        self._logs.forget(topic_id_partition)
        self._versions.pop(topic_id_partition, None)

    def mark(self, topic_id_partition: TopicIdPartition) -> None:
        """Lists a partition whose log does not report this change itself."""
        self._logs.mark(topic_id_partition)

    def after(self, cursor: str) -> LogChanges:
        """Returns a page of the logs that have changed since a cursor, oldest change first.

        A cursor that is malformed, or from another feed, lists all logs.
        """
        self._number_new_changes()
        seen_version = self._version_in(cursor)
        # Searching from the newest end visits only the logs that have changed since the cursor.
        newest_first = list(
            takewhile(lambda tip: self._versions[tip] > seen_version, reversed(self._versions))
        )
        page = list(reversed(newest_first[-_CHANGES_PER_PAGE:]))
        last_version = self._versions[page[-1]] if page else self._version
        still_hosted = filter(None, map(self._hosted, page))
        return LogChanges(
            changes=tuple(map(_change_of, still_hosted)),
            cursor=f"{self._id} {last_version}",
            has_more=len(page) < len(newest_first),
        )

    def _number_new_changes(self) -> None:
        """Gives a new version to each tiered log that has changed since the last call."""
        for tip in self._logs.take():
            self._versions.pop(tip, None)  # Inserting it again moves it to the end.
            if _is_tiered_here(self._hosted(tip)):
                self._version += 1
                self._versions[tip] = self._version

    def _version_in(self, cursor: str) -> int:
        """Returns a cursor's version, or 0 if the cursor is malformed or from another feed."""
        feed_id, _, version_text = cursor.partition(" ")
        is_valid_number = version_text.isdecimal() and len(version_text) < 20
        return int(version_text) if feed_id == self._id and is_valid_number else 0


def layout_of(partition: Partition) -> int:
    """Hashes what the manager's tasks depend on, except the records of the active segment."""
    log = partition.log
    return hash(
        (
            partition.is_leader,
            partition.leader_epoch,
            log.is_online,
            log.lacks_leader_epochs,
            log.latest_epoch or 0,
            log.log_start_offset,
            log.local_log_start_offset,
            log.undecided_deleted_offset is None,
            log.highest_offset_in_remote_storage,
            log.rewritable_below,
            log.copyable_below,
            log.active_base_offset,
            log.segment_count,
        )
    )


def _is_tiered_here(partition: Partition | None) -> bool:
    return (
        partition is not None
        and partition.log.tiering_enabled
        and partition.role is not Role.READER
    )


def _change_of(partition: Partition) -> LogChange:
    log = partition.log
    return LogChange(
        topic_id_partition=partition.topic_id_partition,
        layout=layout_of(partition),
        last_stable_offset=log.last_stable_offset,
        log_end_offset=log.log_end_offset,
        local_only_bytes=log.local_only_bytes,
    )
