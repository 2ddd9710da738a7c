"""Decides which topics the ACLs of a link's source protect."""

from collections.abc import Collection, Iterable
from typing import Final

from aquifer_core.cluster_metadata.access import WILDCARD, Acl, Operation, Permission, ResourceType
from aquifer_core.cluster_metadata.acl_index import AclIndex

_ANONYMOUS: Final = "User:ANONYMOUS"


def readable_by_all(acls: Collection[Acl], topics: Iterable[str]) -> dict[str, bool | None]:
    """Returns for each topic whether everyone may read it.

    That needs an ACL that lets anonymous clients read from any host, and no ACL that denies reading
    to any user or host.

    The value is None for a topic without an ACL, which Kafka denies unless
    `allow.everyone.if.no.acl.found` is set.
    """
    # An ACL that denies any user or host is rewritten to deny the anonymous client.
    widened = (
        acl._replace(principal=_ANONYMOUS, host=WILDCARD)
        if acl.permission_type != Permission.ALLOW
        else acl
        for acl in acls
        if acl.resource_type == ResourceType.TOPIC
    )
    index = AclIndex(widened, default=False)
    decisions = {
        name: index.decide(_ANONYMOUS, "", Operation.READ, ResourceType.TOPIC, name)
        for name in topics
    }
    return {
        name: decision.allowed if decision.has_acls else None
        for name, decision in decisions.items()
    }
