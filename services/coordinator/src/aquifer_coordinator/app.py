"""Assembles and runs the coordinator."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

from aquifer.coordinator.v1.batch_coordinator_service_pb2_grpc import (
    add_BatchCoordinatorServiceServicer_to_server,
)
from aquifer_client.journal.mirror import GrpcJournalMirror
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_client.process.clock_check import ClockCheck
from aquifer_client.process.identity_guard import IdentityGuard, refresh_identity
from aquifer_client.process.presence import present
from aquifer_client.transaction_log import GrpcTransactionLog
from aquifer_core.runtime.clock import SystemClock
from aquifer_rpc.channel import connect
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.client.witness import DatabaseWitness
from aquifer_rpc.process.addresses import WILDCARD_HOSTS
from aquifer_rpc.process.gc_tuning import collect_less_often
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.server.lifecycle import GrpcServer

from aquifer_coordinator.adapters.lease_keeper import LeaseKeeper
from aquifer_coordinator.adapters.metrics import Gauges
from aquifer_coordinator.adapters.ownership import Ownership
from aquifer_coordinator.adapters.storage_probe import StorageProbe
from aquifer_coordinator.domain.shard import ShardOptions, ShardPorts
from aquifer_coordinator.servicer import ENDLESS_METHODS, BatchCoordinatorServicer
from aquifer_coordinator.settings import CoordinatorSettings


async def serve(settings: CoordinatorSettings) -> None:
    """Runs the service until SIGTERM, then hands its shards over."""
    collect_less_often()
    async with running_server(settings) as server:
        await server.run_until_signal()


@asynccontextmanager
async def running_server(
    settings: CoordinatorSettings, *, has_lease_keeper: bool = True
) -> AsyncIterator[GrpcServer]:
    """Starts a coordinator that listens and claims shards, and yields its server.

    The server reports itself ready even if the coordinator is only a standby. `has_lease_keeper`
    adds a thread that renews the leases while the event loop is too busy.
    """
    async with AsyncExitStack() as running:
        enter = running.enter_async_context
        # The witness remembers the database position, to notice lost commits. It has no files here.
        witness = await enter(DatabaseWitness([]))
        identity = ClusterIdentity(zone=settings.zone)
        metadata = await enter(
            connect(
                settings.metadata.endpoints,
                settings=settings.metadata.client,
                witness=witness,
                identity=identity,
            )
        )
        storage = await enter(
            connect(settings.storage.endpoints, settings=settings.storage.client, identity=identity)
        )
        probe = StorageProbe(storage)
        # When all services start together, the first claim should neither fail nor report a problem
        # that is about to end.
        await asyncio.gather(probe.await_start(), metadata.until_connected())
        await enter(probe.loop)
        store = GrpcJournalStore(metadata)
        name = f"coordinator {settings.advertised or socket.gethostname()}"
        clocks = await enter(ClockCheck(metadata, SystemClock(), process=name))

        def ports_of(cluster_id: str) -> ShardPorts:
            return ShardPorts(
                store=store,
                mirror=GrpcJournalMirror(storage, cluster_id),
                get_transaction=GrpcTransactionLog(metadata).get,
                clock=clocks.clock,
            )

        options = ShardOptions(
            producer_id_expiration_ms=settings.producer_id_expiration_ms,
            await_mirror=settings.await_mirror,
        )
        keeper = None
        if has_lease_keeper:
            keeper = LeaseKeeper(lambda claim: store.claim_blocking(*claim))
        ownership = Ownership(
            store,
            ports_of,
            lambda: _address(settings, server.port),  # The port is known once `server` has started.
            options,
            lambda: probe.problem,
            keeper=keeper,
        )
        server: GrpcServer = GrpcServer(
            settings.grpc,
            name="coordinator",
            zone=settings.zone,
            endless_methods=ENDLESS_METHODS,
            probes={"metadata service": ownership.probe},
            before_draining=ownership.hand_over,
            guard=IdentityGuard("batch coordinator", identity, partial(refresh_identity, metadata)),
        )
        server.add(
            add_BatchCoordinatorServiceServicer_to_server, BatchCoordinatorServicer(ownership.shard)
        )
        await enter(server)
        await enter(ownership)
        await enter(SupervisedLoop("coordinator gauges", Gauges(ownership).record, interval_s=1.0))
        address = _address(settings, server.port)
        # This keeps reporting the process to the cluster's roster.
        await enter(
            present(
                metadata,
                "coordinator",
                address,
                identity.peers,
                server.state,
                on_too_old=server.fail,
            )
        )
        yield server


def _address(settings: CoordinatorSettings, port: int) -> str:
    host = settings.grpc.listen.rpartition(":")[0]
    if host in WILDCARD_HOSTS:
        host = socket.gethostname()
    return settings.advertised or f"{host}:{port}"
