"""The coordinator of all group types, which share one namespace and the committed offsets."""

import uuid
from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

import structlog
from aquifer_core.bounds.coordination import (
    GROUP_ID,
    MEMBER_PROTOCOLS,
    PROTOCOL_METADATA,
    stored_id_bytes,
)
from aquifer_core.cluster_metadata.groups import GroupStateStore, ShareState
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.ports import Clock
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.ports import OffsetStore
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.coordination.assigned import classic_members
from aquifer_broker.coordination.assigned.assignors import PartitionKey
from aquifer_broker.coordination.assigned.cache import Entry, GroupCache
from aquifer_broker.coordination.assigned.group import HeartbeatGroup
from aquifer_broker.coordination.assigned.patterns import Pattern, TopicPatterns
from aquifer_broker.coordination.assigned.values import (
    JOIN_EPOCH,
    GroupError,
    GroupType,
    Heartbeat,
    MembershipSettings,
)
from aquifer_broker.coordination.classic.coordinator import GroupCoordinator, limit_code
from aquifer_broker.coordination.classic.values import (
    GroupSettings,
    JoinRequest,
    JoinResult,
    MemberIdentity,
    SyncRequest,
    SyncResult,
)
from aquifer_broker.coordination.group_configs import GroupConfigs
from aquifer_broker.coordination.group_placement import GroupPlacement, GroupRefusedError
from aquifer_broker.coordination.limits import (
    MAX_STORED_ID_LENGTH,
    GroupLimitError,
    check,
    check_names,
    empty_group_bytes,
    in_turns,
)
from aquifer_broker.coordination.usage import GroupUsage

logger = structlog.get_logger(__name__)

_ABSENCE_CACHED_MS: Final = 60_000
_MAX_CACHED_ABSENCES: Final = 10_000
_FAILURES: Final = (GroupError, GroupRefusedError, AquiferError, TimeoutError)


