"""Finds the topics that the members of a source's groups read, whether or not they have committed an offset."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final

from aquifer_client.kafka.brokers import Address
from aquifer_core.text.escaping import shortened

from aquifer_manager.adapters.links.source import Source, refusal

_GROUPS_PER_REQUEST: Final = 100
_IGNORED_ERRORS: Final = (
    "group_id_not_found",
    "group_authorization_failed",  # OffsetFetch reports that.
    "topic_authorization_failed",  # The group reads a topic that the link cannot copy.
)


async def assigned_topics(
    source: Source, coordinator: Address, listed: Sequence[Any]
) -> set[tuple[str, str]]:
    """Returns a pair of group and topic for each topic that a member of the `listed` groups reads.

    `listed` has rows of the coordinator's response to ListGroups. Each type of group is described
    by a request of its own. Classic groups that are not consumers are skipped.
    """
    found: set[tuple[str, str]] = set()
    by_request = defaultdict(list)  # The name of a describe request -> the ids of its groups.
    for row in listed:
        if (kind := type_of(row)) in ("consumer", "share", "streams"):
            by_request[f"{kind}_group_describe"].append(row.group_id)
        elif row.protocol_type == "consumer":
            by_request["describe_groups"].append(row.group_id)
    for request, names in by_request.items():
        ids_field = "groups" if request == "describe_groups" else "group_ids"
        for start in range(0, len(names), _GROUPS_PER_REQUEST):
            fields = {ids_field: names[start : start + _GROUPS_PER_REQUEST]}
            response = await source.ask(
                coordinator, request, include_authorized_operations=False, **fields
            )
            for group in response.groups:
                code = group.error_code
                if code and code.name not in _IGNORED_ERRORS:
                    raise refusal(f"DescribeGroups of {shortened(group.group_id)!r}", code)
                for member in group.members:
                    topics = _topics(group, member, request)
                    found.update((group.group_id, topic) for topic in topics)
    return found


def type_of(listed: Any) -> str:
    """The type of a group in a response to ListGroups."""
    return str(getattr(listed, "group_type", "classic")).lower()


def _topics(group: Any, member: Any, request: str) -> set[str]:
    """Returns the topics that a group's member reads. `request` names the request that described it."""
    if request == "streams_group_describe":
        parts = group.topology.subtopologies if group.topology else None
        return {topic for part in parts or () for topic in part.source_topics}
    if request != "describe_groups":  # The group is of type `consumer` or `share`.
        assigned = (topic.topic_name for topic in member.assignment.topic_partitions)
        return {*member.subscribed_topic_names, *assigned}
    # Imported on use: kio would slow down the start of every manager.
    from aquifer_client.kafka.assignments import assigned_partitions  # noqa: PLC0415

    return {topic for topic, _ in assigned_partitions(member.member_assignment)}
