"""`aquifer status`: service health and tiering lag."""

import asyncio
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import asdict
from typing import Any

import typer
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer.metadata.v1 import remote_store_service_pb2 as store_pb2
from aquifer.metadata.v1.remote_store_service_pb2_grpc import RemoteStoreServiceStub
from aquifer.storage.v1 import remote_storage_service_pb2 as storage_pb2
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer_core.cluster_metadata.internal_topics import INTERNAL_TOPICS
from aquifer_core.cluster_metadata.recovery import AWAITED_JOURNAL, JOURNAL_PENDING
from aquifer_core.errors import AquiferError, RemoteResourceNotFoundError
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.request_context import despite_outdated_database
from grpc_health.v1 import health_pb2, health_pb2_grpc
from rich.console import RenderableType

from aquifer_admin.clocks import clock_errors
from aquifer_admin.cluster import in_parallel, read_snapshot
from aquifer_admin.command import command
from aquifer_admin.connection import Peer, Role, Session, cause
from aquifer_admin.coordinated.status import CoordinatorStatus, coordinator_status
from aquifer_admin.documents import Document
from aquifer_admin.managed import read_partitions
from aquifer_admin.moves.progress import MoveInProgress, read_moves, throttle_of
from aquifer_admin.moves.views import as_throttle, moving_tables
from aquifer_admin.partition_health import (
    count_leaderless,
    is_under_replicated,
    unhealthy_partitions,
)
from aquifer_admin.producers_behind import producer_warnings
from aquifer_admin.recovery.cluster_restore import describe_recovery
from aquifer_admin.recovery.database import database_findings
from aquifer_admin.recovery.expiration import is_paused
from aquifer_admin.render import Column, Report, as_bytes, as_duration, details, stacked, table

_STATE = Column(key="state", header="STATE", bad=lambda state: state != "serving")
_SERVICE = (
    Column(key="service", header="SERVICE"),
    Column(key="address", header="ADDRESS"),
    _STATE,
    Column(key="version", header="VERSION"),
    Column(key="capabilities", header="CAPABILITIES", wraps=True),
    Column(key="error", header="ERROR", wraps=True),
)
_BROKER = (
    Column(key="broker_id", header="BROKER", justify="right"),
    Column(key="alive", header="LEASE", bad=lambda alive: not alive),
    Column(key="kafka_address", header="KAFKA"),
    Column(key="kafka_reachable", header="REACHABLE", bad=lambda reachable: not reachable),
    Column(key="log_service_address", header="LOG SERVICE"),
    Column(
        key="log_service_state", header="STATE", bad=lambda state: state not in (None, "serving")
    ),
    Column(key="error", header="ERROR", wraps=True),
)
_MAX_ROWS = 20
# A broker's overall status is NOT_SERVING while it catches up, although it is not down.
_LOG_SERVICE = "aquifer.broker.v1.BrokerLogService"
_UNHEALTHY = (
    Column(key="topic", header="TOPIC"),
    Column(key="partition", header="PARTITION", justify="right"),
    _STATE,
    Column(key="replicas", header="REPLICAS"),
    Column(key="isr", header="ISR"),
    Column(key="waiting_for", header="WAITING FOR"),
    Column(key="failed_disks", header="FAILED DISKS"),
)
_PARTITIONS = (
    Column(key="topics", header="TOPICS"),
    Column(key="partitions", header="PARTITIONS"),
    Column(key="leaderless_partitions", header="LEADERLESS", bad=bool),
    Column(key="under_replicated_partitions", header="UNDER-REPLICATED", bad=bool),
    Column(key="managed_partitions", header="MANAGED"),
    Column(key="paused_partitions", header="PAUSED", bad=bool),
    Column(key="expiration_paused_topics", header="TOPICS TO CONFIRM", bad=bool),
    Column(key="failing_partitions", header="FAILING", bad=bool),
    Column(key="copy_lag_bytes", header="LAG BYTES", show=as_bytes),
    Column(key="copy_lag_segments", header="LAG SEGMENTS"),
    Column(key="copy_lag_ms", header="OLDEST LAG", show=as_duration),
)


def add_to(app: typer.Typer) -> None:
    """Registers the command."""
    command(app, "status")(status)


async def status(session: Session) -> Report:
    """Check every service and broker; exit code 1 when something is down."""
    with despite_outdated_database():
        return await _check(session)


