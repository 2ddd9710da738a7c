"""Replication state of one partition on this broker (Kafka's Partition and Replica)."""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import ClassVar, Final

import structlog
from aquifer_core.cluster_metadata.topology import (
    NO_LEADER,
    IsrChange,
    PartitionInfo,
    PartitionResult,
)
from aquifer_core.errors import NotLeaderError, PreconditionError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.batches.record_batch import RecordBatch
from kio.schema.errors import ErrorCode

from aquifer_broker.hosting.partition import LogKind, Partition, PartitionContext, Role, version_of
from aquifer_broker.hosting.selector import RackConsumer
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.synced_epoch import save_synced_epoch
from aquifer_broker.log.values import AppendInfo, AppendOrigin
from aquifer_broker.log.waiters import LogWaiters

logger = structlog.get_logger(__name__)

_CUT_OFF_LAG_S: Final = 1.0
_ISR_RETRY_S: Final = 0.5
_JOIN_WINDOW_S: Final = 1.0

OnCommit = Callable[[ErrorCode], None]


class NotEnoughReplicasError(PreconditionError):
    """The ISR is smaller than `min.insync.replicas`; nothing was appended."""

    kafka_error_code: ClassVar[int] = ErrorCode.not_enough_replicas


@dataclass(slots=True, kw_only=True)
class Follower:
    """What the leader knows about a follower in the current leader epoch.

    Attributes:
        caught_up_s: The latest time at which the follower had the leader's whole log.
        log_end_offset: -1 until the follower has fetched without diverging.
        is_synced: The follower's disk shows that it has caught up in this epoch, so an election
            would prefer its log to older ones.
        joining_until_s: Until when the high watermark waits for the follower although it is outside
            the ISR.
    """

    caught_up_s: float
    log_end_offset: int = -1
    log_start_offset: int = -1
    is_synced: bool = False
    broker_epoch: int = -1
    last_fetch_s: float = -inf
    leader_end_at_last_fetch: float = inf
    joining_until_s: float = -inf


