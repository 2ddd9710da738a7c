"""Validates a copy request stream and exposes it as segment data.

The indexes come first and the log last, so a copy needs memory for the indexes and one chunk, and no temporary file.
"""

from collections import deque
from collections.abc import AsyncIterator
from typing import Final

from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer_core.bounds.services import SEGMENT_EPOCHS
from aquifer_core.errors import CorruptSegmentError, InvalidRequestError
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.segment import LogSegmentData, RemoteLogSegmentMetadata
from aquifer_rpc import convert
from aquifer_rpc.large_messages import MAX_DATA_BYTES, WireChunk, decode_chunk_or

_MAX_SMALL_PARTS_BYTES: Final = 64 << 20
_EARLY_BYTES: Final = 256 << 10
_EARLY_MESSAGES: Final = 1024
_REQUIRED: Final = (
    pb.SEGMENT_PART_OFFSET_INDEX,
    pb.SEGMENT_PART_TIME_INDEX,
    pb.SEGMENT_PART_LEADER_EPOCHS,
    pb.SEGMENT_PART_SEGMENT,
)

type CopyMessage = pb.CopyLogSegmentDataRequest | WireChunk

decode_copy_message: Final = decode_chunk_or(
    pb.CopyLogSegmentDataRequest.FromString, pb.CopyLogSegmentDataRequest.CHUNK_FIELD_NUMBER
)
"""Decodes a copy message without copying the chunk's bytes."""


class CopyStream:
    """Reads the messages of one copy: a spec, the chunks of each part in order, and a finish message.

    A *part* is the log or one of its indexes, and the *small parts* are all but the log. The *spec*
    has the segment's metadata and each part's size. A chunk here is one message's bytes.

    `begin` reads the spec and `receive` the small parts. The log's bytes stay in the stream until
    `chunks` is iterated, which makes this a `LogSource`. Every method raises `InvalidRequestError`
    for a message out of order or parts that do not match the spec, and `CorruptSegmentError` for a
    chunk that does not match its CRC.
    """

    def __init__(self, requests: AsyncIterator[CopyMessage]) -> None:
        self._requests = requests
        # Messages that have been received but not consumed yet.
        self._early: deque[CopyMessage] = deque()
        # How many bytes of the current part have been consumed.
        self._position = 0
        # Small part -> its declared size, in the order of the stream.
        self._small_parts: dict[pb.SegmentPart.ValueType, int] = {}
        # The log's declared size.
        self.size_bytes = 0

    async def begin(self) -> RemoteLogSegmentMetadata:
        """Reads and validates the spec, and returns the segment's metadata.

        A client may pack all messages of a copy into the first one, as `whole`. They are then
        queued.
        """
        first = await self._next()
        if not isinstance(first, WireChunk) and first.whole.messages:
            self._early.extend(map(_decoded, first.whole.messages))
            first = await self._next()
        if isinstance(first, WireChunk) or first.WhichOneof("message") != "spec":
            raise InvalidRequestError("the first message of a copy must be its spec")
        metadata = convert.segment_metadata_from_pb(first.spec.metadata, "spec.metadata")
        SEGMENT_EPOCHS.check(len(metadata.segment_leader_epochs))
        self._small_parts = _checked_sizes(first.spec)
        self.size_bytes = self._small_parts.pop(pb.SEGMENT_PART_SEGMENT)
        return metadata

    async def await_data(self) -> None:
        """If the spec declares large indexes, waits for their first `_EARLY_BYTES` and queues them.

        The caller reserves memory for the indexes only afterwards. So a client cannot tie up memory
        by declaring large indexes and then sending nothing.

        It returns at once if the indexes are small, because their reservation ties up little. It
        also returns at once if the whole copy came in the first message, and is already queued.
        """
        if self.small_bytes <= _EARLY_BYTES or self._early:
            return
        size_bytes = 0
        while size_bytes < _EARLY_BYTES and len(self._early) < _EARLY_MESSAGES:
            message = await self._received()
            self._early.append(message)
            if not isinstance(message, WireChunk):
                return
            size_bytes += len(message.data)

    @property
    def small_bytes(self) -> int:
        """Size of all parts but the log."""
        return sum(self._small_parts.values())

    async def receive(self) -> LogSegmentData:
        """Read all parts but the log."""
        parts = {part: await self._part(part, size) for part, size in self._small_parts.items()}
        return LogSegmentData(
            offset_index=parts[pb.SEGMENT_PART_OFFSET_INDEX],
            time_index=parts[pb.SEGMENT_PART_TIME_INDEX],
            leader_epochs=parts[pb.SEGMENT_PART_LEADER_EPOCHS],
            transaction_index=parts.get(pb.SEGMENT_PART_TRANSACTION_INDEX),
            producer_snapshot=parts.get(pb.SEGMENT_PART_PRODUCER_SNAPSHOT),
            log_segment=self,
        )

    async def chunks(self) -> AsyncIterator[bytes | memoryview]:
        """Yield the log's bytes, then make sure that the copy was finished."""
        self._position = 0
        while self._position < self.size_bytes:
            # The bytes are not put in a variable, which would keep them alive during the next wait.
            yield await self._data(pb.SEGMENT_PART_SEGMENT, self.size_bytes)
        last = await self._next()
        if isinstance(last, WireChunk) or last.WhichOneof("message") != "finish":
            raise InvalidRequestError(
                f"expected a finish message after the declared {self.size_bytes} bytes of the log"
            )

    async def _part(self, part: pb.SegmentPart.ValueType, size_bytes: int) -> bytes:
        self._position, pieces = 0, []
        while self._position < size_bytes:
            pieces.append(await self._data(part, size_bytes))
        return b"".join(pieces)

    async def _data(self, part: pb.SegmentPart.ValueType, size_bytes: int) -> bytes | memoryview:
        """Return the next bytes of a part."""
        data = _checked_chunk(await self._next(), part, self._position, size_bytes)
        self._position += len(data)
        return data

    async def _next(self) -> CopyMessage:
        return self._early.popleft() if self._early else await self._received()

    async def _received(self) -> CopyMessage:
        try:
            return _decoded(await anext(self._requests))
        except StopAsyncIteration:
            raise InvalidRequestError("the stream ended without a finish message") from None


