"""Assembles the transaction components of a broker and runs their loops."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from aquifer_core.cluster_metadata.transactions import TRANSACTIONS_FEATURE
from aquifer_core.runtime.checked_clock import expiry_time_ms
from aquifer_rpc.process.supervised import SupervisedLoop

from aquifer_broker.peers.messages import RequestKind
from aquifer_broker.replication.partition import Partition
from aquifer_broker.transactions import metrics
from aquifer_broker.transactions.appender import VerifyingAppender
from aquifer_broker.transactions.coordinator import TransactionCoordinator
from aquifer_broker.transactions.coordinator_client import CoordinatorClient
from aquifer_broker.transactions.hanging import HangingTransactions, is_held_back
from aquifer_broker.transactions.markers import MarkerSender, MarkerWriter
from aquifer_broker.transactions.offsets import TransactionalOffsets
from aquifer_broker.transactions.requests import PeerPool

if TYPE_CHECKING:
    from aquifer_broker.handlers.services import BrokerServices


class Transactions:
    """A broker's roles in transactions: coordinator, partition leader and group coordinator."""

    def __init__(self, services: "BrokerServices") -> None:
        self._services = services
        node_id, log = services.config.node_id, services.metadata.transactions
        self.markers = MarkerWriter(services.partitions, services.clock)
        self.coordinator = TransactionCoordinator(
            log,
            view=services.view,
            placement=services.groups,
            producer_ids=services.producer_ids,
            markers=MarkerSender(
                node_id, services.view, self.markers, PeerPool(services.peers, "markers")
            ),
            clock=services.clock,
        )
        client = CoordinatorClient(
            node_id, services.groups, self.coordinator, PeerPool(services.peers, "verification")
        )
        self.appender = VerifyingAppender(client, self.markers, log)
        self.offsets = TransactionalOffsets(log, services.groups, client)
        self.hanging = HangingTransactions(services.partitions, log, self.markers)
        services.peer_requests.register(RequestKind.WRITE_MARKERS, self.markers.receive)

    @property
    def has_log(self) -> bool:
        """Whether the metadata service stores transactions. An older one drops the features of a registration."""
        return any(
            TRANSACTIONS_FEATURE in each.features for each in self._services.view.brokers.values()
        )

    @property
    def is_cluster_upgraded(self) -> bool:
        """Whether every live broker serves transactions."""
        return all(
            TRANSACTIONS_FEATURE in each.features for each in self._services.view.live_brokers()
        )

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Runs timeouts, takeovers, expiry and the check for hanging transactions."""
        values = self._services.config.values
        interval_s = values["transaction.abort.timed.out.transaction.cleanup.interval.ms"] / 1000
        expiry_s = values["transaction.remove.expired.transaction.cleanup.interval.ms"] / 1000
        sweep = SupervisedLoop(
            "transaction sweep", self._sweep, interval_s=interval_s, backoff_max_s=5
        )
        self._services.groups.on_moved(lambda _: sweep.wake())
        hanging = SupervisedLoop("hanging transactions", self.hanging.check, interval_s=interval_s)

        def check_new_leader(partition: Partition) -> None:
            if is_held_back(partition):
                hanging.wake()

        self._services.partitions.on_role_changed(check_new_leader)
        try:
            with metrics.observing(self.hanging):
                async with (
                    sweep,
                    hanging,
                    SupervisedLoop("transactional id expiry", self._expire, interval_s=expiry_s),
                ):
                    yield
        finally:
            await self.coordinator.close()

    async def _sweep(self) -> None:
        if self.has_log and self._services.view.broker_epoch >= 0:
            await self.coordinator.sweep()

    async def _expire(self) -> None:
        if self.has_log:
            services = self._services
            idle_ms = services.config.values["transactional.id.expiration.ms"]
            await services.metadata.transactions.expire(expiry_time_ms(services.clock) - idle_ms)
