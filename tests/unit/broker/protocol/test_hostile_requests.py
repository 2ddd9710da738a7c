"""Requests that could crash the process, and requests from newer clients."""

import struct

import pytest
from aquifer_broker.protocol.codec import (
    LongRequestError,
    MalformedRequestError,
    RequestTooLargeError,
    decode,
)
from aquifer_broker.protocol.versions import ApiKey
from aquifer_core.bounds.requests import (
    COSTLY_REQUEST_ELEMENTS,
    REQUEST_ELEMENTS,
    REQUEST_FIELD_BYTES,
)

HUGE = struct.pack(">i", 2**31 - 1)
COMPACT_HUGE = b"\xff\xff\xff\xff\x0f"


def request(api_key: ApiKey, version: int, body: bytes, tags: bytes = b"") -> memoryview:
    header = struct.pack(">hhih", api_key, version, 7, 6) + b"client"
    return memoryview(header + tags + body)


@pytest.mark.parametrize(
    "frame",
    [
        request(ApiKey.METADATA, 1, HUGE),
        request(ApiKey.METADATA, 12, COMPACT_HUGE, b"\0"),
        request(ApiKey.LIST_GROUPS, 4, COMPACT_HUGE, b"\0"),
        request(ApiKey.OFFSET_FETCH, 1, b"\0\1g" + struct.pack(">i", 1) + b"\0\1t" + HUGE),
        request(ApiKey.DELETE_TOPICS, 1, struct.pack(">i", 100_000) + bytes(50)),
    ],
    ids=["legacy", "compact", "strings", "nested", "more than there is"],
)
def test_an_array_longer_than_its_request_is_refused(frame: memoryview) -> None:
    with pytest.raises(MalformedRequestError, match="bytes remain"):
        decode(frame)


def test_out_of_range_time_is_rejected() -> None:
    body = b"\0\1g" + struct.pack(">i", -1) + b"\0\0" + struct.pack(">q", 2**63 - 1) + bytes(4)
    with pytest.raises(MalformedRequestError):
        decode(request(ApiKey.OFFSET_COMMIT, 2, body))


def test_tagged_fields_that_are_not_known_are_ignored() -> None:
    """A version may gain tagged fields at any time; readers must skip unknown ones (KIP-482)."""
    unknown = b"\2\x21\3abc\xb0\x40\1x"
    fetch = struct.pack(">iiiibii", -1, 1, 1, 100, 0, 0, -1)
    partition = struct.pack(">iiqiqi", 5, -1, 9, -1, -1, 100) + unknown
    body = fetch + b"\2\2t\2" + partition + unknown + b"\1\1" + b"\2\0\4\4abc\x21\1x"
    decoded = decode(request(ApiKey.FETCH, 12, body, tags=unknown))
    assert decoded.client_id == "client"
    assert decoded.body.cluster_id == "abc"
    (asked,) = decoded.body.topics[0].partitions
    assert (asked.partition, asked.fetch_offset, asked.partition_max_bytes) == (5, 9, 100)


def varint(value: int) -> bytes:
    return bytes([value]) if value < 128 else bytes([value % 128 + 128]) + varint(value // 128)


def tags(count: int) -> bytes:
    return varint(count) + b"\x21\0" * count


def fetch_with_replica_state(state: bytes, size: int) -> memoryview:
    fixed = struct.pack(">iiibii", 1, 1, 100, 0, 0, -1)
    return request(ApiKey.FETCH, 15, fixed + b"\1\1\1" + b"\1\1" + varint(size) + state, b"\0")


def producers_of(*partition_counts: int) -> memoryview:
    topics = [b"\2t" + varint(count + 1) + bytes(4 * count) + b"\0" for count in partition_counts]
    body = varint(len(topics) + 1) + b"".join(topics) + b"\0"
    return request(ApiKey.DESCRIBE_PRODUCERS, 0, body, b"\0")


def test_nested_elements_count_together() -> None:
    half = REQUEST_ELEMENTS.most // 2
    assert decode(producers_of(half - 1, half - 1)).elements == REQUEST_ELEMENTS.most
    with pytest.raises(RequestTooLargeError, match=REQUEST_ELEMENTS.name) as refused:
        decode(producers_of(half - 1, half))
    assert refused.value.correlation_id == 7


def test_produce_has_a_lower_limit() -> None:
    frame = request(ApiKey.PRODUCE, 9, b"", tags(COSTLY_REQUEST_ELEMENTS.most + 1))
    with pytest.raises(RequestTooLargeError, match=COSTLY_REQUEST_ELEMENTS.name):
        decode(frame)


def test_a_long_request_is_left_to_a_caller_that_has_time() -> None:
    assert decode(producers_of(9), quick_elements=10).elements == 10
    with pytest.raises(LongRequestError):
        decode(producers_of(10), quick_elements=10)


def test_tagged_fields_count_wherever_they_are() -> None:
    many = tags(REQUEST_ELEMENTS.most + 1)
    state = struct.pack(">iq", 3, 4) + many
    for frame in (
        request(ApiKey.LIST_GROUPS, 3, b"\0", many),
        request(ApiKey.LIST_GROUPS, 3, many, b"\0"),
        fetch_with_replica_state(state, len(state)),
    ):
        with pytest.raises(RequestTooLargeError, match=REQUEST_ELEMENTS.name):
            decode(frame)


def test_unknown_tags_inside_a_known_one_are_ignored() -> None:
    state = struct.pack(">iq", 3, 4) + tags(200)
    decoded = decode(fetch_with_replica_state(state, len(state))).body.replica_state
    assert (decoded.replica_id, decoded.replica_epoch) == (3, 4)


@pytest.mark.parametrize("size", [0, 12, 14])
def test_a_known_tag_of_the_wrong_size_is_refused(size: int) -> None:
    with pytest.raises(MalformedRequestError, match="declared size"):
        decode(fetch_with_replica_state(struct.pack(">iq", 3, 4) + bytes(2), size))


def test_strings_are_limited_and_data_is_not() -> None:
    large = varint(REQUEST_FIELD_BYTES.most + 1) + bytes(REQUEST_FIELD_BYTES.most)
    with pytest.raises(RequestTooLargeError, match=REQUEST_FIELD_BYTES.name):
        decode(request(ApiKey.DELETE_GROUPS, 2, b"\2" + large + b"\0", b"\0"))
    token = decode(request(ApiKey.SASL_AUTHENTICATE, 2, large + b"\0", b"\0")).body.auth_bytes
    assert len(token) == REQUEST_FIELD_BYTES.most
