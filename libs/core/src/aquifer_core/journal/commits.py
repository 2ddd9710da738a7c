"""Commits and their results. They are packed, because a coordinator reads tens of thousands a second."""

import struct
from collections.abc import Iterable
from enum import IntEnum
from itertools import starmap
from typing import Final, NamedTuple

from aquifer_core.errors import InvalidRequestError
from aquifer_core.journal.logs import KEY_BYTES, LogKey
from aquifer_core.journal.placeholder import PLACEHOLDER_BYTES
from aquifer_core.tuples import from_fields

_COMMIT: Final = struct.Struct(f">{KEY_BYTES}s{PLACEHOLDER_BYTES}s?40s??")
_RESULT: Final = struct.Struct(">hqqq")


class Code(IntEnum):
    """The Kafka error codes that a coordinator returns, apart from those of the producer state checks."""

    EARLY = -2
    """Aquifer's own code: the commit has arrived too early to be decided. Nothing is recorded, so send it again."""
    NONE = 0
    UNKNOWN_TOPIC_OR_PARTITION = 3
    REQUEST_TIMED_OUT = 7
    NOT_ENOUGH_REPLICAS = 19
    INVALID_PRODUCER_EPOCH = 47
    INVALID_PRODUCER_ID_MAPPING = 49
    KAFKA_STORAGE_ERROR = 56
    TRANSACTION_ABORTABLE = 120


class Commit(NamedTuple):
    """A request to the coordinator to assign offsets to a batch that is stored in a WAL file.

    Attributes:
        has_predecessor: The producer's previous batch had no result yet. An idempotent batch must
            then continue the sequence.
        predecessor: The encoded coordinates (place in a WAL file) of that previous batch.
        log_append_time: The coordinator's clock gives the timestamp.
        is_last_try: The sender will not wait for a predecessor any longer.
    """

    key: LogKey
    placeholder: bytes
    has_predecessor: bool = False
    predecessor: bytes = b""
    log_append_time: bool = False
    is_last_try: bool = False


class Result(NamedTuple):
    """The outcome of a commit or marker, with the fields of a Produce response."""

    error_code: int
    base_offset: int = -1
    log_append_time_ms: int = -1
    log_start_offset: int = -1


class EndRequest(NamedTuple):
    """A request to write a transaction's markers.

    No batch of the transaction has a producer epoch below `batch_epoch`.
    """

    producer_id: int
    producer_epoch: int
    coordinator_epoch: int
    batch_epoch: int
    commit: bool


def encode_commits(commits: Iterable[Commit]) -> bytes:
    """Packs commits into the bytes field of a `CommitBatches` request."""
    return b"".join(starmap(_COMMIT.pack, commits))


def decode_commits(data: bytes) -> list[Commit]:
    """Inverts `encode_commits`; raises `InvalidRequestError`."""
    if len(data) % _COMMIT.size:
        raise InvalidRequestError(f"commits take {_COMMIT.size} bytes each; got {len(data)} bytes")
    return list(map(from_fields(Commit), _COMMIT.iter_unpack(data)))


def encode_results(results: Iterable[Result]) -> bytes:
    """Packs results into the bytes field of a `CommitBatches` or `WriteMarkers` response."""
    return b"".join(starmap(_RESULT.pack, results))


def decode_results(data: bytes) -> list[Result]:
    """Inverts `encode_results`."""
    return list(map(from_fields(Result), _RESULT.iter_unpack(data)))
