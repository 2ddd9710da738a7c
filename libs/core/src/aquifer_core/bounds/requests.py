"""Limits on the size of Kafka requests and responses, whatever their API."""

from typing import Final

from aquifer_core.bounds.bound import Bound

_SPLIT: Final = "Split the request."
_ASK_FOR_LESS: Final = "Ask for less in one request."

REQUEST_ELEMENTS: Final = Bound("Elements of a request", 200_000, "elements", _SPLIT)
"""The items of all arrays, nested ones included, and tagged fields."""

COSTLY_REQUEST_ELEMENTS: Final = Bound("Elements of a costly request", 50_000, "elements", _SPLIT)
"""For APIs such as Produce, where each element is much work and no client names a whole cluster."""

REQUEST_FIELD_BYTES: Final = Bound("Size of a request without its data", 16 << 20, "bytes", _SPLIT)
"""Data is what the protocol types as records or bytes, such as a group member's assignment."""

AUTO_CREATED_TOPICS: Final = Bound(
    "Topics created by one Metadata request", 1_000, "topics", "Ask again for the others."
)

FETCH_SESSION_PARTITIONS: Final = Bound(
    "Partitions in the fetch sessions of a broker",
    100_000,
    "partitions",
    "Spread the consumers over more brokers.",
)
"""Each takes about 1 KB. A consumer beyond it is served without a session."""

RESPONSE_ELEMENTS: Final = Bound("Elements of a response", 3_000_000, "elements", _ASK_FOR_LESS)
"""Fetch responses are exempt, and so are the partitions of Metadata, which are encoded ahead."""

RESPONSE_BYTES: Final = Bound("Size of a response", 100_000_000, "bytes", _ASK_FOR_LESS)
"""librdkafka accepts no more by default. `fetch.max.bytes` limits records instead."""

DESCRIBED_CONFIG_BYTES: Final = Bound(
    "Configs in one DescribeConfigs response",
    90_000_000,
    "bytes",
    "Ask for fewer resources or keys.",
)

UNREAD_RESPONSE_BYTES: Final = Bound(
    "Unread responses",
    128 << 20,
    "bytes",
    "Read responses sooner, or raise aquifer.response.max.bytes.",
)
"""The limit applies to one user on one host, does not count records, and is a quarter of
`aquifer.response.max.bytes`.
"""
