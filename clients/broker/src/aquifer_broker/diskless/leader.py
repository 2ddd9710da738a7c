"""The leader's side of a commit: appends placeholders in each producer's order."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final
from weakref import WeakValueDictionary

from aquifer_core.errors import (
    AquiferError,
    DeadlineExceededError,
    StaleLeaderEpochError,
    UnavailableError,
)
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.placeholder import Coordinates, coordinates_of
from aquifer_core.producers.gaps import UnknownProducers
from aquifer_rpc.telemetry import semconv
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless.messages import Commit, CommitResult, decode_commits, encode_result
from aquifer_broker.diskless.outbox import Outbox
from aquifer_broker.diskless.tasks import BackgroundTasks
from aquifer_broker.diskless.telemetry import TRACER
from aquifer_broker.log.values import AppendInfo
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.protocol.traffic_metrics import produced
from aquifer_broker.replication.commits import PendingCommits
from aquifer_broker.replication.hosted_partitions import HostedPartitions
from aquifer_broker.replication.partition import Partition

_GAP_WAIT_S: Final = 1.0
_NEW_LOG_WAIT_S: Final = 10.0
_REPLICATION_TIMEOUT_S: Final = 120.0

Append = Callable[[Partition, Commit], Awaitable[AppendInfo]]
"""The append path of classic Produce requests, transaction verification included."""


class CommitHandler:
    """Every batch proceeds on its own and gets its result as soon as it has one."""

    def __init__(
        self,
        view: ClusterView,
        partitions: HostedPartitions,
        append: Append,
        results: Outbox,
        tasks: BackgroundTasks,
    ) -> None:
        self._view = view
        self._partitions = partitions
        self._append = append
        self._results = results
        self._tasks = tasks
        self._in_progress: set[tuple[Coordinates, int]] = set()
        self._unknown = UnknownProducers()
        self._new_logs: WeakValueDictionary[TopicIdPartition, asyncio.Event] = WeakValueDictionary()
        partitions.on_role_changed(self._on_role_changed)

    async def receive(self, sender: int, payload: memoryview) -> bytes:
        """Handles COMMIT_BATCHES."""
        work = []
        # Decoded first, so that a malformed request commits nothing.
        for commit in list(decode_commits(payload)):
            stored = coordinates_of(commit.placeholder)
            if (stored, commit.leader_epoch) not in self._in_progress:
                self._in_progress.add((stored, commit.leader_epoch))
                work.append(self._tasks.start(self._serve(sender, commit, stored)))
        if work:
            self._tasks.start(_trace(work))
        return b""

    async def _serve(self, sender: int, commit: Commit, stored: Coordinates) -> None:
        try:
            result = await self._commit(commit, stored)
        except StaleLeaderEpochError as error:
            result = CommitResult(ErrorCode.not_leader_or_follower, str(error))
        except AquiferError as error:
            code = error_code_of(error, unavailable=ErrorCode.kafka_storage_error)
            result = CommitResult(code, str(error))
        finally:
            self._in_progress.discard((stored, commit.leader_epoch))
        self._results.post(sender, encode_result(stored, result))

    async def _commit(self, commit: Commit, stored: Coordinates) -> CommitResult:
        epoch = commit.leader_epoch
        partition = self._partitions.leader_by_id(commit.topic_id, commit.partition, epoch)
        if partition is ErrorCode.not_leader_or_follower:
            await self._await_new_log(commit)
            partition = self._partitions.leader_by_id(commit.topic_id, commit.partition, epoch)
        # Without tiering, this broker has not applied the topic's configuration yet.
        if isinstance(partition, ErrorCode) or not partition.log.config.copied_to_remote:
            return CommitResult(ErrorCode.not_leader_or_follower)
        # W2: the view that made this broker the leader has the floor of that moment or a later one.
        partition.log.diskless.raise_floor(self._view.wal_floor)
        info = partition.log.diskless.find(stored)
        if info is None:
            _check_history(partition, commit)
            if not _is_ready(partition, commit):
                await self._await_predecessor(partition, commit, stored)
            info = await self._append(partition, commit)
        if not info.duplicate:
            produced(partition.topic_id_partition.topic, stored.size_bytes)
        if commit.options.acks_all:
            outcomes: list[ErrorCode] = []
            replication = PendingCommits(_REPLICATION_TIMEOUT_S)
            replication.add(partition, info.last_offset, epoch, outcomes.append)
            await replication.wait()
            if outcomes[0] is not ErrorCode.none:
                return CommitResult(outcomes[0])
        return CommitResult(
            ErrorCode.none, None, info.first_offset, info.log_append_time_ms, info.log_start_offset
        )

    async def _await_new_log(self, commit: Commit) -> None:
        """Waits while this broker creates a new partition's log.

        A refusal would make producers refresh metadata and upload again, which starves the creation.
        """
        topic = self._view.topic_by_id(commit.topic_id)
        if topic is None or (info := topic.partition(commit.partition)) is None:
            return
        # Commits go to the leader of their epoch.
        if info.leader_epoch == commit.leader_epoch == 0:
            created = self._new_logs.setdefault(topic.id_of(commit.partition), asyncio.Event())
            with suppress(TimeoutError):
                async with asyncio.timeout(_NEW_LOG_WAIT_S):
                    await created.wait()

    def _on_role_changed(self, partition: Partition) -> None:
        if (created := self._new_logs.pop(partition.topic_id_partition, None)) is not None:
            created.set()

    async def _await_predecessor(
        self, partition: Partition, commit: Commit, stored: Coordinates
    ) -> None:
        """Waits for an earlier batch, which may be travelling through another broker."""
        with suppress(TimeoutError):
            async with asyncio.timeout(_GAP_WAIT_S):
                await partition.wait_until(lambda: _is_ready(partition, commit))
        if _is_ready(partition, commit):
            return
        is_known = partition.log.diskless.knows_producer(commit.placeholder.producer_id)
        if commit.predecessor is not None or not (
            is_known
            or self._unknown.is_oldest(partition.topic_id_partition, commit.placeholder, stored)
        ):
            raise UnavailableError("an earlier batch of this producer was not committed; retry")


def _is_ready(partition: Partition, commit: Commit) -> bool:
    """Whether the append can be decided now."""
    log = partition.log.diskless
    if not partition.leads_in(commit.leader_epoch):
        return True
    if commit.placeholder.producer_id >= 0:
        return not log.has_sequence_gap(commit.placeholder)
    return commit.predecessor is None or log.has_placeholder(commit.predecessor)


def _check_history(partition: Partition, commit: Commit) -> None:
    """Refuses a resend that an earlier leader may have appended before this replica's local log begins."""
    log = partition.log
    if commit.placeholder.producer_id >= 0 or commit.first_leader_epoch == commit.leader_epoch:
        return
    start = log.diskless.history_start
    epoch = log.leader_epochs.epoch_for_offset(start - 1)
    if start > 0 and (epoch is None or epoch >= commit.first_leader_epoch):
        raise DeadlineExceededError("the leader changed; the batch may or may not be in the log")


async def _trace(work: Sequence[asyncio.Task[None]]) -> None:
    with TRACER.start_as_current_span(semconv.DISKLESS_REPLICATE_SPAN.name):
        await asyncio.wait(work)
