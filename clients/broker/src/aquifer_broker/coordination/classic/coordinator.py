"""Group coordinator: drives group state machines with timers and the offset store."""

import asyncio
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Final

import structlog
from aquifer_core.bounds.coordination import CLASSIC_GROUP
from aquifer_core.cluster_metadata.topology import Coordination, GroupOffset
from aquifer_core.ports import Clock
from aquifer_core.runtime.clock import SystemClock
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.ports import OffsetStore
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.coordination.classic.group import Group
from aquifer_broker.coordination.classic.subscriptions import topics_of
from aquifer_broker.coordination.classic.values import (
    GroupRecord,
    GroupSettings,
    GroupState,
    JoinRequest,
    JoinResult,
    MemberIdentity,
    SyncRequest,
    SyncResult,
)
from aquifer_broker.coordination.group_placement import GroupPlacement, GroupRefusedError, Moved
from aquifer_broker.coordination.limits import (
    THREAD_FROM_BYTES,
    GroupLimitError,
    GroupMemory,
    check,
    empty_group_bytes,
)
from aquifer_broker.coordination.offsets.turns import OffsetWriteLocks
from aquifer_broker.coordination.offsets.writes import CoordinatedOffsets
from aquifer_broker.coordination.usage import CLASSIC, CONSUMER_PROTOCOL, GroupUsage

logger = structlog.get_logger(__name__)


# A group's timer fires one millisecond late for this many members.
_MEMBERS_PER_PAUSE_MS: Final = 50


