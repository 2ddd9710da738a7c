"""Splits a byte stream into Kafka frames: int32 size, then that many bytes."""

import mmap
from typing import Final

from aquifer_core.errors import InvalidRequestError
from kio.serial.readers import read_int32

SIZE_BYTES: Final = 4
CHUNK_BYTES: Final = 64 * 1024
ORDINARY_FRAME_BYTES: Final = 2 * 1024 * 1024
"""Twice what producers send at most by default."""
_FIRST_CHUNK_BYTES: Final = 2 * 1024
FRAMES_PER_READ: Final = 16


class FrameTooLargeError(InvalidRequestError):
    """A frame's size is negative or above `socket.request.max.bytes`; the stream is unusable."""


class FrameDecoder:
    """An incremental frame decoder that does no I/O itself.

    The caller writes received bytes into `buffer()` and calls `advance`. Small frames are sliced
    from one reused buffer, the *chunk*, which grows up to `CHUNK_BYTES`. A frame that overflows the
    chunk moves to a buffer of its own (`_frame`), and the rest of it is received there without
    copying. So announcing a large frame costs no memory.

    A read has room for `FRAMES_PER_READ` frames of the last frame's size, and for 2 KiB at least. A
    backlog of small frames thus stays in the socket, where it holds its sender back.

    `_filled` and `_frame_filled` count the received bytes in the chunk and in `_frame`.
    `_partial_bytes` is the full size of the incomplete frame, or 0 between frames.
    """

    __slots__ = (
        "_chunk",
        "_filled",
        "_frame",
        "_frame_filled",
        "_last_bytes",
        "_max_frame_bytes",
        "_partial_bytes",
        "_setting",
    )

    def __init__(self, max_frame_bytes: int) -> None:
        self._max_frame_bytes = max_frame_bytes
        self._setting = "socket.request.max.bytes"
        self._chunk = bytearray(_FIRST_CHUNK_BYTES)
        self._filled = 0
        self._partial_bytes = self._last_bytes = 0
        self._frame: bytearray | mmap.mmap | None = None
        self._frame_filled = 0

    @property
    def partial_frame_bytes(self) -> int:
        """Full size of the frame that is being received; 0 between frames."""
        return self._partial_bytes

    @property
    def overflows_chunk(self) -> bool:
        """Whether further bytes go to a frame's own buffer."""
        return self._frame is not None or self._filled == CHUNK_BYTES

    @property
    def overflow_bytes(self) -> int:
        """Bytes received in the own buffer of an incomplete frame."""
        return self._frame_filled

    def limit(self, max_bytes: int, setting: str) -> None:
        """Sets the maximum size of later frames, and the setting that an error names."""
        self._max_frame_bytes, self._setting = max_bytes, setting

    def buffer(self, *, preallocate: bool = True) -> memoryview:
        """Returns the buffer into which the next received bytes must be written. It is never empty.

        With `preallocate`, a frame that overflows the chunk gets a buffer of its full size at once.
        Otherwise its buffer doubles as it fills, which costs a copy, but takes at most twice the
        memory of what was received.
        """
        if self.overflows_chunk:
            frame = self._frame
            if frame is None or self._frame_filled == len(frame):
                frame = self._grow_frame(preallocate=preallocate)
            return memoryview(frame)[self._frame_filled :]
        if self._partial_bytes:
            return memoryview(self._chunk)[self._filled : SIZE_BYTES + self._partial_bytes]
        return memoryview(self._chunk)[self._filled : self._read_bytes]

    def advance(self, received_bytes: int) -> list[memoryview]:
        """Consumes bytes written into `buffer()` and returns the frames they complete, read-only.

        Raises:
            FrameTooLargeError: a frame has an invalid size.
        """
        if self._frame is None:
            self._filled += received_bytes
            was_full = self._filled == len(self._chunk)
            frames = self._take_complete_frames()
            if was_full and len(self._chunk) < self._read_bytes:
                self._chunk = self._chunk.ljust(self._read_bytes, b"\0")
            return frames
        self._frame_filled += received_bytes
        if self._frame_filled < self._partial_bytes:
            return []
        frame = memoryview(self._frame).toreadonly()
        self._frame = None
        self._partial_bytes = self._frame_filled = 0
        return [frame]

    def discard(self) -> None:
        """Drops buffered bytes and stops decoding. Idempotent."""
        self._chunk = bytearray(SIZE_BYTES)
        self._filled = self._partial_bytes = self._frame_filled = 0
        self._frame = None

    @property
    def _read_bytes(self) -> int:
        like_last = FRAMES_PER_READ * (SIZE_BYTES + self._last_bytes)
        return min(max(like_last, _FIRST_CHUNK_BYTES), CHUNK_BYTES)

    def _take_complete_frames(self) -> list[memoryview]:
        """Returns copies of the chunk's complete frames, and moves the remaining bytes to its start."""
        frames: list[memoryview] = []
        view = memoryview(self._chunk).toreadonly()
        position = self._partial_bytes = 0
        while self._filled - position >= SIZE_BYTES:
            size = self._last_bytes = self._checked_size(view, position)
            start = position + SIZE_BYTES
            if self._filled - start < size:
                self._partial_bytes = size
                break
            frames.append(memoryview(bytes(view[start : start + size])))
            position = start + size
        if position:
            rest = self._filled - position
            self._chunk[:rest] = self._chunk[position : self._filled]
            self._filled = rest
        return frames

    def _checked_size(self, view: memoryview, position: int) -> int:
        size, _ = read_int32(view, position)
        if not 0 <= size <= self._max_frame_bytes:
            raise FrameTooLargeError(
                f"a request of {size} bytes is too large; {self._setting} is {self._max_frame_bytes}"
            )
        return size

    def _grow_frame(self, *, preallocate: bool) -> bytearray | mmap.mmap:
        """Moves the incomplete frame from the chunk, or from its own buffer, to a larger buffer."""
        received = memoryview(self._chunk)[SIZE_BYTES:] if self._frame is None else self._frame
        size = self._partial_bytes if preallocate else min(self._partial_bytes, 2 * len(received))
        if preallocate or size <= ORDINARY_FRAME_BYTES:
            self._frame = bytearray(size)
        else:
            # The kernel supplies each page when it is first written.
            self._frame = mmap.mmap(-1, self._partial_bytes, flags=mmap.MAP_PRIVATE)
        memoryview(self._frame)[: len(received)] = received
        self._frame_filled, self._filled = len(received), 0
        return self._frame
