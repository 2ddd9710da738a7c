"""Assembles the transaction components of a broker and runs their loops."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Annotated

from aquifer_core.cluster_metadata.transactions import TransactionLog
from aquifer_core.ports import Clock
from aquifer_core.runtime.checked_clock import expiry_time_ms
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.coordination.coordinator import UnifiedCoordinator
from aquifer_broker.coordination.group_placement import GroupPlacement
from aquifer_broker.coordination.producer_ids import ProducerIdAllocator
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.peers.client import PeerClient
from aquifer_broker.transactions import metrics
from aquifer_broker.transactions.appender import VerifyingAppender
from aquifer_broker.transactions.coordinated_markers import CoordinatedMarkers
from aquifer_broker.transactions.coordinator import TransactionCoordinator
from aquifer_broker.transactions.coordinator_client import CoordinatorClient
from aquifer_broker.transactions.hanging import HangingTransactions, is_held_back
from aquifer_broker.transactions.markers import MarkerSender, MarkerWriter
from aquifer_broker.transactions.offsets import TransactionalOffsets
from aquifer_broker.transactions.requests import PeerPool


@dataclass(frozen=True, slots=True, kw_only=True)
class TransactionSettings:
    """The broker's settings for transactions."""

    max_timeout_ms: Annotated[int, "transaction.max.timeout.ms"]
    sweep_interval_ms: Annotated[int, "transaction.abort.timed.out.transaction.cleanup.interval.ms"]
    id_expiration_ms: Annotated[int, "transactional.id.expiration.ms"]
    expiry_interval_ms: Annotated[int, "transaction.remove.expired.transaction.cleanup.interval.ms"]


class Transactions:
    """A broker's roles in transactions: coordinator, partition leader and group coordinator."""

    def __init__(
        self,
        settings: TransactionSettings,
        *,
        node_id: int,
        view: ClusterView,
        log: TransactionLog,
        await_manifest: Callable[[], Awaitable[None]],
        partitions: HostedPartitions,
        groups: UnifiedCoordinator,
        placement: GroupPlacement,
        producer_ids: ProducerIdAllocator,
        peers: PeerClient,
        clock: Clock,
        coordinated: CoordinatedMarkers | None = None,
    ) -> None:
        self.settings = settings
        self._view = view
        self._log = log
        self._partitions = partitions
        self._placement = placement
        self._clock = clock
        self.markers = MarkerWriter(partitions, clock, coordinated)
        self.coordinator = TransactionCoordinator(
            log,
            await_manifest,
            view=view,
            placement=placement,
            producer_ids=producer_ids,
            markers=MarkerSender(node_id, view, self.markers, PeerPool(peers, "markers")),
            clock=clock,
        )
        self.coordinators = CoordinatorClient(
            node_id, view, placement, self.coordinator, PeerPool(peers, "verification")
        )
        self.appender = VerifyingAppender(self.coordinators, self.markers, log)
        self.offsets = TransactionalOffsets(log, groups, placement, self.coordinators)
        self.hanging = HangingTransactions(partitions, log, self.markers)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Runs timeouts, takeovers, expiry and the check for hanging transactions."""
        interval_s = self.settings.sweep_interval_ms / 1000
        expiry_s = self.settings.expiry_interval_ms / 1000
        sweep = SupervisedLoop(
            "transaction sweep", self._sweep, interval_s=interval_s, backoff_max_s=5
        )
        self._placement.on_moved(lambda _: sweep.wake())
        hanging = SupervisedLoop("hanging transactions", self.hanging.check, interval_s=interval_s)

        def check_new_leader(partition: Partition) -> None:
            # A new leader checks its open transactions at once, because a marker can get lost in a
            # change of leader.
            if is_held_back(partition):
                hanging.wake()

        self._partitions.on_role_changed(check_new_leader)
        try:
            with metrics.observing(self.hanging):
                async with (
                    sweep,
                    hanging,
                    self.coordinator.completions,
                    SupervisedLoop("transactional id expiry", self._expire, interval_s=expiry_s),
                ):
                    yield
        finally:
            await self.coordinator.close()

    async def _sweep(self) -> None:
        if self._view.broker_epoch >= 0:
            await self.coordinator.sweep()

    async def _expire(self) -> None:
        await self._log.expire(expiry_time_ms(self._clock) - self.settings.id_expiration_ms)
