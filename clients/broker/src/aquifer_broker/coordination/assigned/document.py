"""The stored form of a group: JSON. Readers ignore unknown fields, and give missing ones their default."""

import json
from base64 import b64decode, b64encode
from dataclasses import fields, replace
from typing import Any, Final

import structlog
from aquifer_core.bounds.coordination import STORED_GROUP
from aquifer_core.cluster_metadata.groups import pack_text, unpack_text
from aquifer_core.ids import KafkaUuid

from aquifer_broker.coordination.assigned.assignors import PartitionKey, by_topic
from aquifer_broker.coordination.assigned.group import HeartbeatGroup
from aquifer_broker.coordination.assigned.values import GroupType, Member
from aquifer_broker.coordination.classic.values import GroupRecord, MemberRecord
from aquifer_broker.coordination.limits import check

logger = structlog.get_logger(__name__)

_FIELDS: Final = tuple(field.name for field in fields(Member))
_DEFAULTS: Final = {name: getattr(Member(member_id=""), name) for name in _FIELDS[1:]}
_PACKED_CLASSIC_FROM_BYTES: Final = 64 << 10


def encode_group(group: HeartbeatGroup) -> str:
    """Returns the JSON document of a consumer or share group.

    The group caches each member's text in `encoded`, so only the members in `unencoded` are encoded
    again. A document that is too large for one message is compressed into the field `packed`.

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
            "empty_since_ms": group.empty_since_ms,
        }
    )
    # The members' texts are spliced in before the closing brace of `head`.
    document = f'{head[:-1]},"members":[{",".join(group.encoded.values())}]}}'
    if len(document) > STORED_GROUP.most:
        document = _json({"packed": pack_text(document)})
        check(STORED_GROUP, len(document))
    return document


def encode_classic(group_id: str, record: GroupRecord) -> str:
    """Returns the JSON document of a classic group. May run in a thread.

    A large group is compressed into the field `packed`. If it is still too large, it is stored
    without its members.
    """
    values = _values(record) | {"members": [_classic_member(member) for member in record.members]}
    text = _json(values)
    if len(text) >= _PACKED_CLASSIC_FROM_BYTES:
        text = _json({"packed": pack_text(text)})
    document = f'{{"classic":{text}}}'
    if len(document) <= STORED_GROUP.most:
        return document
    logger.warning("group_members_not_stored", group=group_id[:200], size_bytes=len(document))
    return encode_classic(group_id, replace(record, members=()))


def decode(document: str, now_ms: int) -> HeartbeatGroup | GroupRecord:
    """Restores a group from its document: a classic group as a `GroupRecord`, any other as a `HeartbeatGroup`."""
    values = json.loads(document)
    # Stored by 0.7.0: a classic group together with the fields of an empty consumer group. So the
    # key "classic" decides the type, even if the document has other keys.
    if (classic := values.get("classic")) is None:
        return _heartbeat_group(values, now_ms)
    if "packed" in classic:
        classic = json.loads(unpack_text(classic["packed"]))
    record_fields = _known(GroupRecord, classic)
    record_fields["members"] = tuple(map(_member_record, classic["members"]))
    return GroupRecord(**record_fields)


def _heartbeat_group(values: dict[str, Any], now_ms: int) -> HeartbeatGroup:
    """Restores a consumer or share group from its parsed document, which may be compressed."""
    if "packed" in values:
        values = json.loads(unpack_text(values["packed"]))
    group = HeartbeatGroup(GroupType(values["type"]), now_ms)
    group.epoch = values["epoch"]
    group.assignor = values["assignor"]
    group.inputs = values["inputs"]
    group.empty_since_ms = values.get("empty_since_ms")
    for stored in values["members"]:
        group.add(Member(**{name: _decode(stored[name]) for name in _FIELDS if name in stored}))
    return group


def _values(record: GroupRecord | MemberRecord) -> dict[str, Any]:
    return {field.name: getattr(record, field.name) for field in fields(record)}


def _known(kind: type[GroupRecord | MemberRecord], values: dict[str, Any]) -> dict[str, Any]:
    return {field.name: values[field.name] for field in fields(kind) if field.name in values}


def _classic_member(member: MemberRecord) -> dict[str, Any]:
    return _values(member) | {
        "protocols": [(name, b64encode(data).decode()) for name, data in member.protocols],
        "assignment": b64encode(member.assignment).decode(),
    }


def _member_record(stored: dict[str, Any]) -> MemberRecord:
    values = _known(MemberRecord, stored)
    values["protocols"] = tuple((name, b64decode(data)) for name, data in stored["protocols"])
    values["assignment"] = b64decode(stored["assignment"])
    return MemberRecord(**values)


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
    return {(topic_id, number) for topic_id, numbers in topics for number in numbers}
