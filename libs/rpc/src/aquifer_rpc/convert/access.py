"""Converts ACLs, SCRAM credentials and client quotas to and from protobuf."""

from dataclasses import asdict

from aquifer.metadata.v1 import access_control_service_pb2 as pb
from aquifer_core.cluster_metadata.access import Acl, ScramCredential
from aquifer_core.cluster_metadata.quotas import QuotaKey


def acl_to_pb(acl: Acl) -> pb.Acl:
    return pb.Acl(**acl._asdict())


def acl_from_pb(message: pb.Acl) -> Acl:
    return Acl._make(getattr(message, name) for name in Acl._fields)


def credential_to_pb(credential: ScramCredential) -> pb.ScramCredential:
    return pb.ScramCredential(**asdict(credential))


def credential_from_pb(message: pb.ScramCredential) -> ScramCredential:
    return ScramCredential(
        name=message.name,
        mechanism=message.mechanism,
        iterations=message.iterations,
        salt=message.salt,
        stored_key=message.stored_key,
        server_key=message.server_key,
    )


def quota_to_pb(key: QuotaKey, bytes_per_s: float | None) -> pb.ClientQuota:
    """The message of a quota, or of its removal."""
    return pb.ClientQuota(**key._asdict(), bytes_per_second=bytes_per_s)


def quota_key_from_pb(message: pb.ClientQuota) -> QuotaKey:
    return QuotaKey(
        message.quota_type,
        message.user if message.HasField("user") else None,
        message.client_id if message.HasField("client_id") else None,
    )
