"""The coordinator of all group types, which share one namespace and the committed offsets."""

import uuid
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final

import structlog
from aquifer_core.cluster_metadata.groups import GroupStateStore, ShareState
from aquifer_core.errors import AquiferError
from aquifer_core.ports import Clock
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.ports import OffsetStore
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.coordination.assigned import classic_members
from aquifer_broker.coordination.assigned.assignors import PartitionKey
from aquifer_broker.coordination.assigned.cache import Entry, GroupCache
from aquifer_broker.coordination.assigned.group import HeartbeatGroup
from aquifer_broker.coordination.assigned.values import (
    JOIN_EPOCH,
    GroupError,
    GroupType,
    Heartbeat,
    MembershipSettings,
)
from aquifer_broker.coordination.classic.coordinator import GroupCoordinator
from aquifer_broker.coordination.classic.values import (
    GroupSettings,
    JoinRequest,
    JoinResult,
    MemberIdentity,
    SyncRequest,
    SyncResult,
)
from aquifer_broker.coordination.group_configs import GroupConfigs
from aquifer_broker.coordination.group_placement import GroupRefusedError

logger = structlog.get_logger(__name__)

_ABSENCE_CACHED_MS: Final = 60_000
_FAILURES: Final = (GroupError, GroupRefusedError, AquiferError, TimeoutError)


