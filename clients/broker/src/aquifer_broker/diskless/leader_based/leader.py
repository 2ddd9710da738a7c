"""The leader's side of a commit: appends placeholders in each producer's order."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Final
from weakref import WeakValueDictionary

import structlog
from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.errors import (
    AquiferError,
    DeadlineExceededError,
    NotLeaderError,
    StaleLeaderEpochError,
    UnavailableError,
)
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.placeholder import Coordinates, coordinates_of
from aquifer_core.producers.gaps import UnknownProducers
from aquifer_rpc.telemetry import semconv
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.diskless.committer import CommitResult
from aquifer_broker.diskless.leader_based.messages import (
    CommitRequest,
    decode_commits,
    encode_result,
)
from aquifer_broker.diskless.leader_based.outbox import Outbox
from aquifer_broker.diskless.reads.downloads import WalDownloads
from aquifer_broker.diskless.telemetry import TRACER
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.values import AppendInfo
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.protocol.traffic_metrics import produced
from aquifer_broker.replication.commits import PendingCommits

logger = structlog.get_logger(__name__)

_GAP_WAIT_S: Final = 1.0
_NEW_LOG_WAIT_S: Final = 10.0
_REPLICATION_TIMEOUT_S: Final = 120.0

Append = Callable[[Replica, CommitRequest], Awaitable[AppendInfo]]
"""The append path of classic Produce requests, transaction verification included."""
_Commits = Sequence[tuple[CommitRequest, Coordinates]]


class CommitHandler:
    """Serves commit requests. One task appends the batches of a request.

    A batch that has to wait gets its own, so it delays no other.

    Every batch gets its result as soon as it has one.
    """

    def __init__(
        self,
        view: ClusterView,
        partitions: HostedPartitions,
        append: Append,
        results: Outbox,
        *,
        tasks: TaskOwner,
        downloads: WalDownloads,
    ) -> None:
        self._view = view
        self._partitions = partitions
        self._append = append
        self._results = results
        self._tasks = tasks
        self._downloads = downloads
        self._in_progress: set[tuple[Coordinates, int]] = set()
        self._unknown = UnknownProducers()
        self._new_logs: WeakValueDictionary[TopicIdPartition, asyncio.Event] = WeakValueDictionary()
        partitions.on_role_changed(self._on_role_changed)

    async def receive(self, sender: int, payload: memoryview) -> bytes:
        """Handles COMMIT_BATCHES."""
        fresh = []
        # Decoded first, so that a malformed request commits nothing.
        for commit in list(decode_commits(payload)):
            stored = coordinates_of(commit.placeholder)
            if (key := (stored, commit.leader_epoch)) not in self._in_progress:
                self._in_progress.add(key)
                fresh.append((commit, stored))
        if fresh:
            self._tasks.start(self._serve_request(sender, fresh))
        return b""

    async def _serve_request(self, sender: int, commits: _Commits) -> None:
        with TRACER.start_as_current_span(semconv.DISKLESS_REPLICATE_SPAN.name):
            if alone := await self._serve(sender, commits, may_wait=False):
                await asyncio.wait(alone)

    async def _serve_alone(self, sender: int, commit: CommitRequest, stored: Coordinates) -> None:
        await self._serve(sender, [(commit, stored)], may_wait=True)

    async def _serve(
        self, sender: int, commits: _Commits, *, may_wait: bool
    ) -> list[asyncio.Task[None]]:
        """Appends in order and awaits replication.

        Returns the tasks of the batches that could not be appended at once.
        """
        replication, alone = PendingCommits(_REPLICATION_TIMEOUT_S), []
        produced_bytes: Counter[str] = Counter()
        # A follower's fetch completes a commit, but the result belongs to the commit's trace.
        in_trace: Callable[..., None] = copy_context().run
        for commit, stored in commits:
            reply = partial(self._reply, sender, stored, commit.leader_epoch)
            try:
                appended = await self._commit(commit, stored, may_wait=may_wait)
            except AquiferError as error:
                reply(_failure(error))
                continue
            except Exception:
                # The uploader resends.
                logger.exception("commit_append_failed", partition=commit.partition)
                self._in_progress.discard((stored, commit.leader_epoch))
                continue
            if appended is None:
                alone.append(self._tasks.start(self._serve_alone(sender, commit, stored)))
                continue
            partition, info = appended
            if not info.duplicate:
                produced_bytes[partition.topic_id_partition.topic] += stored.size_bytes
                self._downloads.expect_soon(*stored[:3])
            if commit.options.acks_all or not partition.acknowledge_early(info.last_offset):
                on_outcome = partial(in_trace, _replicated, reply, info)
                replication.add(partition, info.last_offset, commit.leader_epoch, on_outcome)
            else:
                _replicated(reply, info, ErrorCode.none)
        for topic, size_bytes in produced_bytes.items():
            produced(topic, size_bytes)
        await replication.wait()
        return alone

    def _reply(self, sender: int, stored: Coordinates, epoch: int, result: CommitResult) -> None:
        self._in_progress.discard((stored, epoch))
        self._results.post(sender, encode_result(stored, result))

    async def _commit(
        self, commit: CommitRequest, stored: Coordinates, *, may_wait: bool
    ) -> tuple[Replica, AppendInfo] | None:
        """Appends one placeholder, or finds its earlier append. Returns None if it would have to wait and may not."""
        epoch = commit.leader_epoch
        partition = self._partitions.leader_by_id(commit.topic_id, commit.partition, epoch)
        if partition is ErrorCode.not_leader_or_follower:
            if not may_wait:
                return None
            await self._await_new_log(commit)
            partition = self._partitions.leader_by_id(commit.topic_id, commit.partition, epoch)
        # Without tiering, this broker has not applied the topic's configuration yet.
        if isinstance(partition, ErrorCode) or not partition.log.config.copied_to_remote:
            raise NotLeaderError(f"this broker does not lead the partition in epoch {epoch}")
        # The view that made this broker the leader has the WAL floor of that moment or a later one (wal.md, W2).
        partition.log.diskless.raise_floor(self._view.wal_floor)
        if (info := partition.log.diskless.find(stored)) is not None:
            return partition, info
        _check_history(partition, commit)
        is_ready = _is_ready(partition, commit)
        if not may_wait and (not is_ready or _append_may_wait(partition, commit)):
            return None
        if not is_ready:
            await self._await_predecessor(partition, commit, stored)
        return partition, await self._append(partition, commit)

    async def _await_new_log(self, commit: CommitRequest) -> None:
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
        self, partition: Replica, commit: CommitRequest, stored: Coordinates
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


def _is_ready(partition: Replica, commit: CommitRequest) -> bool:
    """Whether the append can be decided now."""
    log = partition.log.diskless
    if not partition.leads_in(commit.leader_epoch):
        return True
    if commit.placeholder.producer_id >= 0:
        return not log.has_sequence_gap(commit.placeholder)
    return commit.predecessor is None or log.find(commit.predecessor) is not None


def _check_history(partition: Replica, commit: CommitRequest) -> None:
    """Refuses a resend that an earlier leader may have appended before this replica's local log begins."""
    log = partition.log
    if commit.placeholder.producer_id >= 0 or commit.first_leader_epoch == commit.leader_epoch:
        return
    start = log.diskless.history_start
    epoch = log.leader_epochs.epoch_for_offset(start - 1)
    if start > 0 and (epoch is None or epoch >= commit.first_leader_epoch):
        raise DeadlineExceededError("the leader changed; the batch may or may not be in the log")


def _append_may_wait(partition: Replica, commit: CommitRequest) -> bool:
    """Whether the append may wait for the transaction's coordinator, a truncation or move of the log, or a flush."""
    log = partition.log
    return (
        commit.placeholder.is_transactional
        or log.is_restructuring
        or log.config.flush_messages < LONG_MAX
    )


def _replicated(
    reply: Callable[[CommitResult], None], info: AppendInfo, outcome: ErrorCode
) -> None:
    if outcome is ErrorCode.none:
        offsets = info.first_offset, info.log_append_time_ms, info.log_start_offset
        reply(CommitResult(outcome, None, *offsets))
    else:
        reply(CommitResult(outcome))


def _failure(error: AquiferError) -> CommitResult:
    if isinstance(error, StaleLeaderEpochError):
        return CommitResult(ErrorCode.not_leader_or_follower, str(error))
    return CommitResult(error_code_of(error, unavailable=ErrorCode.kafka_storage_error), str(error))