class UnifiedCoordinator(GroupCoordinator):
    """Adds consumer and share groups to the classic coordinator, and stores groups of all types.

    An assignment is durable before a response reveals it, so members keep their partitions when the
    coordinator changes. The synchronous methods see a stored group after `load` or inside `writing`.
    """

    _is_durable = True

    def __init__(
        self,
        *,
        placement: GroupPlacement,
        view: ClusterView,
        offsets: OffsetStore,
        settings: GroupSettings,
        states: GroupStateStore,
        configs: GroupConfigs,
        clock: Clock,
    ) -> None:
        super().__init__(
            placement=placement, view=view, offsets=offsets, settings=settings, clock=clock
        )
        self.states = states
        self.configs = configs
        self._view = view
        self._patterns = TopicPatterns(view)
        self._cache = GroupCache(states, self, placement, view, clock)
        placement.on_moved(self._cache.drop)

    async def check_id(self, group_id: str) -> None:
        """Refuses an id that is too long, unless a group was stored under it before there was a limit.

        Raises:
            GroupLimitError: INVALID_GROUP_ID.
            UnavailableError: the store does not respond.
        """
        size_bytes = stored_id_bytes(group_id)
        if size_bytes <= GROUP_ID.most or self.get(group_id) is not None:
            return
        is_stored = len(group_id) <= MAX_STORED_ID_LENGTH and (
            await self.offsets.has_offsets(group_id) or (await self.states.get(group_id)).version
        )
        if not is_stored:
            check(GROUP_ID, size_bytes, ErrorCode.invalid_group_id)

    async def load(self, group_id: str) -> ErrorCode:
        """Reads a group from the store if necessary; returns why it cannot be served, or NONE."""
        try:
            await self._entry(group_id)
        except _FAILURES as error:
            return _code(group_id, error)
        return ErrorCode.none

    def loaded(self, group_id: str) -> HeartbeatGroup | None:
        """A consumer or share group in memory."""
        entry = self._cache.entries.get(group_id)
        if entry is None or entry.group is None:
            return None
        self._refresh(group_id, entry.group)
        return entry.group

    async def load_all(self) -> dict[str, HeartbeatGroup]:
        """Loads all groups that this broker coordinates, and returns the consumer and share groups.

        Sessions run only in loaded groups, so this is also due whenever groups may have moved here.
        """
        groups = {}
        async for group_id in in_turns(await self.states.group_ids()):
            try:
                if group := (await self._cache.load(group_id)).group:
                    groups[group_id] = group
            except GroupRefusedError:
                if not self._placement.refusal(group_id):
                    raise UnavailableError("a group is being read again; retry") from None
        return groups

    async def flush(self, group_id: str) -> ErrorCode:
        if (entry := self._cache.entries.get(group_id)) is None:
            return ErrorCode.not_coordinator
        try:
            await self._cache.save(entry)
        except (GroupError, GroupRefusedError) as error:
            return _code(group_id, error)
        except (AquiferError, TimeoutError) as error:
            logger.warning("group_not_stored", group=group_id, error=str(error))
            return ErrorCode.coordinator_not_available
        return ErrorCode.none

    async def usage(self, group_id: str) -> GroupUsage | None:
        entry = await self._resolved_entry(group_id)
        if (group := entry.group) is None:
            return await super().usage(group_id)
        self._observe_matches(entry, group, None)
        is_resolved = all(map(self._patterns.is_current, entry.patterns))
        topics = frozenset(group.subscribed_topics()) if is_resolved else None
        empty_since_ms = group.empty_since_ms
        if not group.members and empty_since_ms is None and entry.is_dirty:
            empty_since_ms = self._clock.now_ms()  # The write that records it is about to start.
        return GroupUsage(group.kind, group.kind, not group.members, empty_since_ms, topics)

    async def require(self, group_id: str, kind: GroupType) -> HeartbeatGroup:
        """An existing group of one type; fails with GROUP_ID_NOT_FOUND otherwise."""
        await self._entry(group_id)
        group = self.loaded(group_id)
        if group is None or group.kind is not kind:
            raise _not_found(kind)
        return group

    async def member_heartbeat(
        self, group_id: str, kind: GroupType, request: Heartbeat
    ) -> tuple[int, set[PartitionKey] | None]:
        """Applies a heartbeat durably; see `HeartbeatGroup.heartbeat`. A refused join creates no group."""
        # This reference keeps a new pattern alive until the entry has it.
        pattern = self._patterns.pattern(request.regex) if request.regex else None
        if request.epoch < JOIN_EPOCH:
            entry = await self._entry(group_id)
        else:
            entry = await self._resolved_entry(group_id, pattern)
        group = entry.group
        if group is None and request.epoch == JOIN_EPOCH:
            entry, group = await self._found_or_new(group_id, entry, kind)
        if group is None and request.epoch > JOIN_EPOCH:
            # Clients treat GROUP_ID_NOT_FOUND as fatal, but must rejoin after a database recovery.
            raise GroupError(ErrorCode.unknown_member_id, "unknown group; rejoin to create it")
        if group is None or group.kind is not kind:
            raise _not_found(kind)
        try:
            self._observe_matches(entry, group, request.regex)
            settings, reserve = self._refresh(group_id, group), partial(self._reserve, entry, group)
            result = group.heartbeat(request, settings, self._now_ms(), reserve)
            self._install(entry, group)
        finally:
            self._observe_matches(entry, group, None)
            await self._cache.save(entry)
        return result

    async def reset_shares(self, group_id: str, states: Sequence[ShareState]) -> None:
        """Sets or deletes start offsets of an empty share group, which is created if necessary."""
        entry, group = await self._found_or_new(
            group_id, await self._entry(group_id), GroupType.SHARE
        )
        if group.kind is not GroupType.SHARE:
            raise _not_found(GroupType.SHARE)
        self._reserve(entry, group, 0)
        self._refresh(group_id, group)
        self._install(entry, group)
        await self._cache.save(entry)
        async with self._cache.while_empty(entry):
            await self.states.reset_shares(group_id, states, self._placement.coordination(group_id))

    async def expire_members(self) -> None:
        """Removes members that have timed out and makes delayed assignments; run by a supervised loop.

        It also stores what no request did: classic groups that a timer emptied, or whose write failed.
        """
        now_ms, entries = self._now_ms(), tuple(self._cache.entries.values())
        absent = [
            entry
            for entry in entries
            if not (entry.group or self.get(entry.group_id) or entry.lock.locked())
        ]
        for place, entry in enumerate(reversed(absent)):
            if place >= _MAX_CACHED_ABSENCES or now_ms - entry.used_ms > _ABSENCE_CACHED_MS:
                self._cache.discard(entry)
        due = [entry for entry in entries if self._is_due(entry, now_ms)]
        async for entry in in_turns(due):
            if group := entry.group:
                self._observe_matches(entry, group, None)
                for member in group.expire(self._refresh(entry.group_id, group), self._now_ms()):
                    logger.info(
                        "group_member_expired", group=entry.group_id, member=member.member_id
                    )
        async for entry in in_turns(due):
            try:
                with suppress(GroupRefusedError):
                    await self._cache.save(entry)
            except GroupLimitError as error:
                limit_code(entry.group_id, error)

    def _is_due(self, entry: Entry, now_ms: int) -> bool:
        """Whether the expiry loop has something to do for a group."""
        if (group := entry.group) is None:
            classic = self.get(entry.group_id)
            return bool(classic and classic.unsaved) and not entry.lock.locked()
        is_busy = not group.is_quiet(now_ms) if group.members else bool(entry.patterns)
        return entry.is_dirty or is_busy

    async def delete_empty(self, group_id: str) -> None:
        entry = await self._entry(group_id)
        if self._is_unused(group_id) or (entry.group and entry.group.kind is GroupType.CONSUMER):
            try:
                await self._cache.delete(entry)
            except GroupRefusedError as error:
                if error.kafka_error_code is not ErrorCode.non_empty_group:
                    raise

    def note_offsets(self, group_id: str) -> None:
        if not self._is_loading(group_id) and self.loaded(group_id) is None:
            super().note_offsets(group_id)

    async def join(self, group_id: str, request: JoinRequest) -> JoinResult:
        """Handles a classic JoinGroup.

        The member joins a consumer group that has members, and replaces an empty one with a classic
        group.
        """
        try:
            _check_join(request)
            entry = await self._entry(group_id)
            if entry.group is not None:
                if entry.group.kind is GroupType.SHARE:
                    raise GroupError(ErrorCode.inconsistent_group_protocol, "a share group")
                if entry.group.members:
                    return await self._join_consumer_group(group_id, entry.group, request)
                if self._can_start_group(request):
                    await self._cache.delete(entry)
        except _FAILURES as error:
            return JoinResult(error=_code(group_id, error), member_id=request.identity.member_id)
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
        for identity in members:
            static = None if identity.member_id else group.static_member(identity.group_instance_id)
            try:
                member = static or group.member(identity.member_id, identity.group_instance_id)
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
            coordination = self._placement.coordination(group_id)
            entry = await self._cache.load(group_id)
            if entry.group is not None:
                await self._cache.delete(entry)
                await self.delete_offsets(group_id, None, coordination)
                return ErrorCode.none
        # Another request has deleted it meanwhile, and the bucket may still lack that.
        return await super().delete(group_id)

    async def _delete_group(self, group_id: str) -> None:
        await self._cache.delete(await self._cache.load(group_id))

    @asynccontextmanager
    async def writing(
        self, group_id: str, partitions: Collection[tuple[str, int]] | None = None
    ) -> AsyncIterator[None]:
        """Locks offsets like `GroupCoordinator.writing`, and also loads the group."""
        await self.check_id(group_id)
        async with super().writing(group_id, partitions):
            if self._is_loading(group_id):
                await self._entry(group_id)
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
        return entry is None or not entry.ready

    async def _entry(self, group_id: str) -> Entry:
        await self.check_id(group_id)
        return await self._cache.load(group_id)

    async def _resolved_entry(self, group_id: str, new: Pattern | None = None) -> Entry:
        """A group's entry, after its patterns and a new one were matched against the current topics."""
        entry = await self._entry(group_id)
        stored = entry.group.regexes() if entry.group else set()
        entry.patterns = tuple(map(self._patterns.pattern, stored))
        patterns = filter(None, (new, *entry.patterns))
        if outdated := [pattern for pattern in patterns if not self._patterns.is_current(pattern)]:
            for pattern in outdated:
                await self._patterns.resolve(pattern, is_stored=pattern.regex in stored)
            entry = await self._cache.load(group_id)
        return entry

    def _observe_matches(self, entry: Entry, group: HeartbeatGroup, new_regex: str | None) -> None:
        regexes = filter(None, {*group.regexes(), new_regex})
        entry.patterns = tuple(map(self._patterns.pattern, regexes))
        group.observe_matches(
            {
                pattern.regex: pattern.matches
                for pattern in entry.patterns
                if pattern.matches is not None
            }
        )

    async def _found_or_new(
        self, group_id: str, entry: Entry, kind: GroupType
    ) -> tuple[Entry, HeartbeatGroup]:
        """The stored group, or a new one for `_install`. A consumer group continues a classic one."""
        if entry.group is None and kind is GroupType.SHARE:
            # Waits for commits in progress, which would make it a classic group.
            async with self.writing(group_id):
                has_offsets = await self.offsets.has_offsets(group_id)
            entry = await self._cache.load(group_id)
            if has_offsets or self.get(group_id) is not None:
                raise _not_found(kind)
        if entry.group is not None:
            return entry, entry.group
        classic = self.get(group_id)
        if classic is not None and classic.members:
            return entry, classic_members.convert(classic, self._view, self._now_ms())
        return entry, HeartbeatGroup(kind, self._now_ms())

    def _reserve(self, entry: Entry, group: HeartbeatGroup, growth_bytes: int) -> None:
        if entry.group is group:
            self.memory.check(entry.memory_bytes, growth_bytes)
        else:
            new_bytes = 2 * empty_group_bytes(entry.group_id) + group.memory_bytes
            self.memory.check(0, new_bytes + growth_bytes)

    def _install(self, entry: Entry, group: HeartbeatGroup) -> None:
        if entry.group is not group:
            entry.group = group
            self.drop(entry.group_id, ErrorCode.rebalance_in_progress)

    async def _join_consumer_group(
        self, group_id: str, group: HeartbeatGroup, request: JoinRequest
    ) -> JoinResult:
        identity = request.identity
        if not self._is_valid_timeout(request.session_timeout_ms):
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

    def _is_valid_timeout(self, session_timeout_ms: int) -> bool:
        limits = self._settings
        return limits.min_session_timeout_ms <= session_timeout_ms <= limits.max_session_timeout_ms

    def _can_start_group(self, request: JoinRequest) -> bool:
        """Whether a new classic group would take the join."""
        is_new = not request.identity.member_id
        has_protocol = bool(request.protocol_type and request.protocols)
        return is_new and has_protocol and self._is_valid_timeout(request.session_timeout_ms)

    def _refresh(self, group_id: str, group: HeartbeatGroup) -> MembershipSettings:
        settings = self.configs.membership(group_id, group.kind)
        group.observe(self._view.topics, self._patterns.version, settings, self._now_ms())
        return settings

    def _now_ms(self) -> int:
        return int(self._clock.monotonic_s() * 1000)


def _not_found(kind: GroupType) -> GroupError:
    return GroupError(ErrorCode.group_id_not_found, f"the id does not belong to a {kind} group")


def _check_join(request: JoinRequest) -> None:
    check(MEMBER_PROTOCOLS, len(request.protocols), ErrorCode.invalid_request)
    identity = request.identity
    check_names(identity.member_id, identity.group_instance_id)
    check_names(request.client_id, request.protocol_type)
    for name, metadata in request.protocols:
        check_names(name)
        check(PROTOCOL_METADATA, len(metadata), ErrorCode.invalid_request)


def _code(group_id: str, error: Exception) -> ErrorCode:
    """The error code for a failure.

    Store failures, and a lost race to replace an empty group, get a code that clients retry.
    """
    if isinstance(error, GroupLimitError):
        return limit_code(group_id, error)
    code: ErrorCode | None = getattr(error, "kafka_error_code", None)
    if code is None or code is ErrorCode.non_empty_group:
        return ErrorCode.coordinator_load_in_progress
    return code
