"""Runs replication for all partitions of a broker (Kafka's ReplicaManager)."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import Final, Self

from aquifer_core.cluster_metadata.topology import MISSED_BROKER
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.metadata_link import BrokerLease
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.partition import Partition, Role
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.changed_logs import ChangedLogs
from aquifer_broker.log.manager import LogManager
from aquifer_broker.peers.client import Peer
from aquifer_broker.replication import metrics
from aquifer_broker.replication.fetch_sessions import FetchSessions
from aquifer_broker.replication.fetcher import FetcherContext, ReplicaFetcher
from aquifer_broker.replication.follower import (
    LOCAL_START_ANSWER,
    LOCAL_START_REQUEST,
    RemoteBootstrap,
)
from aquifer_broker.replication.settings import ReplicationSettings
from aquifer_broker.replication.throttle import ReplicationThrottle

_CHECK_INTERVAL_S: Final = 1.0


class ReplicaManager:
    """Assigns followed partitions to fetchers and checks the ISR of led ones, while the context is open.

    `peer` returns a named connection to a broker; `bootstrap` is None without tiering. `_unsettled`
    has the partitions led here that have changed, or whose records are not all replicated; the
    others need no check. A broker *withdraws* by asking, through its lease, that other brokers
    serve its clients.

    Attributes:
        sessions: Serves the followers of the partitions led here.
    """

    def __init__(
        self,
        settings: ReplicationSettings,
        *,
        view: ClusterView,
        logs: LogManager,
        partitions: HostedPartitions,
        peer: Callable[[int, str], Peer],
        bootstrap: RemoteBootstrap | None = None,
    ) -> None:
        self._settings = settings
        self._view = view
        self._logs = logs
        self._partitions = partitions
        self._peer = peer
        self._bootstrap = bootstrap
        self._lease: BrokerLease | None = None
        self._leader_throttle = ReplicationThrottle("leader", settings.node_id, view)
        self._follower_throttle = ReplicationThrottle("follower", settings.node_id, view)
        self.sessions = FetchSessions(
            partitions, self._leader_throttle, has_selector=bool(settings.selector)
        )
        self._fetchers: dict[int, ReplicaFetcher] = {}  # By the leader's broker id.
        self._unstarted: list[ReplicaFetcher] = []  # New fetchers, which `_check` starts.
        self._assigned: dict[Partition, ReplicaFetcher] = {}
        self._unsettled: ChangedLogs[Replica] = ChangedLogs()
        self._checkpointing = asyncio.Lock()
        # How many calls of `_write_checkpoints` have begun, and how many a finished write covers.
        self._checkpoints_requested = self._checkpoints_written = 0
        self._loop = SupervisedLoop(
            "replica manager",
            self._check,
            # At least twice in each `replica.lag.time.max.ms`.
            interval_s=min(_CHECK_INTERVAL_S, settings.max_lag_ms / 2000),
        )
        self._fetching = AsyncExitStack()
        self._running = AsyncExitStack()
        self.reconfigure(settings)

    async def __aenter__(self) -> Self:
        self._partitions.on_role_changed(self._assign)
        for partition in self._partitions.replicas():
            self._assign(partition)
        self._running.enter_context(metrics.observing(self))
        await self._running.enter_async_context(self._fetching)
        await self._running.enter_async_context(self._loop)
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self._running.aclose()

    def reconfigure(self, settings: ReplicationSettings) -> None:
        """Applies the dynamic settings."""
        moves = settings.reassignment_throttled_rate
        self._leader_throttle.set_rates(listed=settings.leader_throttled_rate, reassigned=moves)
        self._follower_throttle.set_rates(listed=settings.follower_throttled_rate, reassigned=moves)

    async def interrupt_fetch(self, replica_id: int, _payload: memoryview) -> bytes:
        """Handles `RequestKind.INTERRUPT_FETCH`."""
        self.sessions.interrupt(replica_id)
        return b""

    async def find_local_start(self, _replica_id: int, payload: memoryview) -> bytes:
        """Handles `RequestKind.FIND_LOCAL_START`. The answer is empty unless this broker leads in the given epoch."""
        topic_id, partition, leader_epoch = LOCAL_START_REQUEST.unpack(payload)
        leader = self._partitions.hosted_leader(KafkaUuid(topic_id), partition, leader_epoch)
        if not isinstance(leader, Replica):
            return b""
        offset = leader.log.local_log_start_offset
        epoch = leader.log.leader_epochs.epoch_for_offset(offset - 1)
        return b"" if epoch is None else LOCAL_START_ANSWER.pack(offset, epoch)

    def max_lag(self) -> int:
        """The most records by which a follower trails a partition led here."""
        return max(
            (
                partition.log.log_end_offset - follower.log_end_offset
                for partition in self._unsettled.peek()
                for follower in partition.followers.values()
                if follower.log_end_offset >= 0
            ),
            default=0,
        )

    def under_min_isr_partitions(self) -> int:
        """Partitions led here that cannot commit records."""
        replicas = self._unsettled.peek()
        return sum(replica.is_leader and replica.is_under_min_isr for replica in replicas)

    def failed_partitions(self) -> int:
        """Followed partitions whose replication keeps failing."""
        return sum(fetcher.failed_partitions for fetcher in tuple(self._fetchers.values()))

    async def _check(self) -> None:
        """Starts new fetchers, and checks the ISRs of the partitions led here."""
        while self._unstarted:
            await self._fetching.enter_async_context(self._unstarted.pop())
        # `take` empties the set. Put back the partitions that will need the next check too.
        changed = self._unsettled.take()
        for partition in changed:
            if not partition.is_settled:
                self._unsettled.mark(partition)
        cut_off = self._cut_off_followers()
        for partition in changed:
            partition.check_followers(cut_off)
        if self._lease is not None:
            # A withdrawal may be waiting for followers to catch up or to leave an ISR.
            self._lease.review_withdrawal()

    def guard_withdrawals(self, lease: BrokerLease) -> None:
        """Delays each withdrawal until the followers that lack acknowledged records have them, or have left the ISR."""
        self._lease = lease
        lease.may_withdraw = lambda: (
            not any(map(Replica.unfit_successors, self._partitions.replicas()))
        )

    def _cut_off_followers(self) -> set[int]:
        """Returns the withdrawn brokers that have announced that they cannot reach this one.

        They are removed from this broker's ISRs early, so that writes do not wait for them until
        `replica.lag.time.max.ms` has passed. If this broker has withdrawn too, none is returned.
        """
        own = self._view.brokers.get(self._settings.node_id)
        if own is None or own.is_withdrawn:
            return set()
        return {
            broker.broker_id
            for broker in self._view.live_brokers()
            if broker.is_withdrawn and str(own.broker_id) in broker.feature_values(MISSED_BROKER)
        }

    def _assign(self, partition: Partition) -> None:
        """Reacts to a partition's new role: watches a leader, or gives a follower to its fetcher."""
        if not isinstance(partition, Replica):
            return
        if partition.is_leader:
            self._unsettled.watch(partition, partition.waiters)
        else:
            self._unsettled.forget(partition)
        if (previous := self._assigned.pop(partition, None)) is not None:
            previous.remove(partition)
        if partition.role is Role.FOLLOWER:
            leader_id = partition.info.leader
            fetcher = self._fetchers.get(leader_id) or self._new_fetcher(leader_id)
            self._assigned[partition] = fetcher
            fetcher.add(partition)

    def _new_fetcher(self, leader_id: int) -> ReplicaFetcher:
        """Creates the fetcher for a leader broker. The manager's loop starts it."""
        context = FetcherContext(
            settings=self._settings,
            throttle=self._follower_throttle,
            broker_epoch=lambda: self._view.broker_epoch,
            write_checkpoints=self._write_checkpoints,
            bootstrap=self._bootstrap,
        )
        fetcher = self._fetchers[leader_id] = ReplicaFetcher(
            leader_id,
            self._peer(leader_id, "fetch"),
            self._peer(leader_id, "fetch control"),
            context,
        )
        self._unstarted.append(fetcher)
        self._loop.wake()
        return fetcher

    async def _write_checkpoints(self) -> None:
        """Returns once a write of the checkpoints that began after this call has finished.

        Concurrent callers, such as partitions that were truncated together, share one write.
        """
        ticket = self._checkpoints_requested = self._checkpoints_requested + 1
        async with self._checkpointing:
            if self._checkpoints_written < ticket:
                covered = self._checkpoints_requested
                await self._logs.write_checkpoints()
                self._checkpoints_written = covered
