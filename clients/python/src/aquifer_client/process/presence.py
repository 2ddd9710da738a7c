"""Tells the metadata service that a process runs, how busy it is, whom it cannot reach, and when it
stops on purpose.

These reports make up the *roster* of processes. A `Replica` here is the report of one process of a
service, not a replica of a partition.
"""

import asyncio
import secrets
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

import structlog
from aquifer_core import __version__
from aquifer_core.errors import AquiferError
from aquifer_core.health.roster import RUNNING, STOPPED, Callee, Load, Replica
from aquifer_core.upgrade.level import is_too_old
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.peers import Peers
from aquifer_rpc.convert.health import replica_from_pb, replica_to_pb
from aquifer_rpc.process.addresses import own_addresses
from aquifer_rpc.process.load_meter import LoadMeter
from aquifer_rpc.process.supervised import SupervisedLoop
from aquifer_rpc.server.lifecycle import GrpcServer

from aquifer_client.services.metadata import MetadataServiceClient

logger = structlog.get_logger(__name__)

Report = Callable[[int, Replica], Awaitable[None]]

_INTERVAL_S: Final = 2.0
_DEADLINE_S: Final = 5.0
_UNREACHABLE_S: Final = 5.0
_MAX_CALLEES: Final = 64
_MAX_CAUSE_CHARS: Final = 100


@asynccontextmanager
async def present(
    metadata: Channel | Report,
    service: str,
    address: str,
    peers: Peers,
    state: Callable[[], str] = lambda: RUNNING,
    *,
    name: str = "",
    aliases: Sequence[str] = (),
    on_too_old: Callable[[AquiferError], None] | None = None,
    waits: Callable[[], Load] = Load,
) -> AsyncIterator[None]:
    """Reports this process to the metadata service periodically while the context is open.

    Leaving the context without an exception reports an orderly stop, which waits up to 2 s.

    Args:
        metadata: A channel to the metadata service, or a function that records a report.
        peers: Knows this process's zone, and the services that it cannot reach.
        aliases: Further addresses under which the process is known.
        on_too_old: Gets the error if the report is refused because this release is too old for the
            cluster level. A broker needs no such callback, because it cannot register then either.
        waits: Returns the process's load, apart from `busy`, which is measured here.
    """
    process_id, addresses = secrets.randbits(63), await own_addresses(address)
    name = name or f"{service} at {addresses[0]}"
    host, known_as = socket.gethostname(), (*addresses, *aliases)
    base_report = Replica(service, name, host, known_as, peers.zone, version=__version__)
    send = metadata if callable(metadata) else _reporter_on(metadata)
    meter = LoadMeter(service)

    async def report() -> None:
        unreachable = peers.unreachable(_UNREACHABLE_S)[:_MAX_CALLEES]
        callees = tuple(
            Callee(peer.service, peer.address, peer.cause[-_MAX_CAUSE_CHARS:])
            for peer in unreachable
        )
        load = waits()._replace(busy=meter.busy)
        try:
            await send(
                process_id, base_report._replace(state=state(), unreachable=callees, load=load)
            )
        except AquiferError as error:
            if on_too_old is None or not is_too_old(error):
                raise
            on_too_old(error)

    async with meter, SupervisedLoop("presence", report, interval_s=_INTERVAL_S, backoff_max_s=2.0):
        yield
    with suppress(AquiferError, TimeoutError):
        async with asyncio.timeout(_INTERVAL_S):
            await send(process_id, base_report._replace(state=STOPPED))


@asynccontextmanager
async def serving(
    server: GrpcServer,
    service: str,
    metadata: Channel | Report | None,
    peers: Peers,
    waits: Callable[[], Load] = Load,
) -> AsyncIterator[GrpcServer]:
    """Runs a service's server while the context is open, and reports its process to the metadata service.

    Without a metadata service, it only measures the load. The server fails if this release is too
    old for the cluster.
    """
    async with (
        server,
        present(
            metadata,
            service,
            server.address,
            peers,
            server.state,
            on_too_old=server.fail,
            waits=waits,
        )
        if metadata
        else LoadMeter(service),  # `present` has a meter of its own.
    ):
        yield server


async def known_replicas(metadata: Channel | None) -> list[Replica] | None:
    """Returns the processes that have reported, or None if the roster cannot be read."""
    if metadata is None:
        return []
    try:
        roster = await MetadataServiceClient(metadata).describe_roster.within(_DEADLINE_S)()
    except AquiferError as error:
        logger.warning("roster_not_read", error=str(error))
        return None
    return list(map(replica_from_pb, roster.replicas))


def _reporter_on(metadata: Channel) -> Report:
    """Returns a function that sends a report on the channel."""
    client = MetadataServiceClient(metadata)

    async def send(process_id: int, replica: Replica) -> None:
        await client.report_process.within(_DEADLINE_S)(
            process_id=process_id, replica=replica_to_pb(replica)
        )

    return send
