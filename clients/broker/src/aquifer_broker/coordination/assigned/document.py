"""The stored form of a group: JSON. Readers ignore unknown fields, and give missing ones their default."""

import json
from dataclasses import fields
from typing import Any, Final

from aquifer_core.bounds.coordination import STORED_GROUP
from aquifer_core.cluster_metadata.groups import pack_text, unpack_text
from aquifer_core.ids import KafkaUuid

from aquifer_broker.coordination.assigned.assignors import PartitionKey, by_topic
from aquifer_broker.coordination.assigned.group import HeartbeatGroup
from aquifer_broker.coordination.assigned.values import GroupType, Member
from aquifer_broker.coordination.limits import check

_FIELDS: Final = tuple(each.name for each in fields(Member))
_DEFAULTS: Final = {name: getattr(Member(member_id=""), name) for name in _FIELDS[1:]}


def encode_group(group: HeartbeatGroup) -> str:
    """Encodes the durable state, reusing the text of unchanged members.

    A document that is too large for one message is compressed into the field `packed`.

    Raises:
        GroupLimitError: It is too large even then.
    """
    for member_id in group.unencoded:
        if (member := group.members.get(member_id)) is None:
            group.encoded.pop(member_id, None)
        else:
            group.encoded[member_id] = _encode_member(member)
    group.unencoded.clear()
    head = _json(
        {
            "type": group.kind,
            "epoch": group.epoch,
            "assignor": group.assignor,
            "inputs": group.inputs,
        }
    )
    document = f'{head[:-1]},"members":[{",".join(group.encoded.values())}]}}'
    if len(document) > STORED_GROUP.most:
        document = _json({"packed": pack_text(document)})
        check(STORED_GROUP, len(document))
    return document


def decode_group(document: str, now_ms: int) -> HeartbeatGroup:
    """Restores a group; its members' sessions restart."""
    values = json.loads(document)
    if "packed" in values:
        values = json.loads(unpack_text(values["packed"]))
    group = HeartbeatGroup(GroupType(values["type"]), now_ms)
    group.epoch, group.assignor, group.inputs = (
        values["epoch"],
        values["assignor"],
        values["inputs"],
    )
    for stored in values["members"]:
        group.add(Member(**{name: _decode(stored[name]) for name in _FIELDS if name in stored}))
    return group


def _encode_member(member: Member) -> str:
    values = ((name, getattr(member, name)) for name in _FIELDS)
    return _json({name: value for name, value in values if value != _DEFAULTS.get(name)})


def _json(value: object) -> str:
    return json.dumps(value, default=_encode_partitions, separators=(",", ":"))


def _encode_partitions(partitions: set[PartitionKey]) -> dict[str, list[int]]:
    return {str(topic_id): numbers for topic_id, numbers in by_topic(partitions).items()}


def _decode(value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    topics = ((KafkaUuid.parse(topic), numbers) for topic, numbers in value.items())
    return {(topic_id, each) for topic_id, numbers in topics for each in numbers}
