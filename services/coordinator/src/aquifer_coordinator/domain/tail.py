"""Reads the *tail* of a shard's journal: the rounds that a new owner must replay.

A standby keeps the tail current, so that a takeover reads little. A *head* identifies a round by
its sequence number and hash, and each round names the head before it. `ShardInfo` is what the
database says about the shard, including its last head and its checkpoint.
"""

import asyncio
from collections import deque
from contextlib import aclosing
from itertools import pairwise

from aquifer_core.errors import CorruptDataError
from aquifer_core.journal.rounds import Head, Round
from aquifer_core.journal.store import JournalStore, ShardInfo

from aquifer_coordinator.domain.results import RememberedResults


class JournalTail:
    """The recent rounds and results of a journal.

    It holds no log state, because the owner's checkpoints would make that outdated.

    Attributes:
        head: The last round that was read.
        results: The batch results of all rounds up to `head`.
        rounds: The rounds that no checkpoint covers.
        wal_epoch: The WAL epoch of the last round.
    """

    def __init__(self, store: JournalStore) -> None:
        self.head = Head()
        self.wal_epoch = 0
        self.results = RememberedResults()
        self.rounds: deque[Round] = deque()
        self._store = store
        self._term = 0
        self._reading = asyncio.Lock()

    async def catch_up(self, info: ShardInfo) -> None:
        """Reads rounds at least up to the head in `info`, and drops those that its checkpoint covers.

        If the stored rounds do not continue this tail, as when the journal was replaced, it is read
        again from the start.

        Raises:
            CorruptDataError: The rounds end before that head.
        """
        async with self._reading:
            # Within one term, an earlier read may have found rounds that are newer than `info`.
            is_ahead = self.head.sequence > info.head.sequence and info.term == self._term
            if self.head != info.head and not is_ahead:
                has_reached_head = await self._continue(info)
                if not has_reached_head:
                    await self._start_over(info)
            self._follow_checkpoint(info)

    async def complete(self, info: ShardInfo) -> None:
        """Catches up with a shard that nobody else writes, so that `rounds` lead from its checkpoint to its head."""
        await self.catch_up(info)
        if not self._is_complete(info):
            await self._start_over(info)
            if not self._is_complete(info):
                raise _incomplete(info)

    async def _continue(self, info: ShardInfo) -> bool:
        """Reads the rounds after `self.head`, and returns whether they reach `info.head`.

        Returns False if nothing has been read yet, if the tail is not behind `info.head`, or if a
        round does not follow on from the one before it. The caller must then start over.
        """
        if not 0 < self.head.sequence < info.head.sequence:
            return False
        async with aclosing(self._store.rounds(info.shard, self.head.sequence)) as rounds:
            async for written in rounds:
                if written.previous != self.head:
                    return False
                self._add(written, info)
        return self.head.sequence >= info.head.sequence

    async def _start_over(self, info: ShardInfo) -> None:
        """Forgets everything, and reads all rounds that the database still keeps.

        Rounds that the checkpoint covers may be gone. If the last round is missing and the
        checkpoint does not cover it, this raises `CorruptDataError`.
        """
        self.head, self.wal_epoch, self.results = Head(), 0, RememberedResults()
        self.rounds.clear()
        self._follow_checkpoint(info)
        async with aclosing(self._store.rounds(info.shard)) as rounds:
            async for written in rounds:
                self._add(written, info)
        if self.head.sequence < info.head.sequence:
            if info.checkpoint_sequence < info.head.sequence:
                raise _incomplete(info)
            self.head = info.head  # The checkpoint covers the missing rounds.

    def _add(self, written: Round, info: ShardInfo) -> None:
        self.results.add_round(written)
        self.head, self.wal_epoch = written.head, written.wal_epoch
        if written.head.sequence > info.checkpoint_sequence:
            self.rounds.append(written)

    def _follow_checkpoint(self, info: ShardInfo) -> None:
        self._term = info.term
        self.results.raise_floor(info.floor)
        while self.rounds and self.rounds[0].head.sequence <= info.checkpoint_sequence:
            self.rounds.popleft()

    def _is_complete(self, info: ShardInfo) -> bool:
        return (
            self.head == info.head
            and len(self.rounds) == info.head.sequence - info.checkpoint_sequence
            and all(later.previous == earlier.head for earlier, later in pairwise(self.rounds))
        )


def _incomplete(info: ShardInfo) -> CorruptDataError:
    return CorruptDataError(
        f"the journal of shard {info.shard} lacks a round between {info.checkpoint_sequence + 1} and"
        f" {info.head.sequence}, or has a wrong one; run `aquifer metadata rebuild` on an empty database"
    )
