"""The leader's side of a commit in a leader-based topic.

The *uploader* is the broker that stored a batch in a WAL file. It asks the leader to append a
*placeholder*, a log entry that holds the batch's *coordinates* (its file, position, size and CRC).
The leader appends placeholders in each producer's order, and recognises a resent commit by its
coordinates.
"""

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
    """Serves commit requests, and sends each batch's result as soon as it is known.

    One task appends the batches of a request. A batch whose append has to wait gets a task of its
    own, so that it delays no other batch.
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
        # The coordinates and leader epoch of each commit without a result. A resend is ignored.
        self._in_progress: set[tuple[Coordinates, int]] = set()
        self._unknown = UnknownProducers()
        # For each partition whose log a commit waits for, an event that is set once it exists.
        self._new_logs: WeakValueDictionary[TopicIdPartition, asyncio.Event] = WeakValueDictionary()
        partitions.on_role_changed(self._on_role_changed)

    async def receive(self, sender: int, payload: memoryview) -> bytes:
        """Handles a COMMIT_BATCHES request: starts those of its commits that are not in progress.

        The response is empty, because results travel in separate requests.
        """
        new_commits = []
        # Decoded first, so that a malformed request commits nothing.
        for commit in list(decode_commits(payload)):
            coordinates = coordinates_of(commit.placeholder)
            if (key := (coordinates, commit.leader_epoch)) not in self._in_progress:
                self._in_progress.add(key)
                new_commits.append((commit, coordinates))
        if new_commits:
            self._tasks.start(self._serve_request(sender, new_commits))
        return b""

    async def _serve_request(self, sender: int, commits: _Commits) -> None:
        with TRACER.start_as_current_span(semconv.DISKLESS_REPLICATE_SPAN.name):
            if waiting_tasks := await self._serve(sender, commits, may_wait=False):
                await asyncio.wait(waiting_tasks)

    async def _serve_alone(
        self, sender: int, commit: CommitRequest, coordinates: Coordinates
    ) -> None:
        await self._serve(sender, [(commit, coordinates)], may_wait=True)

    async def _serve(
        self, sender: int, commits: _Commits, *, may_wait: bool
    ) -> list[asyncio.Task[None]]:
        """Appends the commits in order, replies to each, and waits for their replication.

        Unless `may_wait` is set, a commit whose append would have to wait is handed to a new task.
        Returns those tasks.
        """
        replication, waiting_tasks = PendingCommits(_REPLICATION_TIMEOUT_S), []
        produced_bytes: Counter[str] = Counter()
        # The callback for a replicated batch runs inside a follower's fetch. `in_trace` runs it in
        # the current context instead, so that the result belongs to the commit's trace.
        in_trace: Callable[..., None] = copy_context().run
        for commit, coordinates in commits:
            reply = partial(self._reply, sender, coordinates, commit.leader_epoch)
            try:
                appended = await self._commit(commit, coordinates, may_wait=may_wait)
            except AquiferError as error:
                reply(_failure(error))
                continue
            except Exception:
                # No result is sent, so the uploader resends the commit.
                logger.exception("commit_append_failed", partition=commit.partition)
                self._in_progress.discard((coordinates, commit.leader_epoch))
                continue
            if appended is None:  # The append would have to wait.
                waiting_tasks.append(
                    self._tasks.start(self._serve_alone(sender, commit, coordinates))
                )
                continue
            partition, info = appended
            if not info.duplicate:
                produced_bytes[partition.topic_id_partition.topic] += coordinates.size_bytes
                # This broker will tier the batch, so it prefetches the batch from its WAL file.
                file, position, size_bytes, _ = coordinates
                self._downloads.expect_soon(file, position, size_bytes)
            # Even with acks=1, the reply waits for replication while this broker withdraws.
            if commit.options.acks_all or not partition.acknowledge_early(info.last_offset):
                on_outcome = partial(in_trace, _replicated, reply, info)
                replication.add(partition, info.last_offset, commit.leader_epoch, on_outcome)
            else:
                _replicated(reply, info, ErrorCode.none)
        for topic, size_bytes in produced_bytes.items():
            produced(topic, size_bytes)
        await replication.wait()
        return waiting_tasks

    def _reply(
        self, sender: int, coordinates: Coordinates, epoch: int, result: CommitResult
    ) -> None:
        self._in_progress.discard((coordinates, epoch))
        self._results.post(sender, encode_result(coordinates, result))

    async def _commit(
        self, commit: CommitRequest, coordinates: Coordinates, *, may_wait: bool
    ) -> tuple[Replica, AppendInfo] | None:
        """Appends one placeholder, or finds where an earlier attempt appended it.

        Returns the partition and the append's result, or None if the append would have to wait and
        `may_wait` is false.
        """
        epoch = commit.leader_epoch
        partition = self._partitions.leader_by_id(commit.topic_id, commit.partition, epoch)
        if partition is ErrorCode.not_leader_or_follower:
            if not may_wait:
                return None
            await self._await_new_log(commit)
            partition = self._partitions.leader_by_id(commit.topic_id, commit.partition, epoch)
        # A diskless log is always tiered. If this one is not, the broker has not applied the
        # topic's configuration yet.
        if isinstance(partition, ErrorCode) or not partition.log.config.copied_to_remote:
            raise NotLeaderError(f"this broker does not lead the partition in epoch {epoch}")
        # The log refuses batches from WAL files at or below its floor, since those files may be
        # deleted. The view's floor is at least as high as when this broker became the leader, so
        # the log also refuses what an earlier leader would have (rule W2 of docs/internals/wal.md).
        partition.log.diskless.raise_floor(self._view.wal_floor)
        if (info := partition.log.diskless.find(coordinates)) is not None:
            return partition, info
        _check_history(partition, commit)
        awaits_earlier_batch = not _is_ready(partition, commit)
        if not may_wait and (awaits_earlier_batch or _append_may_wait(partition, commit)):
            return None
        if awaits_earlier_batch:
            await self._await_predecessor(partition, commit, coordinates)
        return partition, await self._append(partition, commit)

    async def _await_new_log(self, commit: CommitRequest) -> None:
        """Waits for this broker to create the log, if the commit is for a brand-new partition.

        Refusing the commit would make producers refresh metadata and upload again, and that load
        would starve the creation of logs.
        """
        topic = self._view.topic_by_id(commit.topic_id)
        if topic is None or (info := topic.partition(commit.partition)) is None:
            return
        # Epoch 0 is a new partition's. Commits go to the leader of their epoch, so this broker is
        # about to lead it.
        if info.leader_epoch == commit.leader_epoch == 0:
            created = self._new_logs.setdefault(topic.id_of(commit.partition), asyncio.Event())
            with suppress(TimeoutError):
                async with asyncio.timeout(_NEW_LOG_WAIT_S):
                    await created.wait()

    def _on_role_changed(self, partition: Partition) -> None:
        if (created := self._new_logs.pop(partition.topic_id_partition, None)) is not None:
            created.set()

    async def _await_predecessor(
        self, partition: Replica, commit: CommitRequest, coordinates: Coordinates
    ) -> None:
        """Waits for the producer's earlier batch, which may be travelling through another broker.

        It returns if the append may go ahead, which in some cases it may even though the earlier
        batch is still missing after `_GAP_WAIT_S`.

        Raises:
            UnavailableError: The append must not go ahead.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(_GAP_WAIT_S):
                await partition.wait_until(lambda: _is_ready(partition, commit))
        if _is_ready(partition, commit):
            return
        is_known = partition.log.diskless.knows_producer(commit.placeholder.producer_id)
        if commit.predecessor is None:  # The uploader knows of no earlier batch.
            if is_known:
                return  # The append itself checks the producer's sequence.
            # The producer's state may have expired. It may then continue at any sequence, but only
            # with the oldest of its outstanding batches.
            tip = partition.topic_id_partition
            if self._unknown.is_oldest(tip, commit.placeholder, coordinates):
                return
        raise UnavailableError("an earlier batch of this producer was not committed; retry")