class UnifiedCoordinator(GroupCoordinator):
    """Adds consumer and share groups to the classic coordinator.

    Their state is durable before a response reveals it, so members keep their partitions when the
    coordinator changes. The synchronous methods see a stored group after `load` or inside `writing`.
    """

    def __init__(
        self,
        *,
        node_id: int,
        view: ClusterView,
        offsets: OffsetStore,
        settings: GroupSettings,
        states: GroupStateStore,
        configs: GroupConfigs,
        clock: Clock,
    ) -> None:
        super().__init__(node_id=node_id, view=view, offsets=offsets, settings=settings)
        self.states = states
        self.configs = configs
        self._view = view
        self._clock = clock
        self._cache = GroupCache(states, self.coordination, self._now_ms)
        self.on_moved(self._cache.drop)

    async def load(self, group_id: str) -> ErrorCode:
        """Reads a group from the store if necessary; returns why it cannot be served, or NONE."""
        if self.get(group_id) is not None:
            return self.refusal(group_id)
        try:
            await self._cache.load(group_id)
        except _FAILURES as error:
            return _code(error)
        return ErrorCode.none

    def loaded(self, group_id: str) -> HeartbeatGroup | None:
        """A consumer or share group in memory."""
        entry = self._cache.entries.get(group_id)
        if entry is None or entry.group is None:
            return None
        self._refresh(group_id, entry.group)
        return entry.group

    async def load_all(self) -> dict[str, HeartbeatGroup]:
        """The consumer and share groups that this broker coordinates."""
        groups = {}
        for group_id in await self.states.group_ids():
            if not self.refusal(group_id) and (group := (await self._cache.load(group_id)).group):
                groups[group_id] = group
        return groups

    async def require(self, group_id: str, kind: GroupType) -> HeartbeatGroup:
        """An existing group of one type; fails with GROUP_ID_NOT_FOUND otherwise."""
        await self._cache.load(group_id)
        group = self.loaded(group_id)
        if group is None or group.kind is not kind:
            raise _not_found(kind)
        return group

    async def member_heartbeat(
        self, group_id: str, kind: GroupType, request: Heartbeat
    ) -> tuple[int, set[PartitionKey] | None]:
        """Applies a heartbeat durably; see `HeartbeatGroup.heartbeat`."""
        if request.epoch == JOIN_EPOCH:
            entry = await self._create(group_id, kind)
        else:
            entry = await self._cache.load(group_id)
        group = entry.group
        if group is None and request.epoch > JOIN_EPOCH:
            # Clients treat GROUP_ID_NOT_FOUND as fatal, but must rejoin after a database recovery.
            raise GroupError(ErrorCode.unknown_member_id, "unknown group; rejoin to create it")
        if group is None or group.kind is not kind:
            raise _not_found(kind)
        try:
            return group.heartbeat(request, self._refresh(group_id, group), self._now_ms())
        finally:
            await self._cache.save(entry)

    async def reset_shares(self, group_id: str, states: Sequence[ShareState]) -> None:
        """Sets or deletes start offsets of an empty share group, which is created if necessary."""
        entry = await self._create(group_id, GroupType.SHARE)
        await self._cache.save(entry)
        async with self._cache.while_empty(entry):
            await self.states.reset_shares(group_id, states, self.coordination(group_id))

    async def expire_members(self) -> None:
        """Removes members that have timed out; run by a supervised loop."""
        now_ms = self._now_ms()
        for group_id, entry in tuple(self._cache.entries.items()):
            if entry.group is None:
                if now_ms - entry.used_ms > _ABSENCE_CACHED_MS and not entry.lock.locked():
                    del self._cache.entries[group_id]
            elif entry.group.members:
                for member in entry.group.expire(self._refresh(group_id, entry.group), now_ms):
                    logger.info("group_member_expired", group=group_id, member=member.member_id)
        for entry in tuple(self._cache.entries.values()):
            with suppress(GroupRefusedError):
                await self._cache.save(entry)

    async def expire_groups(self, retention_ms: int) -> None:
        """Deletes empty consumer groups without offsets or past retention; their offsets expire next."""
        for group_id, group in (await self.load_all()).items():
            if group.kind is GroupType.SHARE or group.members:
                continue
            has_offsets = await self.offsets.fetch_offsets(group_id, None)
            with suppress(GroupRefusedError):
                entry = await self._cache.load(group_id)
                is_old = self._now_ms() - group.active_ms > retention_ms
                if entry.group is group and (is_old or not has_offsets):
                    await self._cache.delete(entry)

    def retains_offsets(self, group_id: str) -> bool:
        return (
            super().retains_offsets(group_id)
            or self._is_loading(group_id)
            or self.loaded(group_id) is not None
        )

    async def join(self, group_id: str, request: JoinRequest) -> JoinResult:
        """A classic member joins a consumer group with members, and replaces an empty one."""
        if self.get(group_id) is None:
            try:
                entry = await self._cache.load(group_id)
                if entry.group is not None:
                    if entry.group.kind is GroupType.SHARE:
                        raise GroupError(ErrorCode.inconsistent_group_protocol, "a share group")
                    if entry.group.members:
                        return await self._join_consumer_group(group_id, entry.group, request)
                    await self._cache.delete(entry)
            except _FAILURES as error:
                return JoinResult(error=_code(error), member_id=request.identity.member_id)
        return await super().join(group_id, request)

    async def sync(self, group_id: str, request: SyncRequest) -> SyncResult:
        if code := await self.load(group_id):
            return SyncResult(error=code)
        if (group := self.loaded(group_id)) is None:
            return await super().sync(group_id, request)
        try:
            member = classic_members.validate(group, request.identity, request.generation_id)
        except GroupError as error:
            return SyncResult(error=error.kafka_error_code)
        group.touch(member, self._now_ms())
        if member.epoch != group.epoch and not member.revoking:
            return SyncResult(error=ErrorCode.rebalance_in_progress)
        return SyncResult(
            error=ErrorCode.none,
            protocol_type=request.protocol_type,
            protocol_name=request.protocol_name,
            assignment=classic_members.encode_assignment(member, self._view),
        )

    def heartbeat(self, group_id: str, identity: MemberIdentity, generation_id: int) -> ErrorCode:
        if (group := self.loaded(group_id)) is None:
            return super().heartbeat(group_id, identity, generation_id)
        try:
            member = classic_members.validate(group, identity, generation_id)
        except GroupError as error:
            return error.kafka_error_code
        group.touch(member, self._now_ms())
        must_rejoin = group.must_rejoin(member, self._now_ms())
        return ErrorCode.rebalance_in_progress if must_rejoin else ErrorCode.none

    def leave(
        self, group_id: str, members: Sequence[MemberIdentity]
    ) -> ErrorCode | list[ErrorCode]:
        """See `GroupCoordinator.leave`. Administrators remove static members by instance id alone."""
        group = self.loaded(group_id)
        if group is None or group.kind is GroupType.SHARE:
            return super().leave(group_id, members)
        codes = []
        for each in members:
            static = None if each.member_id else group.static_member(each.group_instance_id)
            try:
                member = static or group.member(each.member_id, each.group_instance_id)
            except GroupError as error:
                codes.append(error.kafka_error_code)
            else:
                group.remove([member], self._refresh(group_id, group), self._now_ms())
                codes.append(ErrorCode.none)
        return codes

    async def delete(self, group_id: str) -> ErrorCode:
        if code := await self.load(group_id):
            return code
        if self.loaded(group_id) is None:
            return await super().delete(group_id)
        async with self.writing(group_id):
            coordination = self.coordination(group_id)
            entry = await self._cache.load(group_id)
            if entry.group is None:
                return ErrorCode.group_id_not_found
            await self._cache.delete(entry)
            await self.delete_offsets(group_id, None, coordination)
            return ErrorCode.none

    @asynccontextmanager
    async def writing(
        self, group_id: str, partitions: Collection[tuple[str, int]] | None = None
    ) -> AsyncIterator[None]:
        """As `GroupCoordinator.writing`, and loads the group."""
        async with super().writing(group_id, partitions):
            if self._is_loading(group_id):
                await self._cache.load(group_id)
            yield

    def _check_commit(
        self, group_id: str, identity: MemberIdentity, generation_id: int
    ) -> ErrorCode:
        if self._is_loading(group_id):
            return ErrorCode.coordinator_load_in_progress
        if (group := self.loaded(group_id)) is None:
            return super()._check_commit(group_id, identity, generation_id)
        return group.check_offsets(identity.member_id, generation_id)

    def _is_loading(self, group_id: str) -> bool:
        entry = self._cache.entries.get(group_id)
        return self.get(group_id) is None and (entry is None or not entry.ready)

    async def _create(self, group_id: str, kind: GroupType) -> Entry:
        """Loads or creates a group of one type. A consumer group takes over a classic one."""
        entry = await self._cache.load(group_id)
        if entry.group is None and kind is GroupType.SHARE:
            has_offsets = await self.offsets.fetch_offsets(group_id, None)
            entry = await self._cache.load(group_id)
            if has_offsets or self.get(group_id) is not None:
                raise _not_found(kind)
        if entry.group is None:
            classic = self.get(group_id)
            if classic is not None and classic.members:
                entry.group = classic_members.convert(classic, self._view, self._now_ms())
            else:
                entry.group = HeartbeatGroup(kind, self._now_ms())
            self._drop(group_id, ErrorCode.rebalance_in_progress)
            self._refresh(group_id, entry.group)
        if entry.group.kind is not kind:
            raise _not_found(kind)
        return entry

    async def _join_consumer_group(
        self, group_id: str, group: HeartbeatGroup, request: JoinRequest
    ) -> JoinResult:
        identity, limits = request.identity, self._settings
        if not (
            limits.min_session_timeout_ms
            <= request.session_timeout_ms
            <= limits.max_session_timeout_ms
        ):
            return JoinResult(error=ErrorCode.invalid_session_timeout, member_id=identity.member_id)
        member_id = identity.member_id or str(uuid.uuid4())
        heartbeat = classic_members.as_heartbeat(request, member_id, self._view)
        if identity.group_instance_id is None:
            if not identity.member_id and request.requires_known_member_id:
                return JoinResult(error=ErrorCode.member_id_required, member_id=member_id)
        elif identity.member_id:
            group.member(member_id, identity.group_instance_id)
        epoch, _ = await self.member_heartbeat(group_id, GroupType.CONSUMER, heartbeat)
        return JoinResult(
            error=ErrorCode.none,
            member_id=member_id,
            generation_id=epoch,
            protocol_type=request.protocol_type,
            protocol_name=request.protocols[0][0],
        )

    def _refresh(self, group_id: str, group: HeartbeatGroup) -> MembershipSettings:
        settings = self.configs.membership(group_id, group.kind)
        group.observe(self._view.topics, self._view.version, settings)
        return settings

    def _now_ms(self) -> int:
        return int(self._clock.monotonic_s() * 1000)


def _not_found(kind: GroupType) -> GroupError:
    return GroupError(ErrorCode.group_id_not_found, f"the id does not belong to a {kind} group")


def _code(error: Exception) -> ErrorCode:
    """Clients retry after store failures, and after losing the race to replace an empty group."""
    code: ErrorCode | None = getattr(error, "kafka_error_code", None)
    if code is None or code is ErrorCode.non_empty_group:
        return ErrorCode.coordinator_load_in_progress
    return code
