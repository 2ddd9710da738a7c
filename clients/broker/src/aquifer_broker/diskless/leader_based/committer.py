"""The uploader's side of a commit in a leader-based topic.

The *uploader* is the broker that stored a batch in a WAL file. It asks the partition's leader to
append a placeholder for the batch, and resends that request until there is a result. A batch's
*coordinates* (file, position, size and CRC) identify its commit.
"""

import asyncio
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from aquifer_core.cluster_metadata.topology import NO_LEADER
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.placeholder import Coordinates
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.diskless.committer import CommitResult, Leaders, StoredBatch
from aquifer_broker.diskless.leader_based.messages import decode_results, encode_commit
from aquifer_broker.diskless.leader_based.outbox import Outbox

_RESEND_S: Final = 2.0
_BACKOFF_S: Final = 0.1
# Later responses on the producer's connection wait behind this batch, so it fails early.
_MAX_FAILURES: Final = 4
_NO_LEADER: Final = CommitResult(ErrorCode.not_leader_or_follower, "the partition has no leader")


@dataclass(slots=True, eq=False)
class _Pending:
    """A batch that waits for the result of its commit.

    Attributes:
        resend: The timer that will send the batch again.
        leader_epoch: The leader epoch of the latest attempt; -1 before the first.
        first_leader_epoch: The leader epoch of the first attempt; -1 before it.
    """

    batch: StoredBatch
    resend: _Resend | None = None
    leader_epoch: int = -1
    first_leader_epoch: int = -1
    failures: int = 0

    def cancel_resend(self) -> None:
        if (resend := self.resend) is not None:
            self.resend = None
            del resend.batches[self]
            if not resend.batches:
                resend.timer.cancel()


@dataclass(slots=True)
class _Resend:
    """Batches that share a timer."""

    timer: asyncio.TimerHandle
    batches: dict[_Pending, None]


class LeaderCommitter:
    """Implements `Committer` through the partitions' leaders."""

    adds_to_transactions = True

    def __init__(self, view: ClusterView, outbox: Outbox) -> None:
        self._view = view
        self._outbox = outbox
        self._pending: dict[Coordinates, _Pending] = {}
        view.on_change(self._follow_leaders)

    def refusal(self, partitions: Iterable[TopicIdPartition]) -> CommitResult | None:
        """Never refuses, because leaders fail one at a time."""
        return None

    def commit(self, batches: Sequence[StoredBatch]) -> None:
        added = {batch.coordinates: _Pending(batch) for batch in batches}
        self._pending.update(added)
        self._send(added.values())

    def abandon(self, stored: Coordinates) -> None:
        if (pending := self._pending.pop(stored, None)) is not None:
            pending.cancel_resend()

    async def receive(self, _sender: int, payload: memoryview) -> bytes:
        """Handles a COMMIT_RESULTS request: completes batches, but retries those sent to a non-leader."""
        refused = []
        for coordinates, result in decode_results(payload):
            if result.error is ErrorCode.not_leader_or_follower:
                refused.append((coordinates, result))
            else:
                self._complete(coordinates, result)
        self._retry(refused)
        return b""

    def _send(self, batches: Iterable[_Pending]) -> None:
        """Sends batches to their current leaders, and schedules a resend in case no result comes.

        A batch whose partition has no leader counts as a failed attempt.
        """
        leaders = Leaders(self._view)
        by_leader: dict[int, list[_Pending]] = {}
        for pending in batches:
            leader, epoch = leaders.of(pending.batch.partition)
            by_leader.setdefault(leader, []).append(pending)
            if leader != NO_LEADER:
                pending.leader_epoch = epoch
                if pending.first_leader_epoch < 0:
                    pending.first_leader_epoch = epoch
        leaderless = by_leader.pop(NO_LEADER, ())
        for leader, leader_batches in by_leader.items():
            self._outbox.post_all(
                leader, map(_encoded, leader_batches), partial(self._undelivered, leader_batches)
            )
            self._send_later(leader_batches, _RESEND_S)
        self._retry([(pending.batch.coordinates, _NO_LEADER) for pending in leaderless])

    def _send_later(self, batches: Sequence[_Pending], delay_s: float) -> None:
        """Schedules the batches to be sent after `delay_s`, replacing their earlier timers."""
        waiting = dict.fromkeys(batches)
        timer = asyncio.get_running_loop().call_later(delay_s, lambda: self._send(tuple(waiting)))
        resend = _Resend(timer, waiting)
        for pending in waiting:
            pending.cancel_resend()
            pending.resend = resend

    def _undelivered(self, batches: Sequence[_Pending], cause: str) -> None:
        result = CommitResult(ErrorCode.request_timed_out, cause)
        self._retry([(pending.batch.coordinates, result) for pending in batches])

    def _retry(self, failures: Iterable[tuple[Coordinates, CommitResult]]) -> None:
        """Counts a failed attempt for each batch, and schedules a resend with a growing backoff.

        A batch that has failed `_MAX_FAILURES` times is completed with its error instead.
        """
        failed = []
        for coordinates, result in failures:
            if (pending := self._pending.get(coordinates)) is not None:
                pending.failures += 1
                failed.append(pending)
                if pending.failures >= _MAX_FAILURES:
                    self._complete(coordinates, result)
        by_failures: dict[int, list[_Pending]] = {}
        # Giving up a batch also fails its producer's later batches, which then leave `_pending`.
        for retried in failed:
            if retried.batch.coordinates in self._pending:
                by_failures.setdefault(retried.failures, []).append(retried)
        for count, batches in by_failures.items():
            self._send_later(batches, _BACKOFF_S * count)

    def _complete(self, stored: Coordinates, result: CommitResult) -> None:
        if (pending := self._pending.pop(stored, None)) is not None:
            pending.cancel_resend()
            pending.batch.on_result(result)

    def _follow_leaders(self, change: ClusterChange) -> None:
        """Resends at once the pending batches whose partition has a new leader epoch."""
        if change.topics:
            leaders = Leaders(self._view)
            moved = [
                pending
                for pending in self._pending.values()
                if leaders.of(pending.batch.partition)[1] != pending.leader_epoch
            ]
            if moved:
                self._send_later(moved, 0)


def _encoded(pending: _Pending) -> bytes:
    partition, _, placeholder, _, predecessor, options, _ = pending.batch
    epochs = pending.leader_epoch, pending.first_leader_epoch
    return encode_commit(partition, *epochs, placeholder, predecessor, options)
