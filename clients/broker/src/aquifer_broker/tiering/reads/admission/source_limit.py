"""Limits a read replica's remote reads to what its source accepts."""

import asyncio
import math
from typing import Final

_LIMITED_FOR_S: Final = 30.0
_MIN_TURNS: Final = 2
"""With one turn, a read that hangs would stop all others."""


class SourceLimit:
    """The number of turns while the source refuses reads (`GRPC__REPLICA_MAX_BYTES_PER_SECOND`).

    The number falls with each refusal and grows slowly with successes. The source so always has a
    read waiting, while the others wait in the broker's queue, where readers are treated alike.
    A broker that is not a read replica is never refused in this way, and so has no such limit.
    """

    def __init__(self) -> None:
        self._max_turns = math.inf
        self._limited_until_s = -math.inf

    @property
    def is_limited(self) -> bool:
        """Whether the source has refused a read in the last 30 s."""
        return asyncio.get_running_loop().time() < self._limited_until_s

    @property
    def max_turns(self) -> float:
        """The number of reads that may run at once; infinite unless `is_limited`."""
        return self._max_turns if self.is_limited else math.inf

    def note_refusal(self, held_turns: int) -> None:
        """Records that the source refused a read while this many were running."""
        self._max_turns = max(_MIN_TURNS, min(self.max_turns, held_turns) - 1)
        self._limited_until_s = asyncio.get_running_loop().time() + _LIMITED_FOR_S

    def note_success(self) -> None:
        """Records a completed read. As many of them as there are turns add one turn."""
        self._max_turns += 1 / self._max_turns