async def _check(session: Session) -> Report:
    replicas = [peer for role in Role for peer in session.replicas(role)]
    services = await in_parallel(_service(session, peer) for peer in replicas)
    try:
        snapshot = await read_snapshot(session.peer(Role.METADATA))
        recovery = await describe_recovery(session.peer(Role.METADATA))
    except AquiferError as error:
        return _report(services, None, None, [f"cluster: {error.message}"])
    brokers = await in_parallel(_broker(session, each) for each in snapshot.brokers)
    totals = _cluster_totals(snapshot)
    errors, warnings = await database_findings(session)
    warnings += await producer_warnings(session, brokers)
    warnings += [
        f"an earlier release created the topic {each.name}. It is always empty, so tools that"
        f" read it see nothing and get no error. Run `aquifer topics delete {each.name}`."
        for each in snapshot.topics
        if each.name in INTERNAL_TOPICS
    ]
    if recovery is not None and recovery.outdated and not errors:  # an older metadata service
        errors.append("recovery: the database is out of date; see `aquifer metadata rebuild`")
    if recovery is not None and AWAITED_JOURNAL in recovery.awaited_brokers:
        errors.append(f"recovery: {JOURNAL_PENDING}")
    # Without topics this may be an Apache Kafka cluster, whose brokers never report.
    elif recovery is not None and recovery.awaited_brokers and snapshot.topics:
        errors.append(f"recovery: waiting for brokers {list(recovery.awaited_brokers)} to start")
    errors += await clock_errors(session, {s["address"] for s in services if not _is_down(s)})
    try:
        totals.update(_managed_totals(await read_partitions(session, "")))
    except AquiferError as error:
        errors.append(f"partitions: {error.message}")
    journal = await coordinator_status(session, snapshot, _health)
    return _report(
        services,
        brokers,
        totals,
        errors + journal.errors,
        unhealthy_partitions(snapshot),
        warnings=warnings + journal.warnings,
        journal=journal,
        moves=await read_moves(session, snapshot),
        throttle=throttle_of(snapshot),
    )


def _report(
    services: list[Document],
    brokers: list[Document] | None,
    partitions: Document | None,
    errors: list[str],
    unhealthy: Sequence[Document] = (),
    *,
    warnings: Sequence[str] = (),
    journal: CoordinatorStatus | None = None,
    moves: Sequence[MoveInProgress] = (),
    throttle: int | None = None,
) -> Report:
    journal = journal or CoordinatorStatus()
    down = [f"{each['service']} at {each['address']}" for each in services if _is_down(each)]
    down += [f"broker {each['broker_id']}" for each in brokers or () if _broker_is_down(each)]
    down += journal.down
    if partitions is not None and partitions["leaderless_partitions"]:
        down.append(f"{partitions['leaderless_partitions']} partitions without leader")
    ok = not down and not errors
    moving = list(map(asdict, moves))
    document = {
        "ok": ok,
        "down": down,
        "errors": errors,
        "warnings": list(warnings),
        "services": services,
        "brokers": brokers,
        "coordinators": list(journal.coordinators),
        "shards": list(journal.shards),
        "partitions": partitions,
        "unhealthy_partitions": list(unhealthy),
        "moves": moving,
    }
    parts: list[RenderableType] = [table("Services", _SERVICE, services)]
    if brokers is not None:
        parts.append(table("Brokers", _BROKER, brokers))
    parts += journal.tables()
    if partitions is not None:
        parts.append(details("Partitions", _PARTITIONS, partitions))
    if unhealthy:
        parts.append(table("Unhealthy partitions", _UNHEALTHY, unhealthy[:_MAX_ROWS]))
    if len(unhealthy) > _MAX_ROWS:
        parts.append(f"{len(unhealthy) - _MAX_ROWS} more are listed in the JSON output.")
    parts += moving_tables(
        f"Moves in progress, {as_throttle(throttle)}" if throttle else "Moves in progress", moving
    )
    parts += [*errors, *(f"Warning: {each}" for each in warnings)]
    parts.append("Everything is up." if ok else f"Down: {', '.join(down) or 'see the errors'}.")
    return Report(document=document, body=stacked(*parts), exit_code=int(not ok))


async def _service(session: Session, peer: Peer) -> Document:
    row: Document = {
        "service": peer.name,
        "address": peer.address,
        **await _health(peer),
        "version": None,
        "capabilities": None,
    }
    if peer.role is Role.STORAGE and row["state"] != "unreachable":
        row.update(await _capabilities(session, peer))
    return row


async def _health(peer: Peer, service: str = "") -> Document:
    """State of a gRPC server, or of one of its services: `serving`, `not serving` or `unreachable`."""
    stub: Any = health_pb2_grpc.HealthStub(peer.channel)
    try:
        request = health_pb2.HealthCheckRequest(service=service)
        answer = await call_unary(stub.Check, request, deadline_s=peer.timeout_s, retry=False)
    except AquiferError as error:
        return {"state": "unreachable", "error": cause(error)}
    serving = answer.status == health_pb2.HealthCheckResponse.SERVING
    return {"state": "serving" if serving else "not serving", "error": None}


