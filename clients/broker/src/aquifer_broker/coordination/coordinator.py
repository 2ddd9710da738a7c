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
    coordinator changes. The synchronous methods see a stored group only after `load` or inside
    `writing`.

    Each group id has an `Entry` in the cache. Its `group` is the consumer or share group, and is
    None if the id has a classic group or none. Classic groups are held by the base class, and `get`
    returns them. `loaded` returns a consumer or share group. A consumer group may also have members
    that use the classic protocol. A *pattern* is a regex subscription with the topics that it
    matches.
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
        """Refuses a group id that is too long, unless a group or offsets exist under it.

        Versions without the limit may have stored such an id, and its group must stay usable.

        Raises:
            GroupLimitError: INVALID_GROUP_ID.
            UnavailableError: the store does not respond.
        """
        size_bytes = stored_id_bytes(group_id)
        if size_bytes <= GROUP_ID.most or self.get(group_id) is not None:
            return
        could_be_stored = len(group_id) <= MAX_STORED_ID_LENGTH
        # The store reports version 0 for a group that it does not have.
        is_stored = could_be_stored and (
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

        Sessions expire only in loaded groups, so call it whenever groups may have moved here.
        """
        groups = {}
        async for group_id in in_turns(await self.states.group_ids()):
            try:
                if group := (await self._cache.load(group_id)).group:
                    groups[group_id] = group
            except GroupRefusedError:
                # A group of another broker is skipped. If the group is this broker's, its cache
                # entry was dropped during the load, and the result would be incomplete.
                if not self._placement.refusal(group_id):
                    raise UnavailableError("a group is being read again; retry") from None
        return groups

    async def flush(self, group_id: str) -> ErrorCode:
        """Stores a group's unsaved changes, and returns NONE or the error code for its clients."""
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
        """Describes how a group uses its offsets: whether it is empty, since when, and which topics it reads.

        The topics are None, meaning unknown, while a regex is not resolved. The result is None if
        there is no group.
        """
        entry = await self._resolved_entry(group_id)
        if (group := entry.group) is None:
            return await super().usage(group_id)
        self._observe_matches(entry, group, None)
        is_resolved = all(map(self._patterns.is_current, entry.patterns))
        topics = frozenset(group.subscribed_topics()) if is_resolved else None
        empty_since_ms = group.empty_since_ms
        if not group.members and empty_since_ms is None and entry.is_dirty:
            # The group has just become empty. Its time is only set when the change is stored.
            empty_since_ms = self._clock.now_ms()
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
        """Applies the heartbeat of a consumer or share group's member, and stores the result before returning.

        A join creates the group if necessary, or converts a classic one. A refused join creates no
        group.

        Returns:
            The member's epoch, and its assignment, or None if the member already has that.
        """
        # Patterns are cached weakly. This variable keeps a new one alive until the entry holds it.
        pattern = self._patterns.pattern(request.regex) if request.regex else None
        if request.epoch < JOIN_EPOCH:  # A member that leaves needs no regex resolved.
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
            settings = self._refresh(group_id, group)
            reserve = partial(self._reserve, entry, group)
            result = group.heartbeat(request, settings, self._now_ms(), reserve)
            # A new group enters the cache only here, after the join has been accepted.
            self._install(entry, group)
        finally:
            # Keep only the matches of the members' regexes, and not those of a refused request.
            self._observe_matches(entry, group, None)
            await self._cache.save(entry)
        return result

    async def reset_shares(self, group_id: str, states: Sequence[ShareState]) -> None:
        """Sets or deletes the start offsets of an empty share group.

        A group that does not exist is first created and stored, if there is memory for it.
        """
        entry, group = await self._found_or_new(
            group_id, await self._entry(group_id), GroupType.SHARE
        )
        if group.kind is not GroupType.SHARE:
            raise _not_found(GroupType.SHARE)
        self._reserve(entry, group, 0)  # Raises if a new group does not fit in memory.
        self._refresh(group_id, group)
        self._install(entry, group)  # Puts a new group into the cache.
        await self._cache.save(entry)
        async with self._cache.while_empty(entry):
            await self.states.reset_shares(group_id, states, self._placement.coordination(group_id))

    async def expire_members(self) -> None:
        """Removes members that have timed out, and computes delayed assignments. A supervised loop runs it.

        It also stores the changes that no request has stored. For example, a timer may have emptied
        a classic group, or a write may have failed.
        """
        now_ms, entries = self._now_ms(), tuple(self._cache.entries.values())
        self._evict_entries_without_group(entries, now_ms)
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
                limit_code(entry.group_id, error)  # Logs that the group is too large to store.

    def _evict_entries_without_group(self, entries: Sequence[Entry], now_ms: int) -> None:
        """Evicts the cache entries of ids that have no group, if they are old or too many.

        `entries` has the oldest first. An entry that is locked is in use, and stays.
        """
        without_group = [
            entry
            for entry in entries
            if not (entry.group or self.get(entry.group_id) or entry.lock.locked())
        ]
        for newer_count, entry in enumerate(reversed(without_group)):
            if newer_count >= _MAX_CACHED_ABSENCES or now_ms - entry.used_ms > _ABSENCE_CACHED_MS:
                self._cache.discard(entry)

    def _is_due(self, entry: Entry, now_ms: int) -> bool:
        """Whether the expiry loop has something to do for a group."""
        if (group := entry.group) is None:
            classic = self.get(entry.group_id)
            return bool(classic and classic.unsaved) and not entry.lock.locked()
        is_busy = not group.is_quiet(now_ms) if group.members else bool(entry.patterns)
        return entry.is_dirty or is_busy

    async def delete_empty(self, group_id: str) -> None:
        """Deletes a classic or consumer group that has no members, and does nothing to any other group."""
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

        If the id belongs to a consumer group with members, the member joins that group. An empty
        consumer group is deleted, so that a classic group can take its place.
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
        """Handles a classic SyncGroup.

        A classic member of a consumer group gets the assignment that the broker has computed. If it
        is behind the group's epoch and has nothing to revoke, it must rejoin instead.
        """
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
        """Handles a classic Heartbeat, also from a classic member of a consumer group."""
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
        """Removes members from a classic or consumer group. Call `flush` before responding.

        Administrators remove static members by instance id alone.

        Returns:
            A code for each member, or one for all if this broker does not serve the group.
        """
        group = self.loaded(group_id)
        if group is None or group.kind is GroupType.SHARE:
            return super().leave(group_id, members)
        codes = []
        for identity in members:
            # Without a member id, the member is looked up by its instance id.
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
        """Deletes an empty group of any type with its offsets, and returns NONE or the error code."""
        if code := await self.load(group_id):
            return code
        if self.loaded(group_id) is None:  # The id has a classic group, or no group.
            return await super().delete(group_id)
        async with self.writing(group_id):
            coordination = self._placement.coordination(group_id)
            entry = await self._cache.load(group_id)
            if entry.group is not None:
                await self._cache.delete(entry)
                await self.delete_offsets(group_id, None, coordination)
                return ErrorCode.none
        # Another request deleted the group during the wait for the lock, and may have failed before
        # it had deleted the offsets. The base class deletes them even if the group is unknown.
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
        """Returns a group's entry, after matching its regexes and the pattern `new` against the current topics."""
        entry = await self._entry(group_id)
        members_regexes = entry.group.regexes() if entry.group else set()
        entry.patterns = tuple(map(self._patterns.pattern, members_regexes))
        patterns = filter(None, (new, *entry.patterns))
        outdated = [pattern for pattern in patterns if not self._patterns.is_current(pattern)]
        if outdated:
            for pattern in outdated:
                await self._patterns.resolve(pattern, is_stored=pattern.regex in members_regexes)
            # The entry may have been dropped during the matching.
            entry = await self._cache.load(group_id)
        return entry

    def _observe_matches(self, entry: Entry, group: HeartbeatGroup, new_regex: str | None) -> None:
        """Tells the group which topics match its members' regexes and `new_regex`.

        Unresolved regexes are left out. Patterns are cached weakly, so the entry holds on to the
        patterns of all these regexes.
        """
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
        """Returns the id's current entry, and the existing consumer or share group or a new one.

        A new group is not in the entry until the caller passes it to `_install`. A new consumer
        group takes over the members of a classic group. A share group cannot be created under an
        id that has a classic group or offsets.
        """
        if entry.group is None and kind is GroupType.SHARE:
            # The lock waits for commits in progress, which would give the id a classic group.
            async with self.writing(group_id):
                has_offsets = await self.offsets.has_offsets(group_id)
            entry = await self._cache.load(group_id)  # The entry may have been dropped meanwhile.
            if has_offsets or self.get(group_id) is not None:
                raise _not_found(kind)
        if entry.group is not None:
            return entry, entry.group
        classic = self.get(group_id)
        if classic is not None and classic.members:
            return entry, classic_members.convert(classic, self._view, self._now_ms())
        return entry, HeartbeatGroup(kind, self._now_ms())

    def _reserve(self, entry: Entry, group: HeartbeatGroup, growth_bytes: int) -> None:
        """Raises unless there is memory for `group` to grow, and for the group itself if it is new."""
        if entry.group is group:
            self.memory.check(entry.memory_bytes, growth_bytes)
        else:
            new_bytes = 2 * empty_group_bytes(entry.group_id) + group.memory_bytes
            self.memory.check(0, new_bytes + growth_bytes)

    def _install(self, entry: Entry, group: HeartbeatGroup) -> None:
        """Puts a new group into its entry, and drops the classic group that it replaces, if any."""
        if entry.group is not group:
            entry.group = group
            self.drop(entry.group_id, ErrorCode.rebalance_in_progress)

    async def _join_consumer_group(
        self, group_id: str, group: HeartbeatGroup, request: JoinRequest
    ) -> JoinResult:
        """Handles a classic member's JoinGroup for a consumer group, as the equivalent heartbeat.

        The response's generation is the member's epoch. It names no leader, because the broker
        assigns.
        """
        identity = request.identity
        if not self._is_valid_timeout(request.session_timeout_ms):
            return JoinResult(error=ErrorCode.invalid_session_timeout, member_id=identity.member_id)
        member_id = identity.member_id or str(uuid.uuid4())
        heartbeat = classic_members.as_heartbeat(request, member_id, self._view)
        if identity.group_instance_id is None:
            if not identity.member_id and request.requires_known_member_id:
                # A new dynamic member is first told its id, and then joins again (KIP-394).
                return JoinResult(error=ErrorCode.member_id_required, member_id=member_id)
        elif identity.member_id:
            # Raises if the static member is unknown or fenced.
            group.member(member_id, identity.group_instance_id)
        epoch, _ = await self.member_heartbeat(group_id, GroupType.CONSUMER, heartbeat)
        return JoinResult(
            error=ErrorCode.none,
            member_id=member_id,
            generation_id=epoch,
            protocol_type=request.protocol_type,
            protocol_name=request.protocols[0][0],  # The member's preferred protocol.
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
        """Updates the group's target assignment from the current topics, and returns the group's settings."""
        settings = self.configs.membership(group_id, group.kind)
        group.observe(self._view.topics, self._patterns.version, settings, self._now_ms())
        return settings

    def _now_ms(self) -> int:
        return int(self._clock.monotonic_s() * 1000)


def _not_found(kind: GroupType) -> GroupError:
    return GroupError(ErrorCode.group_id_not_found, f"the id does not belong to a {kind} group")


def _check_join(request: JoinRequest) -> None:
    """Raises `GroupLimitError` if a JoinGroup has too many protocols, or too long a name or metadata."""
    check(MEMBER_PROTOCOLS, len(request.protocols), ErrorCode.invalid_request)
    identity = request.identity
    check_names(identity.member_id, identity.group_instance_id)
    check_names(request.client_id, request.protocol_type)
    for name, metadata in request.protocols:
        check_names(name)
        check(PROTOCOL_METADATA, len(metadata), ErrorCode.invalid_request)


def _code(group_id: str, error: Exception) -> ErrorCode:
    """The error code for a failure.

    Two cases become COORDINATOR_LOAD_IN_PROGRESS, which clients retry. One is a failure of the
    store, which has no Kafka code. The other is NON_EMPTY_GROUP: a classic join tried to replace an
    empty consumer group, and another member joined that group first.
    """
    if isinstance(error, GroupLimitError):
        return limit_code(group_id, error)
    code: ErrorCode | None = getattr(error, "kafka_error_code", None)
    if code is None or code is ErrorCode.non_empty_group:
        return ErrorCode.coordinator_load_in_progress
    return code