def _is_ready(partition: Replica, commit: CommitRequest) -> bool:
    """Returns whether the commit can be appended or refused without waiting for an earlier batch.

    An idempotent producer's order follows from its sequence numbers. Any other producer's commit
    names its predecessor.
    """
    log = partition.log.diskless
    if not partition.leads_in(commit.leader_epoch):
        # The append will be refused, so there is nothing to wait for.
        return True
    if commit.placeholder.producer_id >= 0:
        return not log.has_sequence_gap(commit.placeholder)
    return commit.predecessor is None or log.find(commit.predecessor) is not None


def _check_history(partition: Replica, commit: CommitRequest) -> None:
    """Refuses a resent commit if this leader cannot tell whether it is a duplicate.

    An earlier leader may have appended the batch below the start of this replica's local log, where
    it cannot be looked up. Batches of idempotent producers, and those that were only ever sent in
    this leader epoch, need no check.

    Raises:
        DeadlineExceededError: The batch may or may not be in the log.
    """
    log = partition.log
    if commit.placeholder.producer_id >= 0 or commit.first_leader_epoch == commit.leader_epoch:
        return
    local_start = log.diskless.history_start
    epoch_before_start = log.leader_epochs.epoch_for_offset(local_start - 1)
    # The batch cannot have been appended before the epoch of its first attempt. So it is not below
    # the local start if all records there are known to be from earlier epochs.
    may_be_below_start = (
        epoch_before_start is None or epoch_before_start >= commit.first_leader_epoch
    )
    if local_start > 0 and may_be_below_start:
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
    """Replies with the outcome of a batch's replication, and with its offsets if it succeeded."""
    if outcome is ErrorCode.none:
        offsets = info.first_offset, info.log_append_time_ms, info.log_start_offset
        reply(CommitResult(outcome, None, *offsets))
    else:
        reply(CommitResult(outcome))


def _failure(error: AquiferError) -> CommitResult:
    if isinstance(error, StaleLeaderEpochError):
        return CommitResult(ErrorCode.not_leader_or_follower, str(error))
    return CommitResult(error_code_of(error, unavailable=ErrorCode.kafka_storage_error), str(error))
