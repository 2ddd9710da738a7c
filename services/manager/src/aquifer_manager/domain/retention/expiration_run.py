"""Deletes the segments that a retention plan has chosen, in groups that share their metadata calls.

A deletion has three steps: *mark* the segment in metadata, *erase* its objects from the store, and
*finish* the deletion in metadata.
"""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from itertools import groupby
from typing import Final

from aquifer_core.concurrency.fan_out import gather_all
from aquifer_core.errors import AquiferError, StaleLeaderEpochError
from aquifer_core.ports import RetentionCandidate
from aquifer_core.segment import RemoteLogSegmentMetadata

from aquifer_manager.domain.partitions.assignment import Assignment
from aquifer_manager.domain.ports import Telemetry, segment_attributes
from aquifer_manager.domain.retention.segment_deletion import SegmentDeletion, log_failed_deletion
from aquifer_manager.domain.rewrite.successors import is_replaced

_GROUP_SIZE: Final = 16


class ExpirationRun:
    """One run of deletions for a leader. A segment that cannot be deleted does not stop the others.

    The run ends early once `is_current` says that the broker no longer leads the partition.

    Attributes:
        deleted: The candidates that are gone.
        failures: An error for each candidate whose deletion has failed.
    """

    def __init__(
        self,
        leader: Assignment,
        deletion: SegmentDeletion,
        telemetry: Telemetry,
        is_current: Callable[[Assignment], bool],
    ) -> None:
        self._leader = leader
        self._deletion = deletion
        self._telemetry = telemetry
        self._is_current = is_current
        self.deleted: list[RetentionCandidate] = []
        self.failures: list[AquiferError] = []

    async def delete(self, candidates: Sequence[RetentionCandidate]) -> None:
        """Deletes candidates in their order.

        Raises:
            StaleLeaderEpochError: Metadata knows a later leader.
        """
        for group in _groups(candidates):
            if not self._is_current(self._leader):
                return
            await self._attempt(group, self._delete_group(group))

    async def _delete_group(self, group: Sequence[RetentionCandidate]) -> None:
        """Marks, erases and finishes a group of segments that have the same reason for deletion.

        If metadata does not mark or finish them all in one call, they are deleted one by one.
        """
        deletion, leader, reason = self._deletion, self._leader, group[0].reason.value
        if not await deletion.mark_all(_segments(group), reason=reason, leader=leader):
            for candidate in group:
                if self._is_current(leader):
                    await self._attempt([candidate], self._delete_alone(candidate))
            return
        if is_replaced(group[0].metadata):
            # A rewrite has put their records in another segment, so they can go in any order.
            are_erased = await gather_all(map(self._erase, group))
        else:
            # The oldest goes first, so that an interruption leaves no gap in the store.
            are_erased = [
                self._is_current(leader) and await self._erase(member) for member in group
            ]
        erased = [member for member, is_erased in zip(group, are_erased, strict=True) if is_erased]
        if await deletion.finish_all(_segments(erased), reason=reason, leader=leader):
            self._note_deleted(erased)
        else:
            for candidate in erased:
                await self._attempt([candidate], self._delete_alone(candidate))

    async def _erase(self, candidate: RetentionCandidate) -> bool:
        async def erase() -> None:
            with self._span(candidate.metadata):
                await self._deletion.delete_objects(candidate.metadata)

        return await self._attempt([candidate], erase())

    async def _delete_alone(self, candidate: RetentionCandidate) -> None:
        with self._span(candidate.metadata):
            await self._deletion.delete(
                candidate.metadata,
                reason=candidate.reason.value,
                broker_id=self._leader.broker_id,
                leader_epoch=self._leader.leader_epoch,
            )
        self._note_deleted([candidate])

    async def _attempt(
        self, candidates: Sequence[RetentionCandidate], step: Awaitable[None]
    ) -> bool:
        """Awaits `step`, and returns whether it succeeded.

        A failure is recorded for each of the candidates. A stale leader epoch is raised instead,
        which ends the run.
        """
        try:
            await step
        except StaleLeaderEpochError:
            raise
        except AquiferError as error:
            for candidate in candidates:
                self.failures.append(error)
                log_failed_deletion(candidate.metadata, candidate.reason.value, error)
            return False
        return True

    def _note_deleted(self, candidates: Sequence[RetentionCandidate]) -> None:
        self._leader.work.deleted_segments += len(candidates)
        self.deleted += candidates

    def _span(self, segment: RemoteLogSegmentMetadata) -> AbstractContextManager[None]:
        tip = self._leader.topic_id_partition
        return self._telemetry.span("delete segment", tip, segment_attributes(segment))


def _groups(candidates: Sequence[RetentionCandidate]) -> Iterator[list[RetentionCandidate]]:
    """Splits candidates into runs that go for the same reason."""
    for _, alike in groupby(candidates, lambda one: (one.reason, is_replaced(one.metadata))):
        run = list(alike)
        for start in range(0, len(run), _GROUP_SIZE):
            yield run[start : start + _GROUP_SIZE]


def _segments(candidates: Sequence[RetentionCandidate]) -> list[RemoteLogSegmentMetadata]:
    return [candidate.metadata for candidate in candidates]
