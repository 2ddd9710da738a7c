"""Limits of groups, offsets and transactions."""

from typing import Final

from aquifer_core.bounds.bound import Bound

_MIB: Final = 1 << 20
_SHORTER: Final = "Choose a shorter one."
_SPLIT_GROUP: Final = "Use fewer members or topics, or split the group."
_SPLIT_TRANSACTION: Final = "Use smaller transactions."
_SIMPLER_REGEX: Final = "Simplify the expression, or subscribe by name."

# A PostgreSQL index entry holds 2,704 bytes. A group id shares one with a topic name, and one with a transactional id.
GROUP_ID: Final = Bound("Length of a group id", 2_400, "bytes", _SHORTER)
TRANSACTIONAL_ID: Final = Bound("Length of a transactional id", 1_024, "bytes", _SHORTER)
TRANSACTIONAL_AND_GROUP_ID: Final = Bound(
    "Length of a transactional id and a group id together", 2_660, "bytes", "Choose shorter ids."
)

MEMBER_NAME: Final = Bound(
    "Length of a group member's id, instance id, rack, client id or protocol name",
    2_048,
    "bytes",
    _SHORTER,
)
SUBSCRIBED_NAME: Final = Bound(
    "Length of a subscribed topic name", 2_048, "characters", "No topic has such a name."
)
MEMBER_PROTOCOLS: Final = Bound(
    "Protocols of a classic member", 100, "protocols", "Configure fewer assignors."
)
PROTOCOL_METADATA: Final = Bound(
    "Metadata of a classic member's protocol", 4 * _MIB, "bytes", "Subscribe to fewer topics."
)
CLASSIC_GROUP: Final = Bound("Size of a classic group", 64 * _MIB, "bytes", _SPLIT_GROUP)
CONVERTED_GROUP: Final = Bound(
    "Subscriptions and assignments of a classic group that becomes a consumer group",
    4 * _MIB,
    "bytes",
    "Stop the classic members first.",
)
GROUP_SUBSCRIPTIONS: Final = Bound(
    "Members and subscriptions of a consumer or share group", 16 * _MIB, "bytes", _SPLIT_GROUP
)
STORED_GROUP: Final = Bound(
    "Stored size of a consumer or share group", 4_100_000, "bytes", _SPLIT_GROUP
)
COORDINATOR_MEMORY: Final = Bound(
    "Memory of the groups on a coordinator",
    256 * _MIB,
    "bytes",
    "Delete unused groups, or add brokers.",
)

REGEX_LENGTH: Final = Bound("Length of a subscription regex", 16_384, "characters", _SIMPLER_REGEX)
REGEX_EXPANSIONS: Final = Bound(
    "Counted repetitions and Unicode classes in a subscription regex", 200, "uses", _SIMPLER_REGEX
)
REGEX_PROGRAM: Final = Bound(
    "Compiled size of a subscription regex", 20_000, "instructions", _SIMPLER_REGEX
)
REGEX_MATCHING: Final = Bound(
    "CPU time to match a new regex against all topics", 2_000, "ms", _SIMPLER_REGEX
)
GROUP_REGEXES: Final = Bound(
    "Different regex subscriptions in a group", 32, "subscriptions", "Let members share a regex."
)

OFFSET_COMMIT: Final = Bound(
    "Size of an offset commit", 4_100_000, "bytes", "Commit fewer partitions at a time."
)
OFFSET_FETCH: Final = Bound(
    "Offsets in one OffsetFetch response", 128 * _MIB, "bytes", "Ask for fewer groups at a time."
)

SHARE_SESSION_PARTITIONS: Final = Bound(
    "Partitions in a share session", 20_000, "partitions", "Subscribe to fewer topics."
)
SHARE_PARTITIONS: Final = Bound(
    "Partitions in all share sessions of a broker", 200_000, "partitions", "Add brokers."
)
DELIVERY_RANGES: Final = Bound(
    "Ranges of records with different delivery states in a share partition",
    20_000,
    "ranges",
    "Acknowledge the oldest records first.",
)

# With the 33 bytes that record where it ended in each partition, a transaction fits a 4 MiB message.
TRANSACTION_PARTITIONS: Final = Bound(
    "Size of a transaction's partition list", 2_250_000, "bytes", _SPLIT_TRANSACTION
)
TRANSACTION_OFFSETS: Final = Bound(
    "Offsets pending in a transaction", 100_000, "offsets", _SPLIT_TRANSACTION
)

_HEX_MARKER: Final = "\x01aquifer-hex:"


def stored_id_bytes(name: str) -> int:
    """The length of an id in PostgreSQL, which holds text with NUL in hexadecimal after a marker."""
    size_bytes = len(name.encode())
    is_hex = "\0" in name or name.startswith(_HEX_MARKER)
    return len(_HEX_MARKER) + 2 * size_bytes if is_hex else size_bytes
