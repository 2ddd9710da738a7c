"""Request buffering and flow control of one connection, without I/O."""

import time
from collections import deque
from collections.abc import Callable, Hashable
from typing import Final

from aquifer_broker.protocol.framing import FRAMES_PER_READ, FrameDecoder
from aquifer_broker.protocol.request_budget import Claim, RequestBudget

_MAX_QUEUED_BYTES: Final = 4 * 1024 * 1024
_PROGRESS_STEPS: Final = 16
"""Progress is measured in parts of the request, so that a trickle cannot extend it without end."""


class ConnectionState:
    """The request frames that a connection has received and not answered yet, in order.

    The requests of a connection start one at a time, which keeps appends in order. A short queue
    lets the socket be read while a request is processed.

    Small frames arrive in the decoder's fixed *chunk*. A frame that outgrows the chunk gets its own
    buffer, and a `Claim` on the shared `RequestBudget` for the bytes received so far. Every frame
    counts in that budget from when it leaves the chunk until it has been answered or deferred. A
    claim that has a *turn* may complete regardless of the budget, so that incomplete requests
    cannot deadlock.

    Attributes:
        sender: Connections with the same value share one place in the queues of the budget.
    """

    __slots__ = (
        "_budget",
        "_claim",
        "_decoder",
        "_is_closed",
        "_is_serving",
        "_may_read",
        "_progress_bytes",
        "_progress_s",
        "_queue",
        "_queued_bytes",
        "_resume",
        "_taken_bytes",
        "_turn_holder",
        "sender",
    )

    def __init__(
        self, *, max_request_bytes: int, budget: RequestBudget, resume: Callable[[], None]
    ) -> None:
        """`resume` is called when reading may continue after `wants_bytes` was False."""
        self.sender: Hashable = None
        self._decoder = FrameDecoder(max_request_bytes)
        self._budget = budget
        self._resume = resume
        self._queue: deque[memoryview] = deque()  # The complete requests that have not started.
        self._queued_bytes = 0
        self._taken_bytes = 0  # The budget that complete frames hold.
        self._is_serving = self._is_closed = False
        self._may_read = True  # False while the incomplete frame waits for room in the budget.
        self._claim: Claim | None = None  # The claim of the incomplete frame.
        self._turn_holder: Claim | None = None  # The claim of a complete frame that has a turn.
        # To detect a stalled client: how much of the incomplete frame must have arrived to count
        # as progress again, and the monotonic time of the last progress.
        self._progress_bytes = 0
        self._progress_s = 0.0

    @property
    def wants_bytes(self) -> bool:
        """Whether the socket should be read."""
        return (
            self._may_read
            and len(self._queue) < FRAMES_PER_READ
            and self._queued_bytes < _MAX_QUEUED_BYTES
        )

    @property
    def has_turn(self) -> bool:
        """Whether a complete request of this connection still has a turn to exceed the budget."""
        return self._turn_holder is not None

    @property
    def holds_up_others(self) -> bool:
        """Whether an incomplete request holds budget that other connections are waiting for."""
        waits_for_rest = self._claim is not None and self._may_read and not self._is_ahead
        return waits_for_rest and bool(self._budget.waiting)

    def is_stalled_since(self, oldest_s: float) -> bool:
        """Whether the connection holds up others, and has made no progress since that monotonic time."""
        return self.holds_up_others and self._progress_s <= oldest_s

    def limit_requests(self, max_bytes: int, setting: str) -> None:
        self._decoder.limit(max_bytes, setting)

    def buffer(self) -> memoryview:
        """Where the next received bytes go."""
        claim = self._claim
        if claim is None:
            return self._decoder.buffer()
        buffer = self._decoder.buffer(preallocate=claim.is_preallocated)
        return buffer[: claim.read_limit(is_ahead=self._is_ahead)]

    def received(self, size_bytes: int) -> bool:
        """Consumes `size_bytes` that were written to `buffer()`. Returns whether a request is complete.

        Raises:
            FrameTooLargeError: The connection must be closed.
        """
        if self._is_closed:  # TLS may still deliver bytes while it shuts down
            return False
        decoder, claim = self._decoder, self._claim
        frames = decoder.advance(size_bytes)
        for frame in frames:
            self._queue.append(frame)
            self._queued_bytes += len(frame)
            self._taken_bytes += len(frame)
            if claim is None:
                # This small frame is in memory already, so it counts even beyond the budget.
                self._budget.memory.used += len(frame)
            else:
                self._complete(claim)
        if decoder.overflows_chunk:
            # An incomplete frame has outgrown the chunk, so its bytes must be charged to a claim.
            self._continue_frame()
        return bool(frames)

    def next_frame(self) -> memoryview | None:
        """Returns the oldest request, or None. The caller answers it, and calls `release` and `done`."""
        if not self._queue:
            return None
        frame = self._queue.popleft()
        self._queued_bytes -= len(frame)
        self._is_serving = True
        return frame

    def release(self, frame_bytes: int) -> None:
        """Returns the budget of the request in progress, and passes on its turn if it has one."""
        self._taken_bytes -= frame_bytes
        self._budget.release(frame_bytes)
        if self._turn_holder is not None:
            self._turn_holder.end_turn()
            self._turn_holder = None

    def done(self) -> None:
        """Ends the request in progress, and resumes reading if possible. Call `release` first."""
        self._is_serving = False
        if self._claim is not None:
            self._progress_s = time.monotonic()
            self._may_read = self._claim.may_read(is_ahead=self._is_ahead)
        if self.wants_bytes:
            self._resume()

    def close(self) -> None:
        """Releases all budget and buffers; idempotent."""
        self._is_closed = True
        # A closed connection is in a reference cycle and may not be collected soon.
        self._decoder.discard()
        self._queue.clear()
        self._queued_bytes = 0
        claim, self._claim = self._claim, None
        if claim is not None:
            claim.end_receiving()
            claim.end_turn()
            self._taken_bytes += claim.held_bytes
        self.release(self._taken_bytes)

    @property
    def _is_ahead(self) -> bool:
        """Whether the incomplete request is being read ahead: even if it were complete, it would
        wait for an earlier one.
        """
        return self._is_serving or bool(self._queue)

    def _continue_frame(self) -> None:
        """Charges the received part of an incomplete frame to its claim, which is created if necessary.

        It then asks the budget whether more of the frame may be read.
        """
        claim, received_bytes = self._claim, self._decoder.overflow_bytes
        if claim is None:
            size_bytes = self._decoder.partial_frame_bytes
            claim = self._claim = Claim(self._budget, size_bytes, self.sender, self._wait_ended)
            self._progress_bytes = 0
        claim.hold(received_bytes)
        # A client that makes no progress for too long may be disconnected. Only each further
        # sixteenth of the frame counts as progress, so that a trickle of bytes does not.
        if received_bytes >= self._progress_bytes:
            self._progress_bytes = received_bytes + claim.size_bytes // _PROGRESS_STEPS
            self._progress_s = time.monotonic()
        self._may_read = claim.may_read(is_ahead=self._is_ahead)

    def _complete(self, claim: Claim) -> None:
        claim.end_receiving()
        claim.hold(claim.size_bytes)
        self._claim, self._may_read = None, True
        if claim.has_turn:
            self._turn_holder = claim

    def _wait_ended(self) -> None:
        if not self._may_read:
            self._may_read = True
            self._progress_s = time.monotonic()
            self._resume()
