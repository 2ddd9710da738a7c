"""Expires offsets of idle groups (`offsets.retention.minutes`) and deleted topics."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

import structlog
from aquifer_core.cluster_metadata.topology import GroupOffset
from aquifer_core.ports import Clock

from aquifer_broker.cluster.view import ClusterChange, ClusterView
from aquifer_broker.coordination.classic.coordinator import GroupCoordinator
from aquifer_broker.coordination.classic.values import GroupState
from aquifer_broker.coordination.group_placement import GroupRefusedError, Moved
from aquifer_broker.coordination.limits import GroupLimitError, in_turns

logger = structlog.get_logger(__name__)


class _Empty(NamedTuple):
    """An empty group: its total join count, and when it was first seen empty."""

    visits: int
    since_s: float


class OffsetCleanup:
    """One pass over the groups that this broker coordinates, to be repeated by a supervised loop.

    Offsets expire when none was committed within the retention time and the group was empty for as long
    (KIP-211); age alone is not enough, since consumers of a quiet topic do not commit. The empty-since time
    is kept in memory and resets on a restart or coordinator change.
    """

    def __init__(
        self,
        *,
        groups: GroupCoordinator,
        view: ClusterView,
        clock: Clock,
        retention_ms: int,
    ) -> None:
        self._groups = groups
        self._view = view
        self._clock = clock
        self._retention_ms = retention_ms
        self._deleted_topics: dict[str, int] = {}
        self._empty: dict[str, _Empty] = {}
        view.on_change(self._note_deleted)
        groups.on_moved(self._note_moved)

    def on_deleted_topics(self, wake: Callable[[], None]) -> None:
        """Calls `wake` when topics were deleted, so that their offsets are deleted promptly."""
        self._view.on_change(lambda change: wake() if change.deleted_topics else None)

    async def run(self) -> None:
        """One pass.

        Raises:
            UnavailableError: the metadata service does not respond; the next run continues.
        """
        deleted_topics = dict(self._deleted_topics)
        stored = await self._groups.offsets.list_groups()
        self._track_empty_groups(stored)
        async for group_id in in_turns(stored):
            with suppress(GroupRefusedError, GroupLimitError):
                await self._clean(group_id, deleted_topics)
        for topic, deleted_ms in deleted_topics.items():
            if self._deleted_topics.get(topic) == deleted_ms:
                del self._deleted_topics[topic]

    def _track_empty_groups(self, stored: Sequence[str]) -> None:
        """Records when groups became empty, and drops those without offsets."""
        now_s = self._clock.monotonic_s()
        with_offsets = {each for each in stored if not self._groups.refusal(each)}
        before, self._empty = self._empty, {}
        for group in self._groups.groups():
            if group.group_id not in with_offsets:
                self._groups.forget_empty(group.group_id)
        for group_id in with_offsets:
            group_here = self._groups.get(group_id)
            if group_here is not None and group_here.state is not GroupState.EMPTY:
                continue
            visits = group_here.members.added if group_here is not None else 0
            known = before.get(group_id)
            is_same = known is not None and known.visits == visits
            self._empty[group_id] = known if known and is_same else _Empty(visits, now_s)

    async def _clean(self, group_id: str, deleted_topics: dict[str, int]) -> None:
        self._groups.coordination(group_id)
        async with self._groups.writing(group_id):
            coordination = self._groups.coordination(group_id)
            offsets = await self._groups.offsets.fetch_offsets(group_id, None)
            if self._is_expired(group_id, offsets):
                logger.info("group_expired", group=group_id, offsets=len(offsets))
                await self._groups.delete_offsets(group_id, None, coordination)
                self._groups.forget_empty(group_id)
                return
            # A topic may exist again under its name, with offsets committed since.
            gone = [
                (each.topic, each.partition)
                for each in offsets
                if each.commit_timestamp_ms <= deleted_topics.get(each.topic, -1)
            ]
            if gone:
                logger.info("offsets_of_deleted_topics_removed", group=group_id, offsets=len(gone))
                await self._groups.delete_offsets(group_id, gone, coordination)

    def _is_expired(self, group_id: str, offsets: Sequence[GroupOffset]) -> bool:
        group = self._groups.get(group_id)
        empty = self._empty.get(group_id)
        if not offsets or empty is None or self._groups.retains_offsets(group_id):
            return False
        if group is not None and (group.members.added != empty.visits):
            return False
        # Use the monotonic clock, so that a wall clock change cannot expire every group.
        if (self._clock.monotonic_s() - empty.since_s) * 1000 <= self._retention_ms:
            return False
        newest_ms = max(each.commit_timestamp_ms for each in offsets)
        return newest_ms + self._retention_ms < self._clock.now_ms()

    def _note_deleted(self, change: ClusterChange) -> None:
        now_ms = self._clock.now_ms()
        self._deleted_topics.update((topic.name, now_ms) for topic in change.deleted_topics)

    def _note_moved(self, moved: Moved) -> None:
        """A group coordinated by another broker, even briefly, may have had members there."""
        for group_id in tuple(self._empty):
            if moved(group_id):
                del self._empty[group_id]
