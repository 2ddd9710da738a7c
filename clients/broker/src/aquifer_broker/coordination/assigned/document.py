"""The stored form of a group: JSON. Readers ignore unknown fields."""

import json
from dataclasses import fields
from typing import Any, Final

from aquifer_core.ids import KafkaUuid

from aquifer_broker.coordination.assigned.assignors import PartitionKey, by_topic
from aquifer_broker.coordination.assigned.group import HeartbeatGroup
from aquifer_broker.coordination.assigned.values import GroupType, Member

_FIELDS: Final = tuple(each.name for each in fields(Member))


def encode_group(group: HeartbeatGroup) -> str:
    """Encodes the durable state."""
    members = [{name: getattr(each, name) for name in _FIELDS} for each in group.members.values()]
    values = {
        "type": group.kind,
        "epoch": group.epoch,
        "assignor": group.assignor,
        "inputs": group.inputs,
        "members": members,
    }
    return json.dumps(values, default=_encode_partitions, separators=(",", ":"))


def decode_group(document: str, now_ms: int) -> HeartbeatGroup:
    """Restores a group; its members' sessions restart."""
    values = json.loads(document)
    group = HeartbeatGroup(GroupType(values["type"]), now_ms)
    group.epoch, group.assignor, group.inputs = (
        values["epoch"],
        values["assignor"],
        values["inputs"],
    )
    for stored in values["members"]:
        member = Member(**{name: _decode(stored[name]) for name in _FIELDS if name in stored})
        group.members[member.member_id] = member
    return group


def _encode_partitions(partitions: set[PartitionKey]) -> dict[str, list[int]]:
    return {str(topic_id): numbers for topic_id, numbers in by_topic(partitions).items()}


def _decode(value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    return {(KafkaUuid.parse(topic), each) for topic, numbers in value.items() for each in numbers}
