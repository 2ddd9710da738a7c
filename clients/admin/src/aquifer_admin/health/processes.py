"""Whether the services and brokers serve."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any, Final

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer.metadata.v1 import remote_store_service_pb2 as store_pb2
from aquifer.metadata.v1.remote_store_service_pb2_grpc import RemoteStoreServiceStub
from aquifer.storage.v1 import remote_storage_service_pb2 as storage_pb2
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer_core.errors import AquiferError, ErrorReason, RemoteResourceNotFoundError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_rpc.client.calls import call_unary
from grpc_health.v1 import health_pb2, health_pb2_grpc

from aquifer_admin.output.documents import Document
from aquifer_admin.services.connection import Peer, Role, Session, cause

# A broker's overall status is NOT_SERVING while it catches up, although it is not down.
_LOG_SERVICE = "aquifer.broker.v1.BrokerLogService"
_WITHOUT: Final[Mapping[str, str]] = {
    Role.METADATA: "leaders do not change, groups do not commit and coordinated topics take no records",
    Role.STORAGE: "nothing is tiered or read from the bucket, and diskless topics take no records",
    Role.MANAGER: "broker nodes tier nothing and serve no records from the bucket",
}
_DEPENDENCY: Final[Mapping[str, str]] = {
    Role.METADATA: " and PostgreSQL",
    Role.STORAGE: " and the object store",
}


async def service_row(session: Session, peer: Peer) -> Document:
    """A replica of a service, with a storage service's capabilities."""
    row: Document = {
        "service": peer.name,
        "address": peer.address,
        **await probe(peer),
        "version": None,
        "capabilities": None,
    }
    if peer.role is Role.STORAGE and row["state"] != "unreachable":
        row.update(await _capabilities(session, peer))
    return row


async def probe(peer: Peer, service: str = "", deadline_s: float | None = None) -> Document:
    """State of a gRPC server, or of one of its services: `serving`, `not serving` or `unreachable`."""
    stub: Any = health_pb2_grpc.HealthStub(peer.channel)
    try:
        request = health_pb2.HealthCheckRequest(service=service)
        answer = await call_unary(
            stub.Check, request, deadline_s=deadline_s or peer.timeout_s, retry=False
        )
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


async def broker_row(session: Session, broker: cluster_pb2.Broker) -> Document:
    """A broker, and whether it can be reached from here."""
    address, error = await kafka_address(broker, session.options.timeout_s)
    log_service: Document = {"state": None, "error": None}
    if broker.broker_log_address:
        log_service = await probe(session.broker(broker.broker_log_address), _LOG_SERVICE)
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


def service_findings(rows: Sequence[Document]) -> Iterator[Finding]:
    """Takes each replica's `service`, `address`, `state` and `error`."""
    serving = {each["service"] for each in rows if each["state"] == "serving"}
    for each in rows:
        role, address = each["service"], each["address"]
        subject, name = f"{role} at {address}", f"the {role} service at {address}"
        if each["state"] != "serving":
            effect = "another replica serves" if role in serving else f"meanwhile {_WITHOUT[role]}"
            yield FindingCode.SERVICE_DOWN.found(
                subject,
                f"{name} is down: {each['error'] or each['state']}",
                f"{effect}. Start it, or check its log{_DEPENDENCY.get(role, '')}. If the address is wrong, set `{Role(role).option}`",
            )
        elif each["error"]:
            yield FindingCode.STORE_REFUSED.found(
                subject, f"{name} reports an error: {each['error']}", ""
            )


def broker_findings(rows: Sequence[Document]) -> Iterator[Finding]:
    """Takes those of `broker_row`."""
    for each in rows:
        number = each["broker_id"]
        name = f"broker {number}"
        if not each["alive"]:
            remedy = (
                f"start it. If it is gone for good, run `aquifer brokers drain {number} --apply`"
                f" and then `aquifer brokers remove {number}`"
            )
            yield FindingCode.BROKER_DOWN.found(name, f"{name} is down", remedy)
        elif not each["kafka_reachable"] or each["log_service_state"] not in (None, "serving"):
            yield FindingCode.BROKER_DOWN.found(
                name,
                f"{name} does not answer: {each['error'] or 'not serving'}",
                "check its log, and that its advertised addresses can be reached from here",
            )


def failed_check(what: str, role: Role, error: AquiferError) -> Finding:
    """The subject is the service that was asked."""
    is_mismatch = error.reason is ErrorReason.CLUSTER_MISMATCH
    code = FindingCode.CLUSTER_MISMATCH if is_mismatch else FindingCode.CHECK_FAILED
    return code.found(role.value, f"{what}: {error.message}", "")
