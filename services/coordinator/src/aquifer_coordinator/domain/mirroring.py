"""Copies a shard's rounds to its mirror in the bucket."""

import asyncio
from collections import deque
from collections.abc import Callable
from math import inf
from typing import Final

from aquifer_core.concurrency.task_owner import TaskOwner
from aquifer_core.concurrency.write_repeater import WriteRepeater
from aquifer_core.errors import NotLeaderError
from aquifer_core.journal.rounds import Round
from aquifer_core.journal.store import JournalMirror, Lease, MirrorObject

_OBJECT_BYTES: Final = 3 << 20
# Transactions then cost a shard no more uploads than WAL files cost a broker.
_PACE_S: Final = 0.25
_MAX_UPLOADS: Final = 16


class Mirroring:
    """Uploads a shard's journal rounds when asked to, and at once if acknowledgements wait for them.

    A round is identified by its sequence number. Every object begins with the oldest round that is
    not known to be mirrored. Uploads can therefore overlap and end in any order, and still leave no
    hole. An upload starts beside a running one only after the shard has committed `shard_count` WAL
    files since the last start, so that all shards together make no more such uploads than the
    brokers do.

    Attributes:
        shard_count: The number of the cluster's shards.
    """

    def __init__(
        self, lease: Lease, mirror: JournalMirror, on_mirrored: Callable[[], None]
    ) -> None:
        self.shard_count = 1
        self._lease = lease
        self._mirror = mirror
        self._on_mirrored = on_mirrored
        self._now_s = asyncio.get_running_loop().time
        # The rounds that are not mirrored yet, each with the time when it was added.
        self._rounds: deque[tuple[Round, float]] = deque()
        self._tasks = TaskOwner()
        self._repeater = WriteRepeater[MirrorObject](self._tasks)
        # The running uploads, each with the sequence of its last round.
        self._uploads: dict[asyncio.Task[Exception | None], int] = {}
        # Acknowledgements wait for the rounds up to this one.
        self._urgent_sequence = 0
        # The WAL files that were committed since the last upload started.
        self._files = 0
        # The latest time, past or future, at which calls of `flush_paced` flush together.
        self._paced_flush_at_s = -inf

    @property
    def unmirrored_s(self) -> float:
        """How long the oldest round has waited to be mirrored; 0 if none is waiting."""
        return self._now_s() - self._rounds[0][1] if self._rounds else 0.0

    def has(self, sequence: int) -> bool:
        """Whether the mirror has all added rounds up to this one."""
        return not self._rounds or sequence < self._rounds[0][0].head.sequence

    def add(self, written: Round) -> None:
        """Adds the next round that the database has."""
        self._rounds.append((written, self._now_s()))

    def count_file(self) -> None:
        """Notes the commit of a WAL file."""
        self._files += 1

    def hurry(self, sequence: int) -> None:
        """Starts to upload the rounds up to this one, without waiting. After a failure, the next `flush` continues."""
        self._urgent_sequence = sequence
        self._upload_until(sequence)

    async def flush(self) -> None:
        """Waits until every round that was added before the call is in the bucket.

        If an upload fails while such a round is still missing, its error is raised.
        """
        last_sequence = self._rounds[-1][0].head.sequence if self._rounds else 0
        while not self.has(last_sequence):
            self._upload_until(last_sequence)
            ended, _ = await asyncio.wait(self._uploads, return_when=asyncio.FIRST_COMPLETED)
            if any(upload.cancelled() for upload in ended):
                raise NotLeaderError(f"shard {self._lease.shard} is no longer mirrored from here")
            # An upload returns its error instead of raising it, and returns None on success.
            errors = filter(None, (upload.result() for upload in ended))
            failure = next(errors, None)
            if failure is not None and not self.has(last_sequence):
                raise failure

    async def flush_paced(self) -> None:
        """Waits until the rounds added so far are in the bucket, sharing an upload with other such calls.

        These shared uploads start at least `_PACE_S` apart, so a call may first sleep until the
        next start. It does not sleep if an upload for waiting acknowledgements is running anyway.
        """
        if not self._rounds:
            return
        if not self.has(self._urgent_sequence):
            await self.flush()  # An upload is running anyway.
            return
        now_s = self._now_s()
        if self._paced_flush_at_s < now_s:  # No upload is scheduled, so schedule the next one.
            self._paced_flush_at_s = max(now_s, self._paced_flush_at_s + _PACE_S)
        await asyncio.sleep(self._paced_flush_at_s - now_s)
        await self.flush()

    async def close(self) -> None:
        """Abandons the running uploads."""
        await self._tasks.close()

    def _upload_until(self, sequence: int) -> None:
        """Starts one upload towards the round `sequence`, unless that is mirrored or being uploaded.

        While an upload is running, a second one starts only if `shard_count` WAL files have been
        committed since the last start. It must also include later rounds than the running uploads.
        """
        uploading_until = max(self._uploads.values(), default=0)
        if self.has(sequence) or uploading_until >= sequence:
            return
        has_unfinished_upload = not self.has(uploading_until)
        if has_unfinished_upload:
            may_overlap = self._files >= self.shard_count and len(self._uploads) < _MAX_UPLOADS
            if not may_overlap:
                return
        rounds = self._next_object()
        last = rounds[-1].head.sequence
        if last > uploading_until:
            self._files = 0
            self._uploads[self._tasks.start(self._upload(rounds))] = last

    async def _upload(self, rounds: list[Round]) -> Exception | None:
        """Stores the rounds as one object. Returns the error if that fails, and otherwise None.

        After a success, the rounds are dropped from the queue, and the next urgent upload starts if
        one is needed.
        """
        last = rounds[-1].head.sequence
        try:
            await self._put(
                MirrorObject(rounds[0].wal_epoch, self._lease.shard, self._lease.term, last),
                b"".join(written.data for written in rounds),
                is_urgent=not self.has(self._urgent_sequence),
            )
        except Exception as error:
            return error
        finally:
            # This removes the upload's own entry. No other running upload ends at the same round.
            self._uploads = {task: end for task, end in self._uploads.items() if end != last}
        while not self.has(last):
            self._rounds.popleft()
        self._on_mirrored()
        self._upload_until(self._urgent_sequence)
        return None

    async def _put(self, name: MirrorObject, data: bytes, *, is_urgent: bool) -> None:
        """Stores one mirror object.

        If it is urgent, because acknowledgements wait for it, a stalled upload is repeated under a
        second name. It does no harm if both objects are stored.
        """
        if not is_urgent:
            await self._mirror.put(name, data)
            return
        unfinished_attempts: list[asyncio.Task[MirrorObject | Exception]] = []
        try:
            await self._repeater.run(
                lambda attempt_name: self._mirror.put(attempt_name, data),
                name,
                name.repeat,
                unfinished_attempts,
            )
        finally:
            for attempt in unfinished_attempts:
                attempt.cancel()

    def _next_object(self) -> list[Round]:
        """Returns the oldest unmirrored rounds that fit into one object and share a WAL epoch."""
        rounds: list[Round] = []
        size_bytes = 0
        for pending, _ in self._rounds:
            size_bytes += len(pending.data)
            if rounds and (size_bytes > _OBJECT_BYTES or pending.wal_epoch != rounds[0].wal_epoch):
                break
            rounds.append(pending)
        return rounds
