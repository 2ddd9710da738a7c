"""Probes the services and the broker nodes from this machine, and turns the results into findings.

A *replica* here is one process of a service, and a `peer` is the client for it. An *outage* is a
dependency, such as the database or the object store, that a running service cannot use. A storage
service *verifies* its store if it checks by itself that this is the store that the metadata
describes.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Final, NamedTuple

from aquifer.storage.v1 import remote_storage_service_pb2 as storage_pb2
from aquifer_core.cluster_metadata.topology import INTER_BROKER_ENDPOINT, BrokerInfo
from aquifer_core.errors import AquiferError, ErrorReason, RemoteResourceNotFoundError
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_rpc.dependency_health import (
    DATABASE,
    DATABASE_LOGIN,
    KEY_RING,
    OBJECT_STORE,
    STORE_WRITES,
    Trouble,
)
from aquifer_rpc.errors import is_handshake_failure

from aquifer_admin.services.connection import Session
from aquifer_admin.services.peer import Peer, Role, Storage, cause

# A broker's overall status is NOT_SERVING while it catches up, although it is not down.
_LOG_SERVICE = "aquifer.broker.v1.BrokerLogService"
_LISTENER_S: Final = 2.0
"""A listener for another network may never answer, and must not delay every report for long."""
_WITHOUT: Final[Mapping[str, str]] = {
    Role.METADATA: "leaders do not change, groups do not commit and coordinated topics take no records",
    Role.STORAGE: "nothing is tiered or read from the bucket, and diskless topics take no records",
    Role.MANAGER: "broker nodes tier nothing and serve no records from the bucket",
}
_WITHOUT_BESIDE_APACHE_KAFKA: Final[Mapping[str, str]] = {
    **_WITHOUT,
    Role.METADATA: "Apache Kafka tiers and deletes no segments",
    Role.STORAGE: "nothing is tiered or read from the bucket",
}
_DEPENDENCY: Final[Mapping[str, str]] = {
    Role.METADATA: " and PostgreSQL",
    Role.STORAGE: " and the object store",
}


class Dependency(NamedTuple):
    """Something without which a running service does not serve, or takes no writes.

    Attributes:
        probe: Its name in the service's health check.
        subject: Its name as the subject of a finding.
        name: Its name in a sentence.
        only_writes: The service still serves reads without it.
    """

    role: Role
    probe: str
    subject: str
    name: str
    only_writes: bool = False


_LOGIN: Final = Dependency(Role.METADATA, DATABASE_LOGIN, "database", "the PostgreSQL database")
_DEPENDENCIES: Final = (
    _LOGIN,
    Dependency(Role.METADATA, DATABASE, "database", "the PostgreSQL database"),
    Dependency(Role.STORAGE, OBJECT_STORE, "object store", "the object store"),
    Dependency(Role.STORAGE, KEY_RING, "key ring", "the key ring"),
    Dependency(Role.STORAGE, STORE_WRITES, "object store", "the object store", only_writes=True),
)


class Outage(NamedTuple):
    """A dependency that a service reports as unusable."""

    dependency: Dependency
    trouble: Trouble

    @property
    def predicate(self) -> str:
        """What the dependency does."""
        if self.dependency is _LOGIN:
            return "refuses the login"
        return f"{self.trouble} writes" if self.dependency.only_writes else self.trouble

    @property
    def text(self) -> str:
        """The outage as a clause."""
        return f"{self.dependency.name} {self.predicate}"


class State(StrEnum):
    """The state of a gRPC server."""

    SERVING = "serving"
    NOT_SERVING = "not serving"
    UNREACHABLE = "unreachable"
    NOT_NEEDED = "not needed"
    """A manager that does not serve, where there are no broker nodes."""


class Probe(NamedTuple):
    """The result of a health check."""

    state: State
    error: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceState:
    """One replica of a service. A storage service that serves has an `error` if it refuses its store.

    Attributes:
        outage: Why a running service does not serve or takes no writes, if the cause lies behind it.
    """

    role: Role
    address: str
    state: State
    error: str | None = None
    capabilities: storage_pb2.GetCapabilitiesResponse | None = None
    outage: Outage | None = None

    @property
    def is_serving(self) -> bool:
        """Whether its health check passed."""
        return self.state is State.SERVING


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokerState:
    """A broker, and whether it can be reached from here.

    Attributes:
        listener_errors: For each listener of clients, why it takes no connection from here, or None.
    """

    broker_id: int
    alive: bool
    stateless: bool
    rack: str | None
    kafka_address: str | None
    kafka_reachable: bool
    log_service_address: str | None
    log_service_state: State | None
    error: str | None
    listener_errors: Mapping[str, str | None] = field(default_factory=dict)


async def probe(peer: Peer, service: str = "", deadline_s: float | None = None) -> Probe:
    """Checks a gRPC server, or one of its services."""
    try:
        is_serving = await peer.health(deadline_s).is_serving(service)
    except AquiferError as error:
        hint = ", or it needs --tls-ca and a login" if is_handshake_failure(error) else ""
        return Probe(State.UNREACHABLE, cause(error) + hint)
    return Probe(State.SERVING if is_serving else State.NOT_SERVING)


async def probe_service(peer: Peer, deadline_s: float | None = None) -> ServiceState:
    """Describes a replica of a service from its health check alone."""
    state, error = await probe(peer, deadline_s=deadline_s)
    outage = None if state is State.UNREACHABLE else await _outage(peer, state, deadline_s)
    return ServiceState(
        role=Role(peer.name),
        address=peer.address,
        state=state,
        error=outage.text if outage else error,
        outage=outage,
    )


async def _outage(peer: Peer, state: State, deadline_s: float | None) -> Outage | None:
    """Returns the first dependency that a reachable service reports as unusable, if any.

    If the service is not serving, it is asked about the dependencies without which it cannot serve.
    If it is serving, those must be working, so it is asked about the ones that only writes need.
    """
    is_serving = state is State.SERVING
    for dependency in _DEPENDENCIES:
        may_fail = dependency.only_writes if is_serving else not dependency.only_writes
        # The database login is checked in both states, because open connections keep a service
        # serving although its login is refused.
        if dependency.role is peer.role and (may_fail or dependency is _LOGIN):
            with suppress(AquiferError):  # The service has no such dependency.
                if trouble := await peer.health(deadline_s).dependency_trouble(dependency.probe):
                    return Outage(dependency, trouble)
    return None


async def describe_service(peer: Peer, deadline_s: float | None = None) -> ServiceState:
    """Probes a replica of a service, and adds the capabilities if it is a storage service.

    No request reaches the service's store or database.
    """
    found = await probe_service(peer, deadline_s)
    if not isinstance(peer, Storage) or found.state is State.UNREACHABLE:
        return found
    try:
        response = await peer.get_capabilities()
    except AquiferError as error:
        return replace(found, error=error.message)
    return replace(found, error=response.store_mismatch or found.error, capabilities=response)


async def service_row(session: Session, peer: Peer) -> ServiceState:
    """Describes a replica of a service, and samples the store of a storage service that does not verify it."""
    return await with_store_sample(session, peer, await describe_service(peer))


async def with_store_sample(session: Session, peer: Peer, found: ServiceState) -> ServiceState:
    """Returns `found`, with an error if it is a storage service that seems to have the wrong store.

    Only a service that does not verify its store itself, and has no outage, is checked.
    """
    is_unverified = found.capabilities is not None and not found.capabilities.verifies_store
    if not isinstance(peer, Storage) or not is_unverified or found.outage:
        return found
    return replace(found, error=await _sample_store(session, peer))


async def _sample_store(session: Session, storage: Storage) -> str | None:
    """Returns an error text if a storage service has none of the newest segments in the metadata.

    Returns None if it has one, if the metadata has no segments, or if a call fails.
    """
    try:
        sample = await session.metadata.sample_segments()
        for segment in sample.segments:
            with suppress(RemoteResourceNotFoundError):
                await storage.describe_segment(metadata=segment)
                return None
    except AquiferError:
        return None  # the health checks report outages
    if not sample.segments:
        return None
    return "the store has none of the newest segments in metadata; check its bucket and key prefix"


async def broker_row(session: Session, broker: BrokerInfo) -> BrokerState:
    """Connects to a broker's listeners, probes its log service, and returns its state.

    A broker without a lease is down anyway, so its listeners get only a second to answer.
    """
    timeout_s = session.options.timeout_s if broker.alive else 1.0
    (address, error), errors = await asyncio.gather(
        kafka_address(broker, timeout_s), listener_errors(broker, min(timeout_s, _LISTENER_S))
    )
    state, log_error = None, None
    if broker.broker_log_address:
        state, log_error = await probe(session.broker(broker.broker_log_address), _LOG_SERVICE)
    return BrokerState(
        broker_id=broker.broker_id,
        alive=broker.alive,
        stateless=broker.is_stateless,
        rack=broker.rack or None,
        kafka_address=address,
        kafka_reachable=address is not None and error is None,
        log_service_address=broker.broker_log_address or None,
        log_service_state=state,
        error=error or log_error,
        listener_errors=errors,
    )


async def kafka_address(broker: BrokerInfo, timeout_s: float) -> tuple[str | None, str | None]:
    """Returns (address, None) for the broker's first listener that accepts a connection.

    If none does, it returns the first listener's address and error, or (None, None) without
    listeners. The first is preferred because the last is the inter-broker listener, whose port may
    be random.
    """
    failures = []
    for endpoint in broker.endpoints:
        address = f"{endpoint.host}:{endpoint.port}"
        if (error := await connect_error(endpoint.host, endpoint.port, timeout_s)) is None:
            return address, None
        failures.append((address, error))
    return failures[0] if failures else (None, None)


async def listener_errors(broker: BrokerInfo, timeout_s: float) -> dict[str, str | None]:
    """Returns the connection error, or None, of each client listener by name; empty if the broker is down."""
    endpoints = [
        each for each in broker.endpoints if broker.alive and each.listener != INTER_BROKER_ENDPOINT
    ]
    errors = await asyncio.gather(*(connect_error(at.host, at.port, timeout_s) for at in endpoints))
    return {endpoint.listener: error for endpoint, error in zip(endpoints, errors, strict=True)}


async def connect_error(host: str, port: int, timeout_s: float) -> str | None:
    """Tries a TCP connection, and returns why it failed; None if it succeeded."""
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


def without_nodes(rows: Sequence[ServiceState]) -> list[ServiceState]:
    """Marks stopped managers as not needed, for a deployment without broker nodes.

    Apache Kafka does a manager's work itself.
    """
    return [
        replace(row, state=State.NOT_NEEDED, error=None)
        if row.role is Role.MANAGER and not row.is_serving
        else row
        for row in rows
    ]


def service_findings(rows: Sequence[ServiceState]) -> Iterator[Finding]:
    """Yields a finding for each outage, and for each replica that is down or refuses its store.

    An outage of a store or database is one finding, however many replicas report it. Each remedy
    says what does not work meanwhile.
    """
    # A manager is NOT_NEEDED only where there are no broker nodes, but only Apache Kafka.
    has_no_nodes = any(row.state is State.NOT_NEEDED for row in rows)
    effect_without = _WITHOUT_BESIDE_APACHE_KAFKA if has_no_nodes else _WITHOUT
    serving = {row.role for row in rows if row.is_serving}
    # For each service, a clause on what follows if one of its replicas is down.
    effects = {
        role: "another replica serves" if role in serving else f"meanwhile {effect_without[role]}"
        for role in Role
    }
    addresses_by_outage = defaultdict(list)
    for row in rows:
        if row.outage:
            addresses_by_outage[row.outage].append(row.address)
    for outage, addresses in addresses_by_outage.items():
        if outage.dependency is _LOGIN:
            yield _login_finding(addresses)
            continue
        effect = effects[outage.dependency.role]
        if outage.dependency.only_writes:
            effect = (
                f"meanwhile copies of segments{'' if has_no_nodes else ' and diskless writes'} wait"
            )
        yield _outage_finding(outage, addresses, effect)
    for row in (row for row in rows if not row.outage):
        role, address = row.role, row.address
        subject, name = f"{role} at {address}", f"the {role} service at {address}"
        if row.state not in (State.SERVING, State.NOT_NEEDED):
            yield FindingCode.SERVICE_DOWN.found(
                subject,
                f"{name} is down: {row.error or row.state}",
                (
                    f"{effects[role]}. Start it, or check its log{_DEPENDENCY.get(role, '')}. If "
                    f"the address is wrong, set `{role.option}`"
                ),
            )
        elif row.error:
            yield FindingCode.STORE_REFUSED.found(
                subject, f"{name} reports an error: {row.error}", ""
            )


def _login_finding(addresses: Sequence[str]) -> Finding:
    return FindingCode.DATABASE_LOGIN_REFUSED.found(
        _LOGIN.subject,
        f"the metadata service at {', '.join(addresses)} cannot log in to {_LOGIN.name}",
        "it serves only while its open connections last. The line probe_failed in its log has the error. Correct its"
        " password file, its IAM policy or the role; a password in the DSN or PGPASSWORD also needs a restart",
    )


def _outage_finding(outage: Outage, addresses: Sequence[str], effect: str) -> Finding:
    """Returns the finding for a dependency that the replicas at `addresses` cannot use.

    `effect` is a clause on what does not work meanwhile.
    """
    dependency = outage.dependency
    action = (
        f"Check {dependency.name} and the network to it"
        if outage.trouble is Trouble.SILENT
        else f"The line probe_failed in the {dependency.role} service's log has the error"
    )
    return FindingCode.SERVICE_DOWN.found(
        dependency.subject,
        (
            f"{dependency.name} is unavailable to the {dependency.role} service at "
            f"{', '.join(addresses)}: it {outage.predicate}"
        ),
        f"{effect}. {action}; the service resumes by itself",
    )


def broker_findings(rows: Sequence[BrokerState]) -> Iterator[Finding]:
    """Yields a finding for each broker that is down or does not answer."""
    for row in rows:
        broker_id = row.broker_id
        name = f"broker {broker_id}"
        if not row.alive:
            remedy = (
                f"start it. If it is gone for good, run `aquifer brokers drain {broker_id} --apply`"
                f" and then `aquifer brokers remove {broker_id}`"
            )
            if row.stateless:
                remedy = "start any broker in its place; a stateless broker's id never returns"
            yield FindingCode.BROKER_DOWN.found(name, f"{name} is down", remedy)
        elif not row.kafka_reachable or row.log_service_state not in (None, State.SERVING):
            yield FindingCode.BROKER_DOWN.found(
                name,
                f"{name} does not answer: {row.error or 'not serving'}",
                "check its log, and that its advertised addresses can be reached from here",
            )


def unaudited_findings(rows: Sequence[BrokerState]) -> Iterator[Finding]:
    """Yields a finding if running brokers have no log service, through which the audit asks about their partitions."""
    if ids := [str(row.broker_id) for row in rows if row.alive and not row.log_service_address]:
        yield FindingCode.CHECK_SKIPPED.found(
            "brokers",
            "hanging transactions and lost offsets are not looked for on brokers without remote storage:"
            f" {', '.join(ids)}",
            "set remote.log.storage.enable=true there, which tiers no topic by itself",
        )


def failed_check(what: str, role: Role, error: AquiferError) -> Finding:
    """Returns the finding for a check that failed. Its subject is the service that was asked."""
    is_mismatch = error.reason is ErrorReason.CLUSTER_MISMATCH
    code = FindingCode.CLUSTER_MISMATCH if is_mismatch else FindingCode.CHECK_FAILED
    return code.found(role.value, f"{what}: {error.message}", "")
