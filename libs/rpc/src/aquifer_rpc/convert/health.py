"""Converts findings, gaps and the reports of service replicas (instances) to and from protobuf."""

from collections.abc import Iterable

from aquifer.common.v1 import health_pb2 as pb
from aquifer.metadata.v1.roster_service_pb2 import ProcessLoad, ServiceReplica
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.health.findings import Finding, Severity
from aquifer_core.health.roster import Callee, Load, Replica
from aquifer_core.upgrade import previous_release


def gap_to_pb(value: Gap) -> pb.Gap:
    return pb.Gap(**value._asdict())


def gap_from_pb(message: pb.Gap) -> Gap:
    return Gap(message.partition, message.start_offset, message.end_offset, message.accepted)


def finding_to_pb(value: Finding) -> pb.Finding:
    """Converts a finding. The message keeps only the first of the finding's partitions."""
    message = pb.Finding(
        code=value.code,
        severity=value.severity,
        subject=value.subject,
        cause=value.cause,
        remedy=value.remedy,
    )
    if value.partitions:
        message.partition.topic, message.partition.partition = value.partitions[0]
    return message


def finding_from_pb(message: pb.Finding) -> Finding:
    """Converts a finding. An unknown severity counts as an error."""
    partition = message.partition
    return Finding(
        code=message.code,
        severity=Severity.WARNING if message.severity == Severity.WARNING else Severity.ERROR,
        subject=message.subject,
        cause=message.cause,
        remedy=message.remedy,
        partitions=((partition.topic, partition.partition),) if partition.topic else (),
    )


def replica_to_pb(value: Replica) -> ServiceReplica:
    unreachable_peers = [pb.UnreachablePeer(**peer._asdict()) for peer in value.unreachable]
    return ServiceReplica(
        service=value.service,
        name=value.name,
        host=value.host,
        addresses=value.addresses,
        zone=value.zone,
        state=value.state,
        unreachable=unreachable_peers,
        reported_ago_ms=value.reported_ago_ms,
        is_replaced=value.is_replaced,
        version=value.version,
        level=value.level,
        load=ProcessLoad(**value.load._asdict()),
    )


def replica_from_pb(message: ServiceReplica) -> Replica:
    return Replica(
        service=message.service,
        name=message.name,
        host=message.host,
        addresses=tuple(message.addresses),
        zone=message.zone,
        state=message.state,
        unreachable=callees_from_pb(message.unreachable),
        reported_ago_ms=message.reported_ago_ms,
        is_replaced=message.is_replaced,
        version=message.version,
        level=message.level or previous_release.LEVEL,
        load=Load(*(getattr(message.load, name) for name in Load._fields)),
    )


def callees_from_pb(messages: Iterable[pb.UnreachablePeer]) -> tuple[Callee, ...]:
    return tuple(Callee(peer.service, peer.address, peer.cause) for peer in messages)