class GroupCoordinator:
    """Coordinates the classic groups that hash to this broker, and their offsets.

    By itself it keeps groups only in memory. Its subclass `UnifiedCoordinator` makes them durable:
    `flush` stores a group's `unsaved` record.

    `placement` says whether this broker coordinates a group. `placement.refusal` returns NONE if it
    does, and otherwise the error code. `placement.coordination` raises that error, or returns a
    token with which the store fences the writes of a former coordinator.
    """

    _is_durable = False

    def __init__(
        self,
        *,
        placement: GroupPlacement,
        view: ClusterView,
        offsets: OffsetStore,
        settings: GroupSettings,
        clock: Clock | None = None,
    ) -> None:
        self._clock = clock or SystemClock()
        self.offsets = offsets
        self.memory = GroupMemory()
        self._writes = CoordinatedOffsets(offsets=offsets, view=view)
        self._placement = placement
        self._settings = settings
        self._groups: dict[str, Group] = {}
        self._timers: dict[str, asyncio.TimerHandle] = {}
        self._offset_locks = OffsetWriteLocks()
        self._placement.on_moved(self._drop_moved)

    def get(self, group_id: str) -> Group | None:
        """A classic group in memory."""
        return self._groups.get(group_id)

    def groups(self) -> list[Group]:
        """The classic groups in memory."""
        return list(self._groups.values())

    async def usage(self, group_id: str) -> GroupUsage | None:
        """Describes whether a group is empty, since when, and which topics it reads.

        Returns None if the group is unknown or no member has ever joined it. The topics are known
        only for an empty group and for a stable group of consumers, and are otherwise None.

        The subclass loads the group if necessary. The method may be called inside `writing`.

        Raises:
            GroupRefusedError: this broker does not coordinate the group.
            UnavailableError, TimeoutError: the group could not be loaded.
        """
        self._placement.coordination(group_id)  # Raises unless this broker is the coordinator.
        group = self._groups.get(group_id)
        if group is None or group.protocol_type is None:
            return None
        if group.state is GroupState.EMPTY:
            return GroupUsage(CLASSIC, group.protocol_type, True, group.empty_since_ms, frozenset())
        protocol_type, generation_id, topics = group.protocol_type, group.generation_id, None
        if group.state is GroupState.STABLE and protocol_type == CONSUMER_PROTOCOL:
            subscriptions = {member.metadata(group.protocol_name) for member in group.members}
            if sum(map(len, subscriptions)) < THREAD_FROM_BYTES:
                topics = topics_of(subscriptions)
            else:
                topics = await asyncio.to_thread(topics_of, subscriptions)
        # The group may have rebalanced while the thread ran.
        is_current = (group.state, group.generation_id) == (GroupState.STABLE, generation_id)
        return GroupUsage(CLASSIC, protocol_type, False, None, topics if is_current else None)

    def restore(self, group_id: str, record: GroupRecord) -> None:
        """Continues a stored group; the sessions of its members start now."""
        group = self._groups[group_id] = self._new_group(group_id)
        group.restore(record, _now_ms())
        self._record_size_and_set_timer(group)

    def saved(self, group: Group, record: GroupRecord, error: ErrorCode) -> None:
        """Tells a group whether its `record` was stored, which is so if `error` is NONE."""
        group.saved(record, error, _now_ms())
        self._record_size_and_set_timer(group)

    async def flush(self, group_id: str) -> ErrorCode:
        """Stores the changes of a durable group; returns why that failed, or NONE."""
        return self._placement.refusal(group_id)

    def _new_group(self, group_id: str) -> Group:
        return Group(group_id, self._settings, clock=self._clock, is_durable=self._is_durable)

    async def _save_and_await[Result](
        self, group: Group, unsaved_before: GroupRecord | None, answer: asyncio.Future[Result]
    ) -> Result:
        """Stores what a request has changed in the group, and then waits for the request's `answer`.

        `unsaved_before` is the group's unsaved record from before the request. A failure to store
        reaches the waiting members through the group.
        """
        self._record_size_and_set_timer(group)
        has_new_record = group.unsaved is not unsaved_before
        # `join` does not keep a new group whose first request was refused, so that is not stored.
        if has_new_record and self._groups.get(group.group_id) is group:
            await self.flush(group.group_id)
        return await answer

    async def join(self, group_id: str, request: JoinRequest) -> JoinResult:
        """Handles a JoinGroup request, and waits until the rebalance is complete.

        A new group is kept only if the request has given it a member or a pending member.
        """
        refusal = self._placement.refusal(group_id)
        if refusal is not ErrorCode.none:
            return JoinResult(error=refusal, member_id=request.identity.member_id)
        group = self._groups.get(group_id)
        unsaved_before = group.unsaved if group else None
        if group is None:
            if request.identity.member_id:
                unknown = ErrorCode.unknown_member_id
                return JoinResult(error=unknown, member_id=request.identity.member_id)
            group = self._new_group(group_id)
            group.checkpoint(_now_ms())  # Gives the new group an unsaved record, to be stored.
        try:
            self._check_growth(group, group.join_growth_bytes(request))
        except GroupLimitError as error:
            return JoinResult(
                error=limit_code(group_id, error), member_id=request.identity.member_id
            )
        answer: asyncio.Future[JoinResult] = asyncio.get_running_loop().create_future()
        group.join(request, _now_ms(), _resolve(answer))
        if group.members or group.members.pending:
            self._groups[group_id] = group
        return await self._save_and_await(group, unsaved_before, answer)

    async def sync(self, group_id: str, request: SyncRequest) -> SyncResult:
        """Handles a SyncGroup request, and waits until the leader's assignments have arrived and are stored."""
        refusal = self._placement.refusal(group_id)
        if refusal is not ErrorCode.none:
            return SyncResult(error=refusal)
        group = self._groups.get(group_id)
        if group is None:
            return SyncResult(error=ErrorCode.unknown_member_id)
        try:
            self._check_growth(group, group.sync_growth_bytes(request))
        except GroupLimitError as error:
            return SyncResult(error=limit_code(group_id, error))
        answer: asyncio.Future[SyncResult] = asyncio.get_running_loop().create_future()
        unsaved_before = group.unsaved
        group.sync(request, _now_ms(), _resolve(answer))
        return await self._save_and_await(group, unsaved_before, answer)

    def heartbeat(self, group_id: str, identity: MemberIdentity, generation_id: int) -> ErrorCode:
        """Renews a member's session."""
        refusal = self._placement.refusal(group_id)
        group = self._groups.get(group_id)
        if refusal is not ErrorCode.none or group is None:
            return refusal or ErrorCode.unknown_member_id
        return group.heartbeat(identity, generation_id, _now_ms())

    def leave(
        self, group_id: str, members: Sequence[MemberIdentity]
    ) -> ErrorCode | list[ErrorCode]:
        """Removes members; returns one code each, or one for all when this broker does not serve the group.

        Call `flush` before responding.
        """
        refusal = self._placement.refusal(group_id)
        if refusal is not ErrorCode.none:
            return refusal
        group = self._groups.get(group_id)
        if group is None:
            return [ErrorCode.unknown_member_id] * len(members)
        codes = [group.leave(identity, _now_ms()) for identity in members]
        self._record_size_and_set_timer(group)
        return codes

    async def commit(
        self,
        group_id: str,
        identity: MemberIdentity,
        generation_id: int,
        offsets: Sequence[GroupOffset],
    ) -> ErrorCode:
        """Validates the member and stores its offsets.

        If the store refuses the write because a broker has registered meanwhile, both steps are
        repeated.

        Raises:
            UnavailableError, TimeoutError: the write failed, or timed out behind earlier writes.
        """
        refusal = self._placement.refusal(group_id)
        if refusal is not ErrorCode.none:
            return refusal
        partitions = [(offset.topic, offset.partition) for offset in offsets]
        async with self.writing(group_id, partitions):
            while True:
                try:
                    coordination = self._placement.coordination(group_id)
                    error = self._check_commit(group_id, identity, generation_id)
                    if error is not ErrorCode.none or not offsets:
                        return error
                    if await self._writes.commit(group_id, offsets, coordination):
                        self.note_offsets(group_id)
                        return ErrorCode.none
                except GroupRefusedError as refused:
                    return refused.kafka_error_code

    def note_offsets(self, group_id: str) -> None:
        """Creates an empty group for an id under which offsets were stored without members."""
        if group_id not in self._groups and not self._placement.refusal(group_id):
            group = self._groups[group_id] = self._new_group(group_id)
            self._record_size_and_set_timer(group)

    def _check_growth(self, group: Group, growth_bytes: int) -> None:
        if self._groups.get(group.group_id) is not group:
            growth_bytes += empty_group_bytes(group.group_id)
        if growth_bytes > 0:
            check(CLASSIC_GROUP, group.size_bytes + growth_bytes)
            self.memory.check(group.size_bytes, growth_bytes)

    def _check_commit(
        self, group_id: str, identity: MemberIdentity, generation_id: int
    ) -> ErrorCode:
        """Returns NONE if the member may commit offsets, or else the error.

        An unknown group accepts only a commit from outside any generation, and only if there is
        memory for a new group.
        """
        group = self._groups.get(group_id)
        if group is None:
            if generation_id >= 0:
                return ErrorCode.illegal_generation
            group = self._new_group(group_id)
            try:
                self._check_growth(group, 0)
            except GroupLimitError as error:
                return limit_code(group_id, error)
        return group.check_commit(identity, generation_id, _now_ms())

    def check_transactional_commit(
        self, group_id: str, identity: MemberIdentity, generation_id: int
    ) -> ErrorCode:
        """Validates the member of a TxnOffsetCommit, and returns NONE or the error.

        Unlike an ordinary commit, it may name no member, and may come during a rebalance (KIP-447).
        """
        error = self._check_commit(group_id, identity, generation_id)
        if error is ErrorCode.group_max_size_reached:  # There is no memory for a new group.
            return error
        names_no_member = not identity.member_id and identity.group_instance_id is None
        if generation_id < 0 and names_no_member:
            return ErrorCode.none
        # TxnOffsetCommit reports the old epoch of a KIP-848 member with the classic error code.
        if error is ErrorCode.stale_member_epoch:
            return ErrorCode.illegal_generation
        return ErrorCode.none if error is ErrorCode.rebalance_in_progress else error

    async def delete(self, group_id: str) -> ErrorCode:
        """Deletes an empty group with its offsets.

        Raises:
            UnavailableError, TimeoutError: the offsets could not be deleted.
            GroupRefusedError: this broker has lost the group meanwhile.
        """
        refusal = self._placement.refusal(group_id)
        if refusal is not ErrorCode.none:
            return refusal
        async with self.writing(group_id):
            coordination = self._placement.coordination(group_id)
            known = group_id in self._groups or await self.offsets.has_offsets(group_id)
            group = self._groups.get(group_id)
            if group is not None and group.state is not GroupState.EMPTY:
                return ErrorCode.non_empty_group
            if known:
                # The group is deleted before its offsets. A member that joins in between starts a
                # new group, and its commits wait for the lock until the old offsets are gone.
                await self._delete_group(group_id)
            # A deletion of offsets is also recorded in the bucket. An earlier request may have
            # failed before that step, so the deletion is repeated even for an unknown group.
            await self.delete_offsets(group_id, None, coordination)
            return ErrorCode.none if known else ErrorCode.group_id_not_found

    async def _delete_group(self, group_id: str) -> None:
        self.drop(group_id, ErrorCode.group_id_not_found)

    async def delete_offsets(
        self,
        group_id: str,
        partitions: Sequence[tuple[str, int]] | None,
        coordination: Coordination,
    ) -> None:
        """Deletes the offsets of some partitions, or of all for None.

        Call it inside `writing`. Take `coordination` before deciding on the deletion, so that the
        store refuses it if the group may have moved since.

        Raises:
            UnavailableError, TimeoutError: they could not be deleted, or brokers have registered
                meanwhile.
            GroupRefusedError: this broker has lost the group meanwhile.
        """
        await self._writes.delete(group_id, partitions, coordination)

    def writing(
        self, group_id: str, partitions: Collection[tuple[str, int]] | None = None
    ) -> AbstractAsyncContextManager[None]:
        """Locks some or all of a group's offsets, in FIFO order, for validation and writing.

        Raises:
            TimeoutError: earlier writers took too long.
        """
        return self._offset_locks.of(group_id, partitions)

    async def delete_empty(self, group_id: str) -> None:
        """Deletes a classic or consumer group with no current or pending members, also from the store.

        Its offsets are kept. Does nothing to other groups. May be called inside `writing`.

        Raises:
            GroupRefusedError: this broker has lost the group.
            UnavailableError, TimeoutError: the store does not respond.
        """
        if self._is_unused(group_id):
            self.drop(group_id, ErrorCode.group_id_not_found)

    def _is_unused(self, group_id: str) -> bool:
        group = self._groups.get(group_id)
        return group is not None and group.state is GroupState.EMPTY and not group.members.pending

    def close(self) -> None:
        """Gives up all groups; their members find another coordinator."""
        self._placement.close()

    def _drop_moved(self, moved: Moved) -> None:
        for group_id in tuple(self._groups):
            if moved(group_id):
                logger.info("group_moved", group=group_id)
                self.drop(group_id, ErrorCode.not_coordinator)

    def drop(self, group_id: str, error: ErrorCode) -> None:
        """Removes a classic group from memory; requests that wait get the error."""
        if (group := self._groups.pop(group_id, None)) is not None:
            group.kill(error)
            self.memory.record(group, 0)
        if (timer := self._timers.pop(group_id, None)) is not None:
            timer.cancel()

    def _record_size_and_set_timer(self, group: Group) -> None:
        """Records the group's memory, and sets the timer for its next deadline.

        It does nothing for a group that is not in memory. Heartbeats only extend deadlines, so they
        need not call it.
        """
        if self._groups.get(group.group_id) is not group:
            return
        self.memory.record(group, empty_group_bytes(group.group_id) + group.size_bytes)
        if (timer := self._timers.pop(group.group_id, None)) is not None:
            timer.cancel()
        if (deadline_ms := group.next_tick_ms()) is not None:
            member_count = len(group.members) + len(group.members.pending)
            # A tick visits every member, so a large group's timer is delayed to tick less often.
            deadline_ms += member_count // _MEMBERS_PER_PAUSE_MS
            self._timers[group.group_id] = asyncio.get_running_loop().call_at(
                deadline_ms / 1000, self._tick, group
            )

    def _tick(self, group: Group) -> None:
        try:
            group.tick(_now_ms())
        except Exception:
            logger.exception("group_timer_failed", group=group.group_id)
        self._record_size_and_set_timer(group)


def limit_code(group_id: str, error: GroupLimitError) -> ErrorCode:
    """The code for a response that has no message. The log names the limit instead."""
    logger.warning("group_limit_reached", group=group_id[:200], error=str(error))
    return error.kafka_error_code


def _now_ms() -> int:
    # Rounded up, so that a timer that fires on time finds its deadline reached.
    return -int(-asyncio.get_running_loop().time() * 1000 // 1)


def _resolve[Result](answer: asyncio.Future[Result]) -> Callable[[Result], None]:
    def resolve(result: Result) -> None:
        if not answer.done():
            answer.set_result(result)

    return resolve
