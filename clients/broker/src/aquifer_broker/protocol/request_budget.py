"""Shares `queued.max.request.bytes`, the memory for incoming requests, among connections.

A request is *large* if it exceeds `ORDINARY_FRAME_BYTES`, and otherwise *ordinary*. It is read
*ahead* if an earlier request of its connection is still in progress. *Spare* memory is the unused
part of the first half of the budget; large requests and reading ahead may use no more. A *turn*
lets one ordinary and one large request at a time complete regardless of the budget, so that
incomplete requests cannot deadlock.
"""

from collections.abc import Callable, Hashable
from typing import Final

from aquifer_core.runtime.limits import WeightedSemaphore

from aquifer_broker.protocol.framing import ORDINARY_FRAME_BYTES

_MIN_READ_BYTES: Final = 16 * 1024
_PREALLOCATED_SHARE: Final = 4


class RequestBudget:
    """Memory for requests, counted as their bytes arrive.

    Large requests, and those read ahead of a request in progress, grow only while half of the memory is
    free. The other half thus stays available to ordinary requests that can start at once.

    Incomplete requests could fill the memory and wait for each other. So one ordinary and one large
    request at a time get a turn to complete regardless, and keep it until they are answered.

    Attributes:
        waiting: the requests that cannot go on until others release memory.
        waiting_large: the waiting requests that are large, in order of arrival.
        preallocated_bytes: the size of the incomplete requests that got their whole buffer in advance.
    """

    def __init__(self, memory: WeightedSemaphore) -> None:
        self.memory = memory
        self.ordinary_turn = WeightedSemaphore(1)
        self.large_turn = WeightedSemaphore(1)
        self.waiting: set[Claim] = set()
        self.waiting_large: dict[Claim, None] = {}
        self.preallocated_bytes = 0

    @property
    def free_bytes(self) -> float:
        return self.memory.capacity - self.memory.used

    @property
    def spare_bytes(self) -> float:
        """What is left of the half that large requests and reading ahead may use."""
        return self.memory.capacity / 2 - self.memory.used

    def release(self, size_bytes: int) -> None:
        """Returns memory, and lets waiting requests go on."""
        self.memory.release(size_bytes)
        if self.waiting_large and self.spare_bytes > 0:
            for claim in tuple(self.waiting_large):
                claim.stop_waiting()


class Claim:
    """The share of a `RequestBudget` that one request holds, from when it outgrows the decoder's chunk.

    Attributes:
        held_bytes: what has arrived; or the full size, if an ordinary request had to wait for memory.
        is_preallocated: whether the request may have its whole buffer in advance.
    """

    __slots__ = (
        "_budget",
        "_has_turn",
        "_is_large",
        "_is_queued",
        "_resume",
        "_sender",
        "_turn",
        "held_bytes",
        "is_preallocated",
        "size_bytes",
    )

    def __init__(
        self, budget: RequestBudget, size_bytes: int, sender: Hashable, resume: Callable[[], None]
    ) -> None:
        """Starts a claim for a request of `size_bytes`, which holds no memory yet.

        The budget's queues serve different senders round-robin. `resume` is called when the request
        may be read again after a wait.
        """
        self.size_bytes = size_bytes
        self.held_bytes = 0
        self._budget = budget
        self._sender = sender
        self._resume = resume
        self._is_large = size_bytes > ORDINARY_FRAME_BYTES
        self._turn = budget.large_turn if self._is_large else budget.ordinary_turn
        self._has_turn = False
        self._is_queued = False  # Whether it has joined the queue for a turn.
        # Buffers that are allocated in advance may take a quarter of the budget together.
        room_bytes = budget.memory.capacity / _PREALLOCATED_SHARE - budget.preallocated_bytes
        self.is_preallocated = not self._is_large and size_bytes <= room_bytes
        if self.is_preallocated:
            budget.preallocated_bytes += size_bytes

    @property
    def has_turn(self) -> bool:
        return self._has_turn

    def read_limit(self, *, is_ahead: bool) -> int:
        """Returns the maximum number of bytes that the next read of this request may take.

        The limit is the whole request if it has a turn or all its memory. Otherwise it is the
        memory that is available to the request, but at least `_MIN_READ_BYTES`.
        """
        if self._has_turn or self.held_bytes == self.size_bytes:
            return self.size_bytes
        budget = self._budget
        room_bytes = budget.spare_bytes if is_ahead or self._is_large else budget.free_bytes
        return int(min(self.size_bytes, max(_MIN_READ_BYTES, room_bytes)))

    def hold(self, received_bytes: int) -> None:
        """Counts the bytes that have arrived so far."""
        if received_bytes > self.held_bytes:
            self._budget.memory.used += received_bytes - self.held_bytes
            self.held_bytes = received_bytes

    def may_read(self, *, is_ahead: bool) -> bool:
        """Returns whether more of this request may be read now.

        If not, this call also queues the request, and `resume` is called when its wait ends.
        """
        budget, missing_bytes = self._budget, self.size_bytes - self.held_bytes
        if self._has_turn or not missing_bytes:
            return True
        if self in budget.waiting:
            return False
        if is_ahead:
            # It is not queued, because its connection asks again when the earlier request is done.
            return budget.spare_bytes > 0
        if self._is_large:
            if budget.spare_bytes > 0:
                return True
        elif missing_bytes <= budget.free_bytes:
            # An ordinary request must not overtake other ordinary ones.
            only_large_are_waiting = len(budget.waiting) == len(budget.waiting_large)
            if only_large_are_waiting:
                return True
        return self._queue(missing_bytes)

    def stop_waiting(self) -> None:
        """Lets the connection read again. The request keeps its place in the queue for a turn."""
        self._budget.waiting.discard(self)
        self._budget.waiting_large.pop(self, None)
        self._resume()

    def end_receiving(self) -> None:
        """Gives up the preallocation and all queues once the request is complete or abandoned.

        Idempotent.
        """
        budget = self._budget
        if self.is_preallocated:
            self.is_preallocated = False
            budget.preallocated_bytes -= self.size_bytes
        if self._is_queued:
            self._is_queued = False
            budget.waiting.discard(self)
            budget.waiting_large.pop(self, None)
            self._turn.cancel(self._turn_granted, self._sender)
            budget.memory.cancel(self._memory_granted, self._sender)

    def end_turn(self) -> None:
        """Passes the turn on, if this request has it."""
        if self._has_turn:
            self._has_turn = False
            self._turn.release()

    def _queue(self, missing_bytes: int) -> bool:
        """Tries to get what lets the request continue, and returns whether that succeeded at once.

        Any request can continue with a turn. An ordinary request can also continue with all its
        missing memory. If nothing is granted at once, the request waits for whichever comes first.
        """
        budget = self._budget
        if not self._is_large and budget.memory.try_acquire(missing_bytes, self._sender):
            self.held_bytes = self.size_bytes
            return True
        if not self._is_queued:
            if self._turn.request(1, self._turn_granted, self._sender):
                self._has_turn = True
                return True
            self._is_queued = True
        budget.waiting.add(self)
        if self._is_large:
            budget.waiting_large[self] = None
        else:
            budget.memory.request(missing_bytes, self._memory_granted, self._sender)
        return False

    def _turn_granted(self) -> None:
        self._has_turn = True
        self._budget.memory.cancel(self._memory_granted, self._sender)
        self.stop_waiting()

    def _memory_granted(self) -> None:
        self.held_bytes = self.size_bytes
        self._turn.cancel(self._turn_granted, self._sender)
        self.stop_waiting()
