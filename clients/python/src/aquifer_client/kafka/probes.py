"""Finds out whether a cluster's ACLs hide resources from a user.

Kafka's listings silently omit what the user may not describe, but a request for a specific name is
refused. So these functions ask about sample names.
"""

from contextlib import suppress
from typing import Any, Final

from aquifer_core.cluster_metadata.access import CLUSTER_NAME, ResourceType
from aquifer_core.errors import InvalidRequestError
from aquifer_core.text.patterns import alternatives

from aquifer_client.kafka.brokers import Ask

SAMPLE: Final = "aquifer-link-probe"
"""Appended to the literal prefix of a pattern, to make a name that no ACL mentions."""

_MAX_NAMES: Final = 1_000
_ANY: Final = 1


async def hides_groups(ask: Ask, pattern: str) -> bool:
    """Returns whether ListGroups may omit groups that match a pattern.

    That is so if the user is denied a sample group of the pattern, and may not describe the cluster
    either. ListGroups omits nothing for a user who may describe the cluster.

    `ask` sends a request to any broker.
    """
    groups = [{"group_id": name, "topics": ()} for name in samples(pattern or ".*")]
    response = await ask("offset_fetch", groups=groups, require_stable=False)
    if not any(map(is_denied, response.groups)):
        return False
    # DescribeAcls tests the right to describe the cluster. It is sent only when needed, because
    # Kafka logs its refusal as an error.
    with suppress(InvalidRequestError):  # The cluster has no such request, and so no ACLs.
        response = await ask(
            "describe_acls",
            resource_type_filter=ResourceType.CLUSTER.value,
            resource_name_filter=CLUSTER_NAME,
            pattern_type_filter=_ANY,
            principal_filter=f"User:{SAMPLE}",
            host_filter=None,
            operation=_ANY,
            permission_type=_ANY,
        )
        return bool(response.error_code.name == "cluster_authorization_failed")
    return False


def is_denied(group: Any) -> bool:
    """Whether a group of an OffsetFetch response is one that the user may not describe."""
    return bool(group.error_code.name == "group_authorization_failed")


def samples(pattern: str) -> dict[str, bool]:
    """Returns a name to probe for each `|` alternative of a regular expression.

    A literal alternative gives itself, and maps to True. Any other gives its literal prefix
    followed by `SAMPLE`, and maps to False. An empty alternative gives no name. For example,
    `orders|app-.*` gives `{"orders": True, "app-aquifer-link-probe": False}`.
    """
    names: dict[str, bool] = {}
    for part in list(alternatives(pattern))[:_MAX_NAMES]:
        if not part.is_name:
            names[part.start + SAMPLE] = False
        elif part.start:
            names[part.start] = True
    return names
