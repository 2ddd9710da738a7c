"""Translates the properties of Java's admin client, producer and consumer for librdkafka, apart from security.

A key that is not named here is the same in both, or is refused by librdkafka.
"""

import re
from collections.abc import Mapping
from typing import Final

NOT_IDEMPOTENT: Final = frozenset({("acks", "0"), ("acks", "1"), ("retries", "0")})
"""With one of these Java's producer turns idempotence off, and librdkafka's would refuse to start."""

_RENAMED: Final = {
    "fetch.max.wait.ms": "fetch.wait.max.ms",
    "max.request.size": "message.max.bytes",
}
_SOCKET_BUFFERS: Final = ("send.buffer.bytes", "receive.buffer.bytes")
_JAVA_ONLY: Final = re.compile(
    r"""
    default\.api\.timeout\.ms | max\.block\.ms | bootstrap\.resolve\.timeout\.ms
    | socket\.connection\.setup\.timeout\.max\.ms | metadata\.(max\.idle\.ms|cluster\.check\.enable)
    | (key|value)\.(de)?serializer | (schema\.registry|basic\.auth|bearer\.auth)\..+
    | metric\.reporters | metrics\.(num\.samples|recording\.level|sample\.window\.ms) | auto\.include\.jmx\.reporter
    | buffer\.memory(\.allocation\.strategy)? | compression\.(gzip|lz4|zstd)\.level
    | partitioner\.(adaptive\.partitioning\.enable|availability\.timeout\.ms|rack\.aware)
    | exclude\.internal\.topics | internal\.throw\.on\.fetch\.stable\.offset\.unsupported
    | share\.acquire\.mode | transaction\.two\.phase\.commit\.enable
    """,
    re.VERBOSE,
)
_JAVA_CODE: Final = ("interceptor.classes", "partitioner.class")
_OF_GROUP_MEMBERS: Final = re.compile(
    r"""
    group\.(id|instance\.id|protocol|remote\.assignor) | partition\.assignment\.strategy
    | session\.timeout\.ms | heartbeat\.interval\.ms | max\.poll\.(records|interval\.ms)
    | enable\.auto\.commit | auto\.(commit\.interval\.ms|offset\.reset) | share\.acknowledgement\.mode
    """,
    re.VERBOSE,
)


def for_librdkafka(properties: Mapping[str, str]) -> dict[str, str]:
    """The properties under librdkafka's names, without those that only tune Java's client."""
    found = {}
    for key, value in properties.items():
        if key in _SOCKET_BUFFERS:
            found[f"socket.{key}"] = "0" if value == "-1" else value  # the system's default
        elif key == "partitioner.ignore.keys" and value.lower() in ("true", "false"):
            found |= {"partitioner": "random"} if value.lower() == "true" else {}
        elif not is_java_only(key) and (value or key not in _JAVA_CODE):
            found[_RENAMED.get(key, key)] = value
    if not NOT_IDEMPOTENT.isdisjoint(found.items()):
        found.setdefault("enable.idempotence", "false")
    return found


def without_membership(properties: Mapping[str, str]) -> dict[str, str]:
    """An application's file configures its consumer group, which no command joins."""
    return {key: value for key, value in properties.items() if not _OF_GROUP_MEMBERS.fullmatch(key)}


def is_java_only(key: str) -> bool:
    """Whether a property only tunes Java's client, and is skipped."""
    return bool(_JAVA_ONLY.fullmatch(key))
