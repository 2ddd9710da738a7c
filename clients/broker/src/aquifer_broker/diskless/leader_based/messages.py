"""Encodes the commit requests of leader-based topics, and their results, between brokers.

Results are separate requests in the opposite direction rather than responses, so that a partition
whose followers are slow delays no other. Either message may be lost; the broker that uploaded the
batch then resends its commit.
"""

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.journal.placeholder import PLACEHOLDER_BYTES, Coordinates
from kio.schema.errors import ErrorCode

from aquifer_broker.diskless.committer import CommitResult, ProduceOptions

_COMMIT: Final = struct.Struct(f">16siii{PLACEHOLDER_BYTES}s?40s?hi")
_RESULT: Final = struct.Struct(">40shqqqi")


class CommitRequest(NamedTuple):
    """Asks a leader to append one placeholder.

    Attributes:
        first_leader_epoch: The epoch that the first attempt was addressed to.
        predecessor: The producer's previous batch, if it had no result yet. An idempotent batch
            names itself if an earlier one failed.
    """

    topic_id: KafkaUuid
    partition: int
    leader_epoch: int
    first_leader_epoch: int
    placeholder: RecordBatch
    predecessor: Coordinates | None
    options: ProduceOptions


def encode_commit(  # noqa: PLR0917
    partition: TopicIdPartition,
    leader_epoch: int,
    first_leader_epoch: int,
    placeholder: bytes,
    predecessor: Coordinates | None,
    options: ProduceOptions,
) -> bytes:
    """Encodes the fields of one `CommitRequest`. A payload is a concatenation of such encodings."""
    length, text = _encode_text(options.transactional_id)
    fixed = _COMMIT.pack(
        partition.topic_id.raw,
        partition.partition,
        leader_epoch,
        first_leader_epoch,
        placeholder,
        predecessor is not None,
        predecessor.encode() if predecessor else b"",
        options.acks_all,
        options.version,
        length,
    )
    return fixed + text


def decode_commits(data: memoryview) -> Iterator[CommitRequest]:
    """Yields the commits of a request's payload, in order."""
    while data:
        (
            topic_id,
            partition,
            epoch,
            first_epoch,
            placeholder,
            has_predecessor,
            predecessor,
            acks_all,
            version,
            id_length,
        ) = _COMMIT.unpack_from(data)
        transactional_id, data = _decode_text(data[_COMMIT.size :], id_length)
        yield CommitRequest(
            KafkaUuid(topic_id),
            partition,
            epoch,
            first_epoch,
            RecordBatch(placeholder),
            Coordinates.decode(predecessor) if has_predecessor else None,
            ProduceOptions(acks_all, version, transactional_id),
        )


def encode_result(stored: Coordinates, result: CommitResult) -> bytes:
    """Encodes one result. A request is a concatenation of these."""
    length, text = _encode_text(result.message)
    return _RESULT.pack(stored.encode(), result.error, *result[2:], length) + text


def decode_results(data: memoryview) -> Iterator[tuple[Coordinates, CommitResult]]:
    """The results of a request, each with the batch that it belongs to."""
    while data:
        stored, error, *numbers, length = _RESULT.unpack_from(data)
        message, data = _decode_text(data[_RESULT.size :], length)
        yield Coordinates.decode(stored), CommitResult(ErrorCode(error), message, *numbers)


def _encode_text(text: str | None) -> tuple[int, bytes]:
    data = (text or "").encode()
    return -1 if text is None else len(data), data


def _decode_text(data: memoryview, length: int) -> tuple[str | None, memoryview]:
    return (None, data) if length < 0 else (str(data[:length], "utf-8"), data[length:])
