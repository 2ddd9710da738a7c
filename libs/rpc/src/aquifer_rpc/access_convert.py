"""Converts ACLs and SCRAM credentials to and from protobuf."""

from dataclasses import asdict, fields

from aquifer.metadata.v1 import access_control_service_pb2 as pb
from aquifer_core.cluster_metadata.access import Acl, ScramCredential


def acl_to_pb(acl: Acl) -> pb.Acl:
    """The message of an ACL."""
    return pb.Acl(**acl._asdict())


def acl_from_pb(message: pb.Acl) -> Acl:
    """The ACL of a message."""
    return Acl._make(getattr(message, name) for name in Acl._fields)


def credential_to_pb(credential: ScramCredential) -> pb.ScramCredential:
    """The message of a credential."""
    return pb.ScramCredential(**asdict(credential))


def credential_from_pb(message: pb.ScramCredential) -> ScramCredential:
    """The credential of a message."""
    return ScramCredential(
        **{each.name: getattr(message, each.name) for each in fields(ScramCredential)}
    )