class Replica(Partition):
    """A partition with a log on disk: ISR, follower positions, high watermark and pending acknowledgements.

    A replica is INACTIVE until `start` makes it the LEADER or a FOLLOWER, as the metadata assigns.
    A change of the leader or the leader epoch makes it INACTIVE again. That fails the pending
    acknowledgements, because the next leader may lack their records.

    Only the metadata service changes the ISR; the leader *proposes* changes, one at a time. It
    proposes to add a live follower that is synced and has reached both the high watermark and the
    start of the leader's epoch. It proposes to remove a follower that has not caught up for
    `replica.lag.time.max.ms`, or for one second if that follower is cut off or holds up a
    withdrawal. Until the result arrives, the service may elect a leader from the old ISR or from
    the proposed one. The high watermark therefore waits for the members of both, the *maximal ISR*.
    The cost is that a failed follower holds up every acks=all write until the leader has learned of
    its removal, which needs the metadata service.

    A follower is *synced* once its disk shows that it has caught up in the current leader epoch. A
    broker *withdraws* when it cannot use a service or its peers, and any in-sync follower may then
    be elected in its place. A follower that lacks acknowledged records holds that up.

    Attributes:
        is_sealed: The topic is about to become coordinated, so clients may not append. Once every
            transaction in the log is decided, nothing else may append either.
    """

    kind = LogKind.REPLICA
    log: PartitionLog

    def __init__(self, log: PartitionLog, info: PartitionInfo, context: PartitionContext) -> None:
        super().__init__(log, info, context, LogWaiters())
        self.is_sealed = False
        # Whether the start offset of the current leader epoch is on disk.
        self._is_epoch_start_saved = False
        self._followers: dict[int, Follower] = {}
        # The ISR change in flight, and the earliest time for the next one after a failure.
        self._proposal: IsrChange | None = None
        self._next_proposal_s = -inf
        # The log end as of the last notification from the log.
        self._known_end_offset = log.log_end_offset
        # The callback of each append that waits for replication -> the append's last offset.
        self._pending_acks: dict[OnCommit, int] = {}
        # No offset in `_pending_acks` is below this one.
        self._lowest_pending_offset = inf
        # The offset after the last record that was acknowledged before its replication (acks=1).
        self._acknowledged_end = 0
        self._unsubscribe = log.subscribe(self._on_log_moved)

    @property
    def is_in_sync_follower(self) -> bool:
        return self.role is Role.FOLLOWER and self._context.node_id in self.info.isr

    @property
    def followers(self) -> Mapping[int, Follower]:
        """The other replicas by broker id; empty unless this broker leads."""
        return self._followers

    @property
    def maximal_isr(self) -> tuple[int, ...]:
        """Every replica that the metadata service may consider in sync, pending changes included (KIP-497)."""
        if self._proposal is None:
            return self.info.isr
        return tuple({*self.info.isr, *self._proposal.isr})

    @property
    def min_isr(self) -> int:
        """`min.insync.replicas`, capped at the replication factor. Replicas that are being added do not count yet."""
        replicas = len(self.info.replicas) - len(self.info.adding_replicas)
        return min(self.log.config.min_insync_replicas, replicas)

    @property
    def is_under_min_isr(self) -> bool:
        """Whether too few replicas are in sync to commit records."""
        in_sync = len(self.info.isr)
        return in_sync < self.log.config.min_insync_replicas and in_sync < self.min_isr

    @property
    def is_epoch_established(self) -> bool:
        """Whether this broker leads and the whole maximal ISR has fetched in this epoch without diverging.

        From then on no electable replica holds a record that the leader lacks.
        """
        isr = self.maximal_isr
        return self.is_leader and all(
            follower.log_end_offset >= 0
            for broker, follower in self._followers.items()
            if broker in isr
        )

    @property
    def low_watermark(self) -> int:
        """The lowest log start offset of the live replicas; -1 while one is unknown."""
        starts = [
            follower.log_start_offset
            for broker_id, follower in self._followers.items()
            if self._live_epoch(broker_id) is not None
        ]
        return min([self.log.log_start_offset, *starts])

    def start(self) -> None:
        """Becomes the leader or a follower, as the metadata assigns. Idempotent.

        A leader must not be started while its log `is_restructuring`.
        """
        if self.role is Role.LEADER or self.role is Role.FOLLOWER or self.info.leader == NO_LEADER:
            return
        if self.info.leader == self._context.node_id:
            self.log.begin_epoch(self.leader_epoch)
            self.epoch_start_offset = self._known_end_offset = self.log.log_end_offset
            self.role = Role.LEADER
            self._track_followers()
            self._is_epoch_start_saved = False
            self._save_epoch_start()
        else:
            self.role, self._acknowledged_end = Role.FOLLOWER, 0
        self._context.on_role_changed(self)
        self.refresh()

    def stop(self) -> None:
        """Gives up the role and fails pending acknowledgements, whose records may be truncated next."""
        if self.role is Role.INACTIVE:
            return
        self.role = Role.INACTIVE
        self._followers = {}
        self._proposal = None
        pending, self._pending_acks = self._pending_acks, {}
        for callback in pending:
            callback(ErrorCode.not_leader_or_follower)
        self._context.on_role_changed(self)
        self._waiters.wake()

    def close(self) -> None:
        self.stop()
        self._unsubscribe()

    def refresh(self) -> None:
        """Re-evaluates the high watermark, the pending acknowledgements and all waiters.

        This is needed after a change of the configuration or of the live brokers.
        """
        # If the high watermark moves, the log calls `_on_log_moved`, which calls this method again.
        if not self._advance_high_watermark():
            if self._pending_acks:
                self._complete_acks()
            self._waiters.wake()

    def select_read_replica(
        self, consumer: RackConsumer, offset: int, *, has_epoch: bool
    ) -> int | None:
        """Returns the most caught-up in-sync follower in the consumer's rack that has `offset`.

        This is the choice of Kafka's RackAwareReplicaSelector. None means that the leader serves
        the consumer.
        """
        is_enabled = consumer.has_selector or self.log.config.diskless_enable
        if not is_enabled or consumer.is_near(self.info.leader):
            return None
        candidates = [
            (follower.log_end_offset, broker_id)
            for broker_id, follower in self._followers.items()
            if broker_id in self.info.isr
            and follower.log_start_offset <= offset <= follower.log_end_offset
            and consumer.is_near(broker_id)
        ]
        return max(candidates)[1] if candidates else None

    async def append(
        self,
        records: Buffer | RecordBatch,
        *,
        leader_epoch: int,
        require_min_isr: bool,
        origin: AppendOrigin = AppendOrigin.CLIENT,
        before_write: Callable[[], None] | None = None,
    ) -> AppendInfo:
        """Appends as the leader.

        Nothing else runs between the checks of leadership and the ISR, the call of `before_write`
        and the write.

        Raises:
            NotLeaderError: This broker does not lead in `leader_epoch`, or the partition is sealed.
            NotEnoughReplicasError: `require_min_isr` is set, and the ISR is below
                `min.insync.replicas`.
            AquiferError: See `PartitionLog.append`.
        """

        def admit() -> None:
            """Raises if the append is not allowed. The log calls it just before the write."""
            if not self.leads_in(leader_epoch):
                raise NotLeaderError(f"this broker no longer leads {self.topic_id_partition}")
            # A sealed partition refuses clients. It still takes transaction markers until no
            # transaction is open, which is when the last stable offset reaches the log end.
            if self.is_sealed and (
                origin is AppendOrigin.CLIENT
                or self.log.last_stable_offset == self.log.log_end_offset
            ):
                raise NotLeaderError(f"{self.topic_id_partition} is becoming coordinated; retry")
            if require_min_isr and self.is_under_min_isr:
                raise NotEnoughReplicasError(
                    f"{self.topic_id_partition} has {len(self.info.isr)} in-sync replicas,"
                    f" min.insync.replicas requires {self.min_isr}"
                )
            if before_write is not None:
                before_write()

        return await self.log.append(records, leader_epoch=leader_epoch, origin=origin, admit=admit)

    def acknowledge_early(self, last_offset: int) -> bool:
        """Records an append with acks=1 as acknowledged and returns True, unless it must wait.

        While this broker withdraws, an in-sync follower may take over although it lacks the append.
        So if the ISR has a follower, or is about to get one, the result is then False, and the
        caller must wait for `on_commit`.
        """
        if self._context.is_withdrawing():
            now_s = self._context.now_s()
            has_joining_follower = any(
                now_s < follower.joining_until_s for follower in self._followers.values()
            )
            is_only_isr_member = self.is_leader and len(self.maximal_isr) == 1
            if not is_only_isr_member:
                return False
            # Below the minimum ISR nothing is committed, so `on_commit` would only fail the append.
            if has_joining_follower and not self.is_under_min_isr:
                return False
        self._acknowledged_end = max(self._acknowledged_end, last_offset + 1)
        return True

    def unfit_successors(self) -> list[int]:
        """Returns the followers that a withdrawal could elect although they lack acknowledged records."""
        return [
            broker_id
            for broker_id, follower in self._followers.items()
            if self._holds_up_withdrawal(follower) and broker_id in self.maximal_isr
        ]

    def _holds_up_withdrawal(self, follower: Follower) -> bool:
        """Whether this broker is withdrawing and the follower lacks acknowledged records."""
        held_end = max(follower.log_end_offset, self.log.high_watermark)
        return held_end < self._acknowledged_end and self._context.is_withdrawing()

    def on_commit(self, last_offset: int, leader_epoch: int, callback: OnCommit) -> None:
        """Calls back once, possibly at once, with the acks=all result of an append.

        The append was made in `leader_epoch`, and its last record has `last_offset`.
        """
        if not self.leads_in(leader_epoch):
            callback(ErrorCode.not_leader_or_follower)
        elif self.is_under_min_isr:
            callback(ErrorCode.not_enough_replicas_after_append)
        elif last_offset < self.log.high_watermark:
            callback(ErrorCode.none)
        else:
            self._pending_acks[callback] = last_offset
            self._lowest_pending_offset = min(self._lowest_pending_offset, last_offset)

    def cancel_on_commit(self, callback: OnCommit) -> None:
        """Forgets a callback of `on_commit`. Idempotent."""
        self._pending_acks.pop(callback, None)

    def record_fetch(
        self,
        replica_id: int,
        broker_epoch: int,
        fetch_offset: int,
        log_start_offset: int,
        *,
        is_synced: bool,
    ) -> None:
        """Records the position of a follower that fetched in the current epoch without diverging.

        This may advance the high watermark, and proposes to add the follower to the ISR if it has
        caught up. A fetch from an earlier process of the follower's broker is ignored.
        """
        follower = self._followers[replica_id]
        if broker_epoch < follower.broker_epoch:
            return
        now_s, end_offset = self._context.now_s(), self.log.log_end_offset
        # As in Kafka, a follower that has what the leader had at its previous fetch counts as
        # having been caught up at the time of that fetch.
        keeps_up = fetch_offset >= follower.leader_end_at_last_fetch
        if fetch_offset >= end_offset:
            follower.caught_up_s = now_s
        elif keeps_up:
            follower.caught_up_s = max(follower.caught_up_s, follower.last_fetch_s)
        start_moved = follower.log_start_offset != log_start_offset
        follower.broker_epoch, follower.is_synced = broker_epoch, is_synced
        follower.log_end_offset, follower.log_start_offset = fetch_offset, log_start_offset
        follower.last_fetch_s, follower.leader_end_at_last_fetch = now_s, end_offset

        # A follower outside the ISR may join it, if the fetch comes from its broker's live process.
        if replica_id not in self.info.isr and self._live_epoch(replica_id) == broker_epoch:
            # It needs every record that may be committed, also by the previous leader.
            has_committed = fetch_offset >= max(self.log.high_watermark, self.epoch_start_offset)
            if is_synced and has_committed and not self._holds_up_withdrawal(follower):
                follower.caught_up_s = now_s
                self._propose((*self.info.isr, replica_id))
            elif keeps_up:
                # Under steady writes, the follower would stay one fetch behind the high watermark
                # and never join. So the high watermark waits for it for a short time.
                follower.joining_until_s = now_s + _JOIN_WINDOW_S

        if fetch_offset != end_offset or not is_synced:
            # The follower lags, so the periodic checks must not skip this replica.
            self._waiters.note_change()
        # A move of the high watermark wakes the waiters by itself. They must also be woken if the
        # follower's log start has moved, since that can change the low watermark.
        if not self._advance_high_watermark() and start_moved:
            self._waiters.wake()

    @property
    def is_settled(self) -> bool:
        """Whether the periodic checks can skip this replica until its `waiters` report a change.

        That holds if it does not lead, or if all records are committed and on every follower, and
        the ISR is large enough to commit more.
        """
        end_offset = self.log.log_end_offset
        return not self.is_leader or (
            self.log.high_watermark == end_offset
            and not self.is_under_min_isr
            and all(
                follower.log_end_offset == end_offset and follower.is_synced
                for follower in self._followers.values()
            )
        )

    def check_followers(self, cut_off: Collection[int] = ()) -> None:
        """Proposes an ISR without the followers that have lagged for too long. Called periodically.

        The limit is `replica.lag.time.max.ms`. The much shorter `_CUT_OFF_LAG_S` applies to a
        follower in `cut_off`, and to one that holds up this broker's withdrawal.

        Args:
            cut_off: The brokers that have withdrawn because they cannot reach this one.
        """
        if not self._followers:
            return
        now_s = self._context.now_s()
        isr = self.info.isr
        lagging: list[int] = []
        for broker_id, follower in self._followers.items():
            if follower.log_end_offset == self._known_end_offset and follower.is_synced:
                continue  # It has the whole log, however long ago it fetched.
            is_urgent = broker_id in cut_off or self._holds_up_withdrawal(follower)
            max_lag_s = _CUT_OFF_LAG_S if is_urgent else self._context.max_lag_s
            if follower.caught_up_s < now_s - max_lag_s and broker_id in isr:
                lagging.append(broker_id)
        if lagging:
            self._propose(tuple(member for member in isr if member not in lagging))
        self._advance_high_watermark()

    def _adopt(self, info: PartitionInfo) -> None:
        """Replaces `info` with a new state from the metadata service.

        The replica gives up its role if the leader or the leader epoch has changed, or if this
        broker is no longer a replica.
        """
        before, self.info = self.info, info
        # The proposal is a compare-and-set on the previous state, so it can no longer take effect.
        if version_of(info) != version_of(before):
            self._proposal = None
        if info.leader_epoch > before.leader_epoch + 1:
            # This broker has missed an epoch. Tiering may have been turned off in that epoch,
            # which deletes the remote segments.
            self.log.forget_remote_copies()
        is_replica = self._context.node_id in info.replicas
        is_new_leader = (info.leader, info.leader_epoch) != (before.leader, before.leader_epoch)
        if is_new_leader or not is_replica:
            self.stop()
        elif self.is_leader:
            self._track_followers()
            old_isr, new_isr = set(before.isr), set(info.isr)
            if old_isr != new_isr:
                logger.info(
                    "isr_changed",
                    partition=str(self.topic_id_partition),
                    before=before.isr,
                    after=info.isr,
                )
                self._context.on_isr_changed(len(new_isr - old_isr), len(old_isr - new_isr))
        self.refresh()

    def _track_followers(self) -> None:
        self._followers = {
            broker_id: self._followers.get(broker_id) or Follower(caught_up_s=self._context.now_s())
            for broker_id in self.info.replicas
            if broker_id != self._context.node_id
        }

    def _live_epoch(self, broker_id: int) -> int | None:
        if broker_id in self.info.offline_replicas:
            return None
        return self._context.live_epoch(broker_id)

    def _propose(self, isr: tuple[int, ...]) -> None:
        """Submits a new ISR, unless another proposal is pending or the last one has just failed."""
        if self._proposal is not None or self._context.now_s() < self._next_proposal_s:
            return
        change = self._proposal = IsrChange(
            topic_id=self.topic_id_partition.topic_id,
            partition=self.info.partition,
            broker_id=self._context.node_id,
            leader_epoch=self.leader_epoch,
            partition_epoch=self.info.partition_epoch,
            isr=isr,
            broker_epochs={
                added: self._followers[added].broker_epoch
                for added in isr
                if added not in self.info.isr
            },
        )
        self._context.submit_isr(change, partial(self._on_isr_result, change))

    def _on_isr_result(self, change: IsrChange, result: PartitionResult) -> None:
        """Handles the metadata service's answer to a proposed ISR change.

        If the answer has a newer state of the partition, the replica adopts that state. Otherwise
        the proposal has failed, and the next proposal is delayed by `_ISR_RETRY_S`.
        """
        if change is not self._proposal:
            return  # A change of the partition's state or role has made the proposal obsolete.
        self._proposal = None
        if result.partition is not None and version_of(result.partition) > version_of(self.info):
            self._adopt(result.partition)
        else:
            self._next_proposal_s = self._context.now_s() + _ISR_RETRY_S
            self.refresh()

    def _on_log_moved(self) -> None:
        """Handles a move of the log's end offset, high watermark or last stable offset."""
        end_offset = self.log.log_end_offset
        if end_offset != self._known_end_offset:
            # Fetch sessions leave idle partitions out, so `caught_up_s` may be old. A follower at
            # the previous log end was caught up until this moment.
            for follower in self._followers.values():
                if follower.log_end_offset == self._known_end_offset:
                    follower.caught_up_s = self._context.now_s()
            self._known_end_offset = end_offset
        self.refresh()

    def _advance_high_watermark(self) -> bool:
        """Raises a leader's high watermark as far as its followers allow. Returns whether it moved.

        The new high watermark is the lowest log end among the maximal ISR and the followers that
        are about to join the ISR. If any of those followers is not synced, it does not move.
        """
        log = self.log
        current, candidate = log.high_watermark, log.log_end_offset
        # Below the minimum ISR nothing is committed, whatever its acks (KIP-966).
        if self.role is not Role.LEADER or current == candidate or self.is_under_min_isr:
            return False
        isr = self.maximal_isr
        for broker_id, follower in self._followers.items():
            if broker_id in isr or self._context.now_s() < follower.joining_until_s:
                candidate = min(candidate, follower.log_end_offset if follower.is_synced else -1)
        if candidate <= current or not self._save_epoch_start():
            return False
        log.set_high_watermark(candidate)
        return True

    def _save_epoch_start(self) -> bool:
        """Records on disk where this leader epoch starts, once. Returns False if the write fails.

        An election after a crash compares logs by that record, so nothing may be committed before
        it is written. A leader without followers needs no record.
        """
        if self._followers and not self._is_epoch_start_saved:
            try:
                save_synced_epoch(self.log, self.leader_epoch, self.epoch_start_offset)
            except OSError as error:
                logger.warning(
                    "synced_epoch_not_saved", directory=str(self.log.directory), error=str(error)
                )
                return False
            self._is_epoch_start_saved = True
        return True

    def _complete_acks(self) -> None:
        """Calls back the pending acks=all appends that the high watermark has passed.

        If the ISR is below `min.insync.replicas`, all pending appends fail instead.
        """
        # Every pending append whose last offset is below `bound` gets `outcome`.
        if self.is_under_min_isr:
            bound, outcome = inf, ErrorCode.not_enough_replicas_after_append
        else:
            bound, outcome = self.log.high_watermark, ErrorCode.none
        if bound <= self._lowest_pending_offset:
            return
        self._lowest_pending_offset = bound
        completed = [callback for callback, offset in self._pending_acks.items() if offset < bound]
        for callback in completed:
            # An earlier callback may have cancelled this one.
            if self._pending_acks.pop(callback, None) is not None:
                callback(outcome)
