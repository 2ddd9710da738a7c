"""Expires committed offsets (`offsets.retention.minutes`), and deletes empty groups that have none.

An offset is *due* if it is old enough to expire, or if it needs *upkeep*: its topic is deleted, or
the start of its retention has yet to be recorded. The age of a commit does not show that the offset
is unused, because consumers of a quiet topic may not commit for weeks. So the group's state decides
too (see `offsets.expiry`).

A deletion is fenced like a commit, and checks the age and pending offsets in its own statement, so
a concurrent commit wins. A group that moves more often than every two checks keeps its offsets.
"""

from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

import structlog
from aquifer_core.cluster_metadata.offset_expiry import DueOffsets
from aquifer_core.ports import Clock
from aquifer_core.runtime.checked_clock import expiry_time_ms

from aquifer_broker.cluster.ports import ClusterMetadata
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.coordination.assigned.values import GroupType
from aquifer_broker.coordination.classic.coordinator import GroupCoordinator
from aquifer_broker.coordination.group_placement import GroupPlacement, GroupRefusedError, Moved
from aquifer_broker.coordination.limits import GroupLimitError, in_turns
from aquifer_broker.coordination.offsets.expiry import plan_expiry
from aquifer_broker.coordination.offsets.writes import CoordinatedOffsets

logger = structlog.get_logger(__name__)


class OffsetCleanup:
    """One pass over the groups that this broker coordinates, to be repeated by a supervised loop.

    The times from which retention counts are all in the store. In addition, nothing of a group is
    deleted until this broker has coordinated it for `rejoin_s`, because its previous coordinator
    may have had members that it did not store.
    """

    def __init__(
        self,
        *,
        groups: GroupCoordinator,
        placement: GroupPlacement,
        metadata: ClusterMetadata,
        view: ClusterView,
        clock: Clock,
        retention_ms: int,
        rejoin_s: float,
    ) -> None:
        self._groups = groups
        self._placement = placement
        self._metadata = metadata
        self._clock = clock
        self._retention_ms = retention_ms
        self._rejoin_s = rejoin_s
        self._writes = CoordinatedOffsets(offsets=metadata, view=view)
        # For each group that this broker coordinates, when a pass first found it here.
        self._coordinated_since_s: dict[str, float] = {}
        placement.on_moved(self._note_moved)

    async def run(self) -> None:
        """Expires the due offsets of this broker's groups, and deletes the groups that are empty
        and have none left.

        A pass costs three listings, and further calls only for groups that it changes.

        Raises:
            UnavailableError, TimeoutError: the metadata service does not respond; the next run
                continues.
        """
        if not (time_ms := expiry_time_ms(self._clock)):
            return  # This broker's clock has not been checked against the service's yet.
        with_offsets = set(await self._metadata.list_groups())
        with_state = await self._metadata.group_states.group_ids()
        in_memory = [group.group_id for group in self._groups.groups()]
        # This leaves exactly this broker's groups in `_coordinated_since_s`.
        await self._note_present({*with_offsets, *with_state, *in_memory})
        all_due = await self._metadata.due_offsets(time_ms, self._retention_ms)
        due: dict[str, list[DueOffsets]] = defaultdict(list)
        async for offsets in in_turns(all_due):
            due[offsets.group_id].append(offsets)
        async for group_id in in_turns(tuple(self._coordinated_since_s)):
            with suppress(GroupRefusedError, GroupLimitError):
                has_expired_offsets = group_id in due and await self._expire(
                    group_id, due[group_id]
                )
                if has_expired_offsets or group_id not in with_offsets:
                    await self._delete_if_unused(group_id)

    async def _expire(self, group_id: str, due: Sequence[DueOffsets]) -> bool:
        """Expires those of a group's due offsets that no member may need, and returns whether any were deleted.

        Nothing is awaited between the decision and its request, so no member can join in between.
        """
        coordination = self._placement.coordination(group_id)
        expiry = plan_expiry(
            await self._groups.usage(group_id),
            due,
            retention_ms=self._retention_ms,
            expiry_time_ms=expiry_time_ms(self._clock),
            now_ms=self._clock.now_ms(),
        )
        if self._expects_members(group_id):
            # The expected members may need the offsets, so nothing expires. Upkeep is still done.
            expiry = replace(expiry, topics=())
        if not expiry.topics and not any(offsets.needs_upkeep for offsets in due):
            return False
        if deleted := await self._writes.expire(group_id, expiry, coordination):
            logger.info(
                "offsets_expired", group=group_id, offsets=deleted, topics=expiry.topics[:10]
            )
        return deleted > 0

    async def _delete_if_unused(self, group_id: str) -> None:
        """Deletes a classic or consumer group that has no members and no committed or pending offsets."""
        usage = await self._groups.usage(group_id)
        if usage and (not usage.is_empty or usage.kind == GroupType.SHARE):
            return
        if self._expects_members(group_id):
            return
        async with self._groups.writing(group_id):
            # Pending offsets are read first, because a transaction that ends between the two reads
            # turns them into committed ones.
            pending = await self._metadata.transactions.pending_offsets(group_id)
            if not pending and not await self._metadata.has_offsets(group_id):
                await self._groups.delete_empty(group_id)

    def _expects_members(self, group_id: str) -> bool:
        """Whether the group has just moved here, or a member has been told its id and will join with it."""
        since_s = self._coordinated_since_s.get(group_id)
        if since_s is None or self._clock.monotonic_s() - since_s < self._rejoin_s:
            return True
        classic = self._groups.get(group_id)
        return classic is not None and bool(classic.members.pending)

    async def _note_present(self, group_ids: set[str]) -> None:
        for group_id in self._coordinated_since_s.keys() - group_ids:
            del self._coordinated_since_s[group_id]
        async for group_id in in_turns(sorted(group_ids)):
            if not self._placement.refusal(group_id):
                self._coordinated_since_s.setdefault(group_id, self._clock.monotonic_s())

    def _note_moved(self, moved: Moved) -> None:
        for group_id in tuple(filter(moved, self._coordinated_since_s)):
            del self._coordinated_since_s[group_id]
