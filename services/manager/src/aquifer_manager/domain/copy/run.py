"""Copies several segments of a partition concurrently, and commits them in offset order.

To *commit* a copy is to mark it as finished in metadata. A *slot* is the right to run one upload at
a broker. `work` is the manager's in-memory state of the partition, and `work.probing` means that
copies run one at a time after a failure.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import structlog
from aquifer_core.errors import AquiferError
from aquifer_core.ports import Clock
from aquifer_core.remote_log.local_log import LogDescription, RolledSegment
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_manager.domain.copy.candidates import copy_metadata
from aquifer_manager.domain.copy.rate_limits import CopyRateLimits
from aquifer_manager.domain.copy.segment_copy import SegmentCopy
from aquifer_manager.domain.copy.upload_slots import UploadSlot, UploadSlots
from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.partitions.leader_log import LeaderLogs
from aquifer_manager.domain.partitions.offset_constraints import TierOffsets, check_offsets
from aquifer_manager.domain.partitions.registry import Registry
from aquifer_manager.domain.ports import Telemetry, segment_attributes
from aquifer_manager.domain.scheduling.tasks import (
    ActionKind,
    Deferral,
    TaskAction,
    TaskKey,
    TaskOutcome,
    TaskType,
)

logger = structlog.get_logger(__name__)

_SHORT_WAIT_S: Final = 0.1
_REPORT_INTERVAL_S: Final = 5.0


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyParts:
    """The components that copy runs share. `at_once` is the maximum of concurrent uploads per partition."""

    registry: Registry
    logs: LeaderLogs
    copies: SegmentCopy
    limits: CopyRateLimits
    uploads: UploadSlots
    clock: Clock
    telemetry: Telemetry
    at_once: int


class _Flight:
    """A copy in flight. It is uploaded, and then committed after `before`, the preceding copy.

    `unknown` is set if it is not known whether its commit, or an earlier copy's, has taken effect.
    """

    def __init__(
        self, segment: RemoteLogSegmentMetadata, before: _Flight | None, slot: UploadSlot
    ) -> None:
        self.segment = segment
        self.before = before
        self.slot = slot
        self.uploading = True
        self.committed = False
        self.unknown = False
        self.error: Exception | None = None
        self.ended = asyncio.Event()
        """Set once the copy is committed, aborted, or left to the next run with an unknown outcome."""

    def end_upload(self) -> None:
        """Mark the upload as finished and free its slot."""
        self.uploading = False
        self.slot.leave()

    async def wait(self) -> None:
        """Waits for the previous copy to end."""
        if self.before is not None:
            await self.before.ended.wait()


class CopyRun:
    """One run over segments of a partition, oldest first.

    Uploads overlap, but commits are sequential and in offset order, so finished segments never have a gap.
    After a failure no new copy starts. Older copies are committed; newer ones finish uploading and are rolled
    back or, if the failed commit's outcome is unknown, kept for the next run. The run fails with the oldest
    error, and the next run copies one at a time until one succeeds.
    """

    def __init__(self, parts: CopyParts, assignment: Assignment, log: LogDescription) -> None:
        self._parts = parts
        self._assignment = assignment
        self._work = assignment.work
        self._log = log
        self._flights: list[_Flight] = []  # The copies that were started, in offset order.
        self._changed = asyncio.Event()  # It is set whenever an upload or a copy ends.
        self._failure: Exception | None = None  # The first error of the run.
        self._quota_free_at_s: float | None = None  # When to retry, if a rate limit ended the run.
        self._reported_offset = float("-inf")  # The highest remote offset that the broker was told.
        # The run holds one slot from its start. Concurrent uploads need extra slots.
        self._is_own_slot_taken = False

    async def copy(self, candidates: Sequence[RolledSegment]) -> TaskOutcome:
        """Copies the eligible segments; the run is deferred if the quota is exhausted.

        Raises:
            AquiferError: a copy failed; older ones are finished, newer ones are not.
        """
        try:
            async with asyncio.TaskGroup() as group:
                for candidate in candidates:
                    slot = await self._slot_for(candidate)
                    if slot is None or not self._try_start(group, candidate, slot):
                        break
        except BaseExceptionGroup as failures:
            raise failures.exceptions[0] from None
        await self._end()
        actions = tuple(_copied(flight) for flight in self._flights if flight.committed)
        if self._quota_free_at_s is None:
            return TaskOutcome(actions=actions)
        wait_s = max(self._quota_free_at_s - self._parts.clock.monotonic_s(), 0.0)
        return TaskOutcome(actions=actions, deferred=Deferral.COPY_QUOTA, retry_in_s=wait_s)

    async def _slot_for(self, candidate: RolledSegment) -> UploadSlot | None:
        """Waits for a slot for the next copy; None if no more copies should start."""
        while True:
            self._changed.clear()
            if self._failure or not self._parts.registry.is_current(self._assignment):
                return None
            slot = self._free_slot() if self._is_window_open() else None
            if slot is not None:
                return slot if await self._quota_allows(candidate, slot) else None
            await self._changed.wait()

    def _is_window_open(self) -> bool:
        """Returns whether another copy may start.

        At most `at_once` copies may be uploading, and twice as many may be unfinished. After a
        failure, only one may be unfinished.
        """
        open_flights = sum(not flight.ended.is_set() for flight in self._flights)
        if self._work.probing:
            return not open_flights
        uploading = sum(flight.uploading for flight in self._flights)
        at_once = self._parts.at_once
        return uploading < at_once and open_flights < 2 * at_once

    def _free_slot(self) -> UploadSlot | None:
        """The run's own slot, or an extra one if available."""
        if self._is_own_slot_taken:
            return self._parts.uploads.extra_slot(self._assignment.address)
        self._is_own_slot_taken = True
        return UploadSlot(self._release_own_slot)

    def _release_own_slot(self) -> None:
        self._is_own_slot_taken = False

    async def _quota_allows(self, candidate: RolledSegment, slot: UploadSlot) -> bool:
        """Returns whether the rate limits let the copy start, after sleeping through a short wait.

        For a longer wait it releases `slot` and records when to retry, so that the run is deferred
        and frees its slots.
        """
        key = TaskKey(self._assignment.topic_id_partition, TaskType.COPY)
        limits, clock, broker_id = self._parts.limits, self._parts.clock, self._assignment.broker_id
        try:
            wait_s = limits.wait_s(key, broker_id, candidate.size_bytes)
            while 0 < wait_s <= _SHORT_WAIT_S:
                await clock.sleep(wait_s)
                wait_s = limits.wait_s(key, broker_id, candidate.size_bytes)
        except BaseException:
            slot.leave()
            raise
        if wait_s <= 0:
            return True
        slot.leave()
        self._quota_free_at_s = clock.monotonic_s() + wait_s
        return False

    def _try_start(
        self, group: asyncio.TaskGroup, candidate: RolledSegment, slot: UploadSlot
    ) -> bool:
        """Starts a task that copies `candidate`, and returns True.

        If the copy would violate an offset constraint, or its metadata cannot be built, it releases
        `slot`, records the failure and returns False.
        """
        try:
            segment = self._checked(candidate)
        except Exception as error:
            slot.leave()
            self._failure = self._failure or error
            return False
        before = self._flights[-1] if self._flights else None
        flight = _Flight(segment, before, slot)
        task = group.create_task(self._copy_one(flight), name=f"copy {segment.segment_id.id}")
        # A task that is cancelled before it starts runs no code, not even cleanup.
        task.add_done_callback(lambda _: self._has_ended(flight))
        self._flights.append(flight)
        return True

    def _checked(self, candidate: RolledSegment) -> RemoteLogSegmentMetadata:
        """Returns the metadata for a new copy of `candidate`.

        Raises:
            PreconditionError: The partition's offsets break a constraint, now or after this copy.
        """
        work = self._work
        offsets = TierOffsets.of(
            self._log, -1 if work.copied_offset is None else work.copied_offset
        )
        check_offsets(offsets, work, "before_copy")
        check_offsets(offsets.copied_up_to(candidate.end_offset), work, "after_copy")
        broker_id, now_ms = self._assignment.broker_id, self._parts.clock.now_ms()
        return copy_metadata(self._log, candidate, broker_id=broker_id, now_ms=now_ms)

    async def _copy_one(self, flight: _Flight) -> None:
        """Runs one copy with its span and counter. A failure is recorded, and not raised."""
        segment, tip = flight.segment, self._assignment.topic_id_partition
        self._parts.telemetry.count("copy.requests", 1, tip.topic)
        try:
            with self._parts.telemetry.span("copy segment", tip, segment_attributes(segment)):
                await self._copy(flight)
        except Exception as error:
            flight.error = error
            self._failed(flight, error)

    async def _copy(self, flight: _Flight) -> None:
        """Uploads a segment, waits for the preceding copy, and then commits the segment.

        If the preceding copy has failed, this copy is rolled back. If it is unknown whether the
        preceding copy was committed, this copy is kept for the next run to resolve.
        """
        parts, work = self._parts, self._work
        broker = parts.logs.broker(self._assignment)
        uploaded = await parts.copies.store(self._assignment, broker, flight.segment)
        flight.end_upload()
        self._changed.set()
        try:
            await flight.wait()
        except BaseException:
            parts.copies.leave(work, uploaded)  # The next run rolls it back.
            raise
        previous = flight.before
        if previous is not None and not previous.committed:
            flight.unknown = previous.unknown
            await parts.copies.give_up(work, uploaded, keep=previous.unknown)
            return
        await parts.copies.commit(work, uploaded)
        flight.committed = True
        if self._failure is None:
            work.probing = False  # Copies may run concurrently again.
        self._has_ended(flight)
        topic = self._assignment.topic_id_partition.topic
        parts.telemetry.count("copy.bytes", flight.segment.segment_size_bytes, topic)
        if parts.clock.monotonic_s() - work.reported_s >= _REPORT_INTERVAL_S:
            await self._notify_broker()

    def _has_ended(self, flight: _Flight) -> None:
        flight.end_upload()
        flight.ended.set()
        self._changed.set()

    def _failed(self, flight: _Flight, error: Exception) -> None:
        self._failure = self._failure or error
        if not flight.committed:
            flight.unknown = flight.segment.segment_id.id in self._work.uncommitted
            self._work.probing = True

    async def _notify_broker(self) -> None:
        """Report the highest remote offset to the broker."""
        copied = max(flight.segment.end_offset for flight in self._flights if flight.committed)
        if copied > self._reported_offset and self._parts.registry.is_current(self._assignment):
            self._work.reported_s = self._parts.clock.monotonic_s()
            await self._parts.logs.report_highest_offset(self._assignment, copied)
            self._reported_offset = max(self._reported_offset, copied)

    async def _end(self) -> None:
        """Reports the highest committed offset to the broker, and raises if the run has failed.

        Raises:
            Exception: The error of the oldest failed copy, or else that of starting a copy or of
                the report.
        """
        failures = [flight.error for flight in self._flights if flight.error is not None]
        failure = failures[0] if failures else self._failure
        try:
            if any(flight.committed for flight in self._flights):
                await self._notify_broker()
        except AquiferError as error:
            failure = failure or error
            logger.warning(
                "broker_not_told", partition=str(self._work.topic_id_partition), error=str(error)
            )
        if failure is not None:
            raise failure


def _copied(flight: _Flight) -> TaskAction:
    return TaskAction(segment=flight.segment, action=ActionKind.COPIED, reason="ROLLED")