def _decoded(message: CopyMessage) -> CopyMessage:
    if isinstance(message, WireChunk) or message.WhichOneof("message") != "chunk":
        return message
    chunk = message.chunk  # within a whole copy, or with fields of a later version
    return WireChunk(chunk.part, chunk.position, chunk.data, chunk.crc32c)


def _checked_sizes(spec: pb.CopySpec) -> dict[pb.SegmentPart.ValueType, int]:
    """Validates the spec's list of parts, and returns each part's size, in the order of the stream."""
    sizes = {part.part: part.size_bytes for part in spec.parts}
    if len(sizes) != len(spec.parts) or pb.SEGMENT_PART_UNSPECIFIED in sizes:
        raise InvalidRequestError("spec.parts contains a duplicate or unspecified part")
    if not spec.parts or spec.parts[-1].part != pb.SEGMENT_PART_SEGMENT:
        raise InvalidRequestError("spec.parts must end with the log")
    missing = [_name(part) for part in _REQUIRED if part not in sizes]
    if missing:
        raise InvalidRequestError(f"spec.parts lacks {', '.join(missing)}")
    if min(sizes.values()) < 0:
        raise InvalidRequestError("spec.parts has a negative size")
    small_bytes = sum(sizes.values()) - sizes[pb.SEGMENT_PART_SEGMENT]
    if small_bytes > _MAX_SMALL_PARTS_BYTES:
        raise InvalidRequestError(
            f"the parts besides the log have {small_bytes} bytes, at most {_MAX_SMALL_PARTS_BYTES} are accepted"
        )
    return sizes


def _checked_chunk(
    message: CopyMessage, part: pb.SegmentPart.ValueType, position: int, size_bytes: int
) -> bytes | memoryview:
    """Returns a message's bytes, after checking that they are the next ones of `part` and intact.

    `position` is how much of the part has been received, and `size_bytes` is its declared size.
    """
    if not isinstance(message, WireChunk) or message.part != part:
        raise InvalidRequestError(
            f"{_name(part)} declares {size_bytes} bytes, but only {position} were received"
            " before another message"
        )
    data = message.data
    if message.position != position or not 0 < len(data) <= MAX_DATA_BYTES:
        raise InvalidRequestError(
            f"{_name(part)}: a chunk of {len(data)} bytes at position {message.position}, expected up to "
            f"{MAX_DATA_BYTES} bytes at position {position}"
        )
    if position + len(data) > size_bytes:
        raise InvalidRequestError(f"{_name(part)} is longer than the declared {size_bytes} bytes")
    if crc32c(data) != message.crc32c:
        raise CorruptSegmentError(
            f"{_name(part)}: the chunk at position {position} was corrupted in transit",
            metadata={"position": str(position)},
        )
    return data


def _name(part: pb.SegmentPart.ValueType) -> str:
    return pb.SegmentPart.Name(part) if part in pb.SegmentPart.values() else f"part {part}"
