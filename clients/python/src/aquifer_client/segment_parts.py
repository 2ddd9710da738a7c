"""Converts segments to and from streamed messages.

A *copy* is the upload of a segment to the storage service. Its *parts* are the log and the small
files that accompany it, such as the indexes.
"""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import AsyncExitStack, aclosing
from typing import Final, Protocol

from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer_core.errors import CorruptSegmentError, DeadlineExceededError
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.segment import LogSegmentData, RemoteLogSegmentMetadata
from aquifer_rpc import convert
from aquifer_rpc.large_messages import MAX_DATA_BYTES, WireChunk, encode_chunk_or

_WHOLE_BYTES: Final = 64 << 10

type CopyMessage = pb.CopyLogSegmentDataRequest | WireChunk

encode_copy_message: Final = encode_chunk_or(
    pb.CopyLogSegmentDataRequest.SerializeToString, pb.CopyLogSegmentDataRequest.CHUNK_FIELD_NUMBER
)


class Piece(Protocol):
    """Fields shared by all byte stream messages."""

    @property
    def position(self) -> int:
        """Position of the first byte."""
        ...

    @property
    def data(self) -> bytes | memoryview:
        """The payload. A protobuf message copies it on every access."""
        ...

    @property
    def crc32c(self) -> int:
        """The CRC-32C of the payload."""
        ...


async def copy_messages(
    metadata: RemoteLogSegmentMetadata, data: LogSegmentData
) -> AsyncGenerator[CopyMessage]:
    """Yields the messages of a copy in protocol order: the spec, the small parts, the log, and the finish."""
    small = small_parts(data)
    specs = [pb.PartSpec(part=part, size_bytes=len(content)) for part, content in small]
    specs.append(pb.PartSpec(part=pb.SEGMENT_PART_SEGMENT, size_bytes=data.log_segment.size_bytes))
    spec = pb.CopySpec(metadata=convert.segment_metadata_to_pb(metadata), parts=specs)
    yield pb.CopyLogSegmentDataRequest(spec=spec)
    for part, content in small:
        for position in range(0, len(content), MAX_DATA_BYTES):
            yield _chunk(part, position, content[position : position + MAX_DATA_BYTES])
    position = 0
    async with AsyncExitStack() as stack:
        chunks = data.log_segment.chunks()
        if isinstance(chunks, AsyncGenerator):
            # Close the source when the copy ends, not on garbage collection.
            await stack.enter_async_context(aclosing(chunks))
        async for read in chunks:
            view = memoryview(read)
            for start in range(0, len(view), MAX_DATA_BYTES):
                piece = view[start : start + MAX_DATA_BYTES]
                yield _chunk(pb.SEGMENT_PART_SEGMENT, position, piece)
                position += len(piece)
    yield pb.CopyLogSegmentDataRequest(finish=pb.CopyFinish())


async def read_if_small(
    data: LogSegmentData, messages: AsyncIterator[CopyMessage], deadline_s: float
) -> list[CopyMessage]:
    """Reads and returns all of `messages` if the copy is small enough to be sent as one message.

    For a larger copy it reads nothing, and returns an empty list. If the log proves longer than its
    declared size and exceeds the limit, it returns the messages read so far.
    """
    declared_bytes = data.log_segment.size_bytes + sum(len(part) for _, part in small_parts(data))
    if declared_bytes > _WHOLE_BYTES:
        return []
    read: list[CopyMessage] = []
    read_bytes = 0
    try:
        async with asyncio.timeout(deadline_s):
            async for message in messages:
                read.append(message)
                if isinstance(message, WireChunk):
                    read_bytes += len(message.data)
                if read_bytes > _WHOLE_BYTES:
                    break
    except TimeoutError:
        raise DeadlineExceededError(f"the log was not read within {deadline_s:g} s") from None
    return read


def whole_copy(messages: Sequence[CopyMessage]) -> pb.CopyLogSegmentDataRequest:
    """Joins messages into one."""
    request = pb.CopyLogSegmentDataRequest()
    for message in messages:
        request.whole.messages.add().ParseFromString(encode_copy_message(message))
    return request


def small_parts(data: LogSegmentData) -> list[tuple[pb.SegmentPart.ValueType, bytes]]:
    """The parts before the log; optional ones only when they exist."""
    parts: list[tuple[pb.SegmentPart.ValueType, bytes | None]] = [
        (pb.SEGMENT_PART_OFFSET_INDEX, data.offset_index),
        (pb.SEGMENT_PART_TIME_INDEX, data.time_index),
        (pb.SEGMENT_PART_TRANSACTION_INDEX, data.transaction_index),
        (pb.SEGMENT_PART_PRODUCER_SNAPSHOT, data.producer_snapshot),
        (pb.SEGMENT_PART_LEADER_EPOCHS, data.leader_epochs),
    ]
    return [(part, content) for part, content in parts if content is not None]


async def checked_pieces(
    pieces: AsyncGenerator[Piece], segment_id: str, start_position: int | None
) -> AsyncGenerator[bytes | memoryview]:
    """Yields the bytes of each piece of a stream, after checking its position and CRC.

    Closing this generator closes the stream.

    Args:
        pieces: messages of the stream.
        segment_id: for errors.
        start_position: where the first piece must begin; None: anywhere.

    Raises:
        CorruptSegmentError: a piece does not match its CRC, or does not follow the one before.
    """
    expected = start_position
    async with aclosing(pieces):
        async for piece in pieces:
            if expected is not None and piece.position != expected:
                raise _corrupt(segment_id, piece, f"expected a piece at {expected}")
            data = piece.data
            if crc32c(data) != piece.crc32c:
                raise _corrupt(segment_id, piece, "its CRC does not match")
            expected = piece.position + len(data)
            yield data


def _chunk(part: pb.SegmentPart.ValueType, position: int, data: bytes | memoryview) -> WireChunk:
    return WireChunk(part, position, data, crc32c(data))


def _corrupt(segment_id: str, piece: Piece, problem: str) -> CorruptSegmentError:
    return CorruptSegmentError(
        f"segment {segment_id}: piece at {piece.position} was corrupted in transit: {problem}",
        metadata={"segmentId": segment_id, "position": str(piece.position)},
    )
