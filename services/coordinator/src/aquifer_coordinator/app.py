"""Assembles and runs the coordinator."""

import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from aquifer.coordinator.v1.batch_coordinator_service_pb2_grpc import (
    add_BatchCoordinatorServiceServicer_to_server,
)
from aquifer_client.journal.mirror import GrpcJournalMirror
from aquifer_client.journal.store import GrpcJournalStore
from aquifer_client.transaction_log import GrpcTransactionLog
from aquifer_core.runtime.clock import SystemClock
from aquifer_rpc.channel import connect
from aquifer_rpc.client.witness import DatabaseWitness
from aquifer_rpc.server.lifecycle import GrpcServer

from aquifer_coordinator.adapters.ownership import Ownership
from aquifer_coordinator.domain.shard import ShardPorts
from aquifer_coordinator.servicer import BatchCoordinatorServicer
from aquifer_coordinator.settings import CoordinatorSettings

_ANY_HOST = ("0.0.0.0", "[::]", "")


async def serve(settings: CoordinatorSettings) -> None:
    """Runs the service until SIGTERM, then hands its shards over."""
    async with running_server(settings) as server:
        await server.run_until_signal()


@asynccontextmanager
async def running_server(settings: CoordinatorSettings) -> AsyncIterator[GrpcServer]:
    """A coordinator that listens and claims shards. It is ready as a standby too."""
    async with AsyncExitStack() as running:
        enter = running.enter_async_context
        witness = await enter(DatabaseWitness([]))
        metadata = await enter(
            connect(settings.metadata.endpoints, settings=settings.metadata.client, witness=witness)
        )
        storage = await enter(connect(settings.storage.endpoints, settings=settings.storage.client))
        store = GrpcJournalStore(metadata)

        def ports_of(cluster_id: str) -> ShardPorts:
            return ShardPorts(
                store=store,
                mirror=GrpcJournalMirror(storage, cluster_id),
                get_transaction=GrpcTransactionLog(metadata).get,
                clock=SystemClock(),
            )

        server = GrpcServer(settings.grpc, name="coordinator")
        ownership = Ownership(store, ports_of, lambda: _address(settings, server.port))
        server.add(
            add_BatchCoordinatorServiceServicer_to_server, BatchCoordinatorServicer(ownership.shard)
        )
        await enter(server)
        await enter(ownership)
        yield server


def _address(settings: CoordinatorSettings, port: int) -> str:
    host = settings.grpc.listen.rpartition(":")[0]
    return settings.advertised or f"{socket.gethostname() if host in _ANY_HOST else host}:{port}"
