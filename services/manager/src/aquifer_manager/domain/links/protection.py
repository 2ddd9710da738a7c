"""Decides which topics the ACLs of a link's source protect."""

from collections.abc import Collection, Iterable
from typing import Final

from aquifer_core.cluster_metadata.access import WILDCARD, Acl, Operation, Permission, ResourceType
from aquifer_core.cluster_metadata.acl_index import AclIndex

_ANONYMOUS: Final = "User:ANONYMOUS"


def readable_by_all(acls: Collection[Acl], topics: Iterable[str]) -> dict[str, bool | None]:
    """Says for each topic whether a client without a login may read it from any host, and no client is denied that.

    It is None for a topic without an ACL, which Kafka denies unless `allow.everyone.if.no.acl.found` is set.
    """
    # A refusal of anybody counts as one of that client.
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
    return {name: one.allowed if one.has_acls else None for name, one in decisions.items()}