async def _capabilities(session: Session, peer: Peer) -> Document:
    stub = RemoteStorageServiceStub(peer.channel)
    try:
        response = await peer.ask(stub.GetCapabilities, storage_pb2.GetCapabilitiesRequest())
    except AquiferError as error:
        return {"error": error.message}
    mismatch = (
        response.store_mismatch if response.verifies_store else await _sample_store(session, peer)
    )
    return {
        "version": response.version,
        "location": response.location or None,
        "error": mismatch or None,
        "capabilities": {
            "backend": response.backend,
            **({"read_only": True} if response.read_only else {}),
            "compression": response.compression,
            "encryption": response.encryption,
            "chunk_size_bytes": response.chunk_size_bytes,
            "max_segment_bytes": response.max_segment_bytes,
            "max_message_data_bytes": response.max_message_data_bytes,
        },
    }


async def _sample_store(session: Session, storage: Peer) -> str | None:
    """An error text if a storage service that does not verify its store has none of the newest segments."""
    metadata = session.peer(Role.METADATA)
    stub = RemoteStorageServiceStub(storage.channel)
    try:
        sample = await metadata.ask(
            RemoteStoreServiceStub(metadata.channel).SampleSegments,
            store_pb2.SampleSegmentsRequest(),
        )
        for segment in sample.segments:
            with suppress(RemoteResourceNotFoundError):
                await storage.ask(
                    stub.DescribeSegment, storage_pb2.DescribeSegmentRequest(metadata=segment)
                )
                return None
    except AquiferError:
        return None  # the health checks report outages
    if not sample.segments:
        return None
    return "the store has none of the newest segments in metadata; check its bucket and key prefix"


async def _broker(session: Session, broker: cluster_pb2.Broker) -> Document:
    address, error = await kafka_address(broker, session.options.timeout_s)
    log_service: Document = {"state": None, "error": None}
    if broker.broker_log_address:
        log_service = await _health(session.broker(broker.broker_log_address), _LOG_SERVICE)
    return {
        "broker_id": broker.broker_id,
        "alive": broker.alive,
        "rack": broker.rack or None,
        "kafka_address": address,
        "kafka_reachable": address is not None and error is None,
        "log_service_address": broker.broker_log_address or None,
        "log_service_state": log_service["state"],
        "error": error or log_service["error"],
    }


async def kafka_address(
    broker: cluster_pb2.Broker, timeout_s: float
) -> tuple[str | None, str | None]:
    """The first listener that takes connections, or else the first one with its error.

    The last is the inter-broker listener, whose port may be random.
    """
    failures = []
    for endpoint in broker.endpoints:
        address = f"{endpoint.host}:{endpoint.port}"
        if (error := await connect_error(endpoint.host, endpoint.port, timeout_s)) is None:
            return address, None
        failures.append((address, error))
    return failures[0] if failures else (None, None)


async def connect_error(host: str, port: int, timeout_s: float) -> str | None:
    """None when a TCP connection can be made."""
    try:
        async with asyncio.timeout(timeout_s):
            _, writer = await asyncio.open_connection(host, port)
    except TimeoutError:
        return f"{host}:{port}: no connection in {timeout_s:g} s"
    except OSError as error:
        return f"{host}:{port}: {error.strerror or error}"
    except UnicodeError as error:
        return f"{host}:{port}: invalid host name ({error.__cause__ or error})"
    with closing(writer):
        return None


def _is_down(service: Document) -> bool:
    return service["state"] != "serving" or service["error"] is not None


def _broker_is_down(broker: Document) -> bool:
    reachable = broker["alive"] and broker["kafka_reachable"]
    return not reachable or broker["log_service_state"] not in (None, "serving")


def _cluster_totals(snapshot: cluster_pb2.ClusterSnapshot) -> Document:
    partitions = [each for topic in snapshot.topics for each in topic.partitions]
    return {
        "topics": len(snapshot.topics),
        "expiration_paused_topics": sum(map(is_paused, snapshot.topics)),
        "partitions": len(partitions),
        "leaderless_partitions": count_leaderless(snapshot),
        "under_replicated_partitions": sum(map(is_under_replicated, partitions)),
        # Unknown until the managers respond, which is not the same as zero lag.
        **dict.fromkeys(_managed_totals([])),
    }


def _managed_totals(rows: list[Document]) -> Document:
    return {
        "managed_partitions": len(rows),
        "paused_partitions": sum(row["paused"] for row in rows),
        "failing_partitions": sum(row["last_error_reason"] is not None for row in rows),
        "copy_lag_bytes": sum(row["copy_lag_bytes"] for row in rows),
        "copy_lag_segments": sum(row["copy_lag_segments"] for row in rows),
        "copy_lag_ms": max((row["copy_lag_ms"] for row in rows), default=0),
    }
