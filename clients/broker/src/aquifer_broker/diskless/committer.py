"""The uploader's side of a commit: finds the leader and resends until there is a result."""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from aquifer_core.cluster_metadata.topology import NO_LEADER
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.placeholder import Coordinates, coordinates_of
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.diskless.messages import (
    Commit,
    CommitResult,
    ProduceOptions,
    decode_results,
    encode_commit,
)
from aquifer_broker.diskless.outbox import Outbox

_RESEND_S: Final = 2.0
_BACKOFF_S: Final = 0.1
# Later responses on the producer's connection wait behind this batch, so it fails early.
_MAX_FAILURES: Final = 4


class Committer(Protocol):
    """Assigns offsets to stored batches. It is all that the WAL writer knows of sequencing."""

    def refusal(self) -> CommitResult | None:
        """The result of a new batch while nothing can be committed, so that it is not uploaded in vain."""

    def commit(
        self,
        partition: TopicIdPartition,
        placeholder: RecordBatch,
        predecessor: Coordinates | None,
        options: ProduceOptions,
        on_result: Callable[[CommitResult], None],
    ) -> None:
        """Commits a batch at most once, after its predecessor, and calls back later."""

    def abandon(self, stored: Coordinates) -> None:
        """Stops waiting for a result; the batch may still be committed. Idempotent."""


@dataclass(slots=True)
class _Pending:
    commit: Commit
    on_result: Callable[[CommitResult], None]
    timer: asyncio.TimerHandle | None = None
    failures: int = 0


class LeaderCommitter:
    """Implements `Committer` through the partitions' leaders."""

    def __init__(self, view: ClusterView, outbox: Outbox) -> None:
        self._view = view
        self._outbox = outbox
        self._pending: dict[Coordinates, _Pending] = {}
        view.on_change(self._follow_leaders)

    def refusal(self) -> CommitResult | None:
        """None, because leaders fail one at a time."""
        return None

    def commit(
        self,
        partition: TopicIdPartition,
        placeholder: RecordBatch,
        predecessor: Coordinates | None,
        options: ProduceOptions,
        on_result: Callable[[CommitResult], None],
    ) -> None:
        stored = coordinates_of(placeholder)
        commit = Commit(
            partition.topic_id, partition.partition, -1, -1, placeholder, predecessor, options
        )
        self._pending[stored] = _Pending(commit, on_result)
        self._send(stored)

    def abandon(self, stored: Coordinates) -> None:
        pending = self._pending.pop(stored, None)
        if pending is not None and pending.timer is not None:
            pending.timer.cancel()

    async def receive(self, _sender: int, payload: memoryview) -> bytes:
        """Handles COMMIT_RESULTS."""
        for stored, result in decode_results(payload):
            if result.error is ErrorCode.not_leader_or_follower:
                self._retry(stored, result.error, result.message)
            else:
                self._complete(stored, result)
        return b""

    def _send(self, stored: Coordinates) -> None:
        pending = self._pending[stored]
        commit = pending.commit
        leader, epoch = self._leader_of(commit)
        if leader == NO_LEADER:
            self._retry(stored, ErrorCode.not_leader_or_follower, "the partition has no leader")
            return
        first_epoch = epoch if commit.first_leader_epoch < 0 else commit.first_leader_epoch
        pending.commit = commit._replace(leader_epoch=epoch, first_leader_epoch=first_epoch)
        on_failure = partial(self._retry, stored, ErrorCode.request_timed_out)
        self._outbox.post(leader, encode_commit(pending.commit), on_failure)
        self._send_later(stored, _RESEND_S)

    def _send_later(self, stored: Coordinates, delay_s: float) -> None:
        pending = self._pending[stored]
        if pending.timer is not None:
            pending.timer.cancel()
        pending.timer = asyncio.get_running_loop().call_later(delay_s, self._send, stored)

    def _retry(self, stored: Coordinates, error: ErrorCode, message: str | None) -> None:
        if (pending := self._pending.get(stored)) is None:
            return
        pending.failures += 1
        if pending.failures < _MAX_FAILURES:
            self._send_later(stored, _BACKOFF_S * pending.failures)
        else:
            self._complete(stored, CommitResult(error, message))

    def _complete(self, stored: Coordinates, result: CommitResult) -> None:
        if (pending := self._pending.get(stored)) is not None:
            self.abandon(stored)
            pending.on_result(result)

    def _follow_leaders(self, change: ClusterChange) -> None:
        if change.topics:
            for stored, pending in self._pending.items():
                if self._leader_of(pending.commit)[1] != pending.commit.leader_epoch:
                    self._send_later(stored, 0)

    def _leader_of(self, commit: Commit) -> tuple[int, int]:
        topic = self._view.topic_by_id(commit.topic_id)
        info = None if topic is None else topic.partition(commit.partition)
        return (NO_LEADER, -1) if info is None else (info.leader, info.leader_epoch)
