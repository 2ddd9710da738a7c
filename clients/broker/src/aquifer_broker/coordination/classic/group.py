"""The state machine of a consumer group (Kafka's classic group protocol), without I/O.

Time is passed in as monotonic milliseconds. Delayed responses go through the request's `reply`.
Call `tick` at `next_deadline_ms`, or at the cheaper `next_tick_ms`.

To store its state, a durable group puts a record into `unsaved`. Its coordinator writes that record
and calls `saved`. Until then the group holds back the responses that depend on the record.

A *pending* member has been told its id, and has yet to join with it (KIP-394). A member has
*joined* the current rebalance while its `join_reply` is set.
"""

from collections.abc import Callable
from dataclasses import fields, replace
from functools import partial
from typing import Any

from aquifer_core.ports import Clock
from aquifer_core.runtime.clock import SystemClock
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.classic import member_ids
from aquifer_broker.coordination.classic.members import MEMBER_BYTES, GroupMembers, member_bytes
from aquifer_broker.coordination.classic.subscriptions import has_same_topics
from aquifer_broker.coordination.classic.values import (
    NO_GENERATION,
    GroupRecord,
    GroupSettings,
    GroupState,
    JoinedMember,
    JoinRequest,
    JoinResult,
    Member,
    MemberIdentity,
    MemberRecord,
    SyncRequest,
    SyncResult,
)
from aquifer_broker.coordination.usage import CONSUMER_PROTOCOL

JoinReply = Callable[[JoinResult], None]
SyncReply = Callable[[SyncResult], None]
_AfterSave = Callable[[ErrorCode, int], None]


class Group:
    """A consumer group: Empty, PreparingRebalance, CompletingRebalance, Stable or Dead.

    A *generation* is one agreed set of members, whose leader computes the assignments. The group
    enters PreparingRebalance when a member joins, leaves, times out or changes its protocols, and
    when the leader of a Stable group rejoins. It then holds back the JoinGroup responses until all
    members have rejoined or the rebalance timeout has passed; a group that was Empty waits for the
    initial delay instead. The next generation lacks the dynamic members that have not rejoined. It
    begins in CompletingRebalance, or in Empty if no member is left. The group becomes Stable once
    the leader's SyncGroup has brought the assignments and a durable group has stored them. If that
    write fails, or a member misses the SyncGroup deadline, the group rebalances again. A static
    member that restarts with the same protocol and topics leaves a Stable group as it is. Dead is
    final, and means that this coordinator has dropped the group, as after a deletion or a move.

    Assignments are stored before any member sees them, so the next coordinator can continue the
    generation and members keep their partitions. Sessions and a rebalance in progress are only in
    memory, so heartbeats write nothing. The cost is that no rebalance completes while the metadata
    service is down. See "Groups are stored in PostgreSQL" in docs/internals/decisions.md.

    Attributes:
        empty_since_ms: When it last became empty, by `clock`, which is used for no deadline.
        unsaved: The newest record, until it is durable.
    """

    def __init__(
        self,
        group_id: str,
        settings: GroupSettings,
        *,
        clock: Clock | None = None,
        is_durable: bool = False,
    ) -> None:
        self.group_id = group_id
        self.state = GroupState.EMPTY
        self.generation_id = 0
        self.protocol_type: str | None = None
        self.protocol_name: str | None = None
        self.members = GroupMembers()
        self._settings = settings
        self._join_deadline_ms: int | None = None
        # How much longer the initial delay may be extended; None outside that delay.
        self._initial_delay_left_ms: int | None = None
        # Whether a member has joined since the initial delay began or was last extended.
        self._member_added_in_delay = False
        self._sync_deadline_ms: int | None = None
        # No session and no pending member expires before this time.
        self._earliest_expiry_ms: int | None = None
        self._assignments_bytes = 0
        self._clock = clock or SystemClock()
        self.empty_since_ms = self._clock.now_ms()
        self.unsaved: GroupRecord | None = None
        self._is_durable = is_durable
        # The callbacks that wait for a record to be stored, oldest first.
        self._after_save: list[tuple[GroupRecord, _AfterSave]] = []
        # The last generation for which the leader has sent assignments.
        self._assigned_generation_id = 0

    def restore(self, record: GroupRecord, now_ms: int) -> None:
        """Makes this new group continue a stored one, without checking limits. Sessions start anew."""
        self.generation_id, self.protocol_type = record.generation_id, record.protocol_type
        for stored in record.members:
            member = Member(**_stored_fields(stored), protocol_type=record.protocol_type or "")
            self.members.add(member)
            self._assignments_bytes += len(member.assignment)
            self._touch(member, now_ms)
        if record.members:
            self.state = GroupState.STABLE
            self.protocol_name, self.members.leader_id = record.protocol_name, record.leader_id
        elif record.empty_since_ms is None:
            # The group had members, but they were too large to store. It counts as empty from now
            # on, and the checkpoint stores that time.
            self.checkpoint(now_ms)
        else:
            self.empty_since_ms = record.empty_since_ms

    def checkpoint(self, now_ms: int, then: _AfterSave | None = None) -> None:
        """Puts the current state into `unsaved`, for the coordinator to store.

        `then` is called with the write's error code and the time. A group that is not durable calls
        it at once.
        """
        if not self._is_durable:
            if then is not None:
                then(ErrorCode.none, now_ms)
            return
        self.unsaved = GroupRecord(
            generation_id=self.generation_id,
            protocol_type=self.protocol_type,
            protocol_name=self.protocol_name,
            leader_id=self.members.leader_id,
            empty_since_ms=None if len(self.members) else self.empty_since_ms,
            members=tuple(map(_record_of, self.members)),
        )
        if then is not None:
            self._after_save.append((self.unsaved, then))

    def saved(self, record: GroupRecord, error: ErrorCode, now_ms: int) -> None:
        """Takes the outcome of writing `record`, and calls the callbacks that waited for it.

        A failure goes to all waiting callbacks, and leaves `unsaved` for a retry.
        """
        if error is not ErrorCode.none:
            released_count = len(self._after_save)
        elif record is self.unsaved:
            self.unsaved = None
            released_count = len(self._after_save)
        else:
            # A newer record is still unsaved. Only the callbacks of `record` and of older records
            # are released. If `record` has no callback, all callbacks keep waiting.
            released_count = 0
            for position, (awaited_record, _) in enumerate(self._after_save, 1):
                if awaited_record is record:
                    released_count = position
                    break
        released = self._after_save[:released_count]
        self._after_save = self._after_save[released_count:]
        for _, then in released:
            then(error, now_ms)

    @property
    def size_bytes(self) -> int:
        """The memory of members and their assignments."""
        return self.members.size_bytes + self._assignments_bytes

    def join_growth_bytes(self, request: JoinRequest) -> int:
        """The most by which a join can raise `size_bytes`."""
        identity = request.identity
        member_id = self.members.static_id(identity.group_instance_id) or identity.member_id
        if member_id in self.members:
            return member_bytes(request) - member_bytes(self.members[member_id])
        return member_bytes(request) - (MEMBER_BYTES if member_id in self.members.pending else 0)

    def sync_growth_bytes(self, request: SyncRequest) -> int:
        """The most by which a sync can raise `size_bytes`."""
        if not self._awaits_assignments:
            return 0
        new_bytes = sum(
            len(data) for key, data in request.assignments.items() if key in self.members
        )
        return max(0, new_bytes - self._assignments_bytes)

    @property
    def _awaits_assignments(self) -> bool:
        is_assigned = self._assigned_generation_id == self.generation_id
        return self.state is GroupState.COMPLETING_REBALANCE and not is_assigned

    def join(self, request: JoinRequest, now_ms: int, reply: JoinReply) -> None:
        """Handles JoinGroup. `reply` is called at once, or when the response is ready."""
        error = self._join_error(request)
        if error is not ErrorCode.none:
            reply(JoinResult(error=error, member_id=request.identity.member_id))
        elif request.identity.member_id == "":
            self._join_unknown(request, now_ms, reply)
        else:
            self._join_known(request, now_ms, reply)

    def _join_error(self, request: JoinRequest) -> ErrorCode:
        """Returns why a join must be refused, or NONE."""
        settings = self._settings
        member_id = request.identity.member_id
        if not (
            settings.min_session_timeout_ms
            <= request.session_timeout_ms
            <= settings.max_session_timeout_ms
        ):
            return ErrorCode.invalid_session_timeout
        if self.state is GroupState.DEAD:
            return ErrorCode.coordinator_not_available
        static_id = self.members.static_id(request.identity.group_instance_id)
        is_new_member = member_id not in self.members and static_id is None
        if is_new_member and self._is_full(member_id):
            return ErrorCode.group_max_size_reached
        protocol_names = [name for name, _ in request.protocols]
        # A member that rejoins may change its protocols, so only the other members must agree.
        own_id = static_id or member_id
        if not self.members.supports(request.protocol_type, protocol_names, excluded_id=own_id):
            return ErrorCode.inconsistent_group_protocol
        return ErrorCode.none

    def _is_full(self, member_id: str) -> bool:
        taken = len(self.members) + len(self.members.pending) - (member_id in self.members.pending)
        return taken >= self._settings.max_size

    def _join_unknown(self, request: JoinRequest, now_ms: int, reply: JoinReply) -> None:
        """Handles a JoinGroup without a member id, from a new member or a restarted static one."""
        instance_id = request.identity.group_instance_id
        previous_id = self.members.static_id(instance_id)
        if instance_id is None:
            member_id = member_ids.dynamic_id(request.client_id)
        else:
            member_id = member_ids.static_id(instance_id, self._clock.now_ms(), previous_id)
        if previous_id is not None:
            self._replace_static(self.members[previous_id], member_id, request, now_ms, reply)
        elif instance_id is None and request.requires_known_member_id:
            # A client that never rejoins with its id must not block a rebalance (KIP-394).
            self.members.pending[member_id] = self._expiry(now_ms + request.session_timeout_ms)
            reply(JoinResult(error=ErrorCode.member_id_required, member_id=member_id))
        else:
            self._add(member_id, request, now_ms, reply)

    def _join_known(self, request: JoinRequest, now_ms: int, reply: JoinReply) -> None:
        """Handles a JoinGroup with a member id, from a pending member or one that rejoins.

        A member that rejoins either takes part in a rebalance, or is told the current generation
        again.
        """
        member_id = request.identity.member_id
        if member_id in self.members.pending and request.identity.group_instance_id is None:
            self._add(member_id, request, now_ms, reply)
            return
        error = self.members.check(request.identity)
        if error is ErrorCode.none and self.state is GroupState.EMPTY:
            error = ErrorCode.unknown_member_id
        if error is not ErrorCode.none:
            reply(JoinResult(error=error, member_id=member_id))
            return
        member = self.members[member_id]
        if self._must_rebalance(member, request):
            self._update(member, request, reply)
            self._touch(member, now_ms)
            self._prepare_rebalance(now_ms)
        else:
            self._touch(member, now_ms)
            reply(self._join_result(member))

    def _must_rebalance(self, member: Member, request: JoinRequest) -> bool:
        unchanged = member.protocols == request.protocols
        if self.state is GroupState.COMPLETING_REBALANCE:
            return not unchanged
        if self.state is GroupState.STABLE:
            return member.member_id == self.members.leader_id or not unchanged
        return True

    def _add(self, member_id: str, request: JoinRequest, now_ms: int, reply: JoinReply) -> None:
        """Adds a new member, whose JoinGroup waits for the rebalance that this starts or extends."""
        member = Member(
            member_id=member_id,
            group_instance_id=request.identity.group_instance_id,
            client_id=request.client_id,
            client_host=request.client_host,
            session_timeout_ms=request.session_timeout_ms,
            rebalance_timeout_ms=request.rebalance_timeout_ms,
            protocol_type=request.protocol_type,
            protocols=request.protocols,
            is_new=True,
            join_reply=reply,
            session_deadline_ms=self._expiry(now_ms + self._settings.new_member_join_timeout_ms),
        )
        self.members.add(member)
        self.protocol_type = member.protocol_type
        self._member_added_in_delay = True
        self._prepare_rebalance(now_ms)

    def _replace_static(
        self, member: Member, member_id: str, request: JoinRequest, now_ms: int, reply: JoinReply
    ) -> None:
        """Fences the old incarnation of a restarted static member, and keeps its membership (KIP-345).

        The member gets the new `member_id`. If the group is stable and the member's assignment
        still fits, no rebalance is needed, and the member is answered once its new id is stored. If
        that write fails, the previous id is put back.
        """
        fenced = ErrorCode.fenced_instance_id
        member.answer_join(JoinResult(error=fenced, member_id=member.member_id))
        member.answer_sync(SyncResult(error=fenced))
        previous_id, previous_subscription = member.member_id, member.metadata(self.protocol_name)
        self.members.rename(member, member_id)
        self._update(member, request, reply)
        self._touch(member, now_ms)
        is_stable = self.state is GroupState.STABLE
        if not (is_stable and self._keeps_assignment(member, previous_subscription)):
            self._prepare_rebalance(now_ms)
            return

        def answer_when_stored(error: ErrorCode, now_ms: int) -> None:
            if member.join_reply is not reply or self.state is not GroupState.STABLE:
                return  # A later incarnation or a rebalance has taken over.
            self._touch(member, now_ms)
            if error is ErrorCode.none:
                member.answer_join(self._restarted_static_result(member, request))
            else:
                self.members.rename(member, previous_id)
                self.checkpoint(now_ms)
                member.answer_join(JoinResult(error=error, member_id=""))

        self.checkpoint(now_ms, answer_when_stored)

    def _keeps_assignment(self, member: Member, subscription: bytes) -> bool:
        """Whether a restarted static member can keep its assignment, so that no rebalance is needed.

        `subscription` is its metadata from before the restart. A restart changes that metadata, so
        only the protocol and the topics are compared.
        """
        name = self.protocol_name
        if self.members.select_protocol(name) != name:
            return False
        is_consumer = self.protocol_type == CONSUMER_PROTOCOL
        return not is_consumer or has_same_topics(subscription, member.metadata(name))

    def _restarted_static_result(self, member: Member, request: JoinRequest) -> JoinResult:
        """Returns the JoinGroup response for a restarted static member, in the same generation.

        The assignments stay as they are, so a restarted leader must not compute new ones. A leader
        that supports KIP-814 is told to skip that step. An older client is not told that it leads.
        """
        is_leader = member.member_id == self.members.leader_id
        result = self._join_result(member)
        if not is_leader:
            return result
        return replace(
            result,
            leader_id=result.leader_id if request.can_skip_assignment else "",
            members=result.members if request.can_skip_assignment else (),
            skip_assignment=request.can_skip_assignment,
        )

    def _update(self, member: Member, request: JoinRequest, reply: JoinReply) -> None:
        self.members.update(member, request)
        superseded = JoinResult(error=ErrorCode.unknown_member_id, member_id=member.member_id)
        member.answer_join(superseded)
        member.join_reply = reply

    def sync(self, request: SyncRequest, now_ms: int, reply: SyncReply) -> None:
        """Handles SyncGroup. The leader's request carries all assignments.

        A stable group answers at once. Otherwise `reply` waits until the leader's assignments are
        stored.
        """
        error = self._sync_error(request)
        if error is not ErrorCode.none:
            reply(SyncResult(error=error))
            return
        member = self.members[request.identity.member_id]
        self._touch(member, now_ms)
        member.must_sync = False
        if self.state is GroupState.STABLE:
            reply(self._assignment_of(member))
            return
        # This request supersedes an earlier one of the member that is still waiting.
        member.answer_sync(SyncResult(error=ErrorCode.rebalance_in_progress))
        member.sync_reply = reply
        if member.member_id == self.members.leader_id and self._awaits_assignments:
            self._apply_assignments(request.assignments, now_ms)

    def _sync_error(self, request: SyncRequest) -> ErrorCode:
        error = self._check_member(request.identity, request.generation_id)
        if error is not ErrorCode.none:
            return error
        same_type = request.protocol_type in (None, self.protocol_type)
        if not same_type or request.protocol_name not in (None, self.protocol_name):
            return ErrorCode.inconsistent_group_protocol
        if self.state is GroupState.PREPARING_REBALANCE:
            return ErrorCode.rebalance_in_progress
        return ErrorCode.none

    def _check_member(self, identity: MemberIdentity, generation_id: int) -> ErrorCode:
        if self.state is GroupState.DEAD:
            return ErrorCode.coordinator_not_available
        error = self.members.check(identity)
        if error is not ErrorCode.none:
            return error
        if self.state is GroupState.EMPTY:
            return ErrorCode.unknown_member_id
        return (
            ErrorCode.none if generation_id == self.generation_id else ErrorCode.illegal_generation
        )

    def _apply_assignments(self, assignments: dict[str, bytes], now_ms: int) -> None:
        self._assigned_generation_id = self.generation_id
        for member in self.members:
            member.assignment = assignments.get(member.member_id, b"")
        self._assignments_bytes = sum(len(member.assignment) for member in self.members)
        self.checkpoint(now_ms, partial(self._reveal_assignments, self.generation_id))

    def _reveal_assignments(self, generation_id: int, error: ErrorCode, now_ms: int) -> None:
        """Answers the waiting SyncGroup requests once the write of a generation's assignments has ended.

        After a success the group is stable, and after a failure it rebalances. Nothing happens if
        the group has moved on meanwhile.
        """
        if (self.state, self.generation_id) != (GroupState.COMPLETING_REBALANCE, generation_id):
            return
        if error is not ErrorCode.none:
            for member in self.members:
                self._answer_waiting_sync(member, error, now_ms)
            self._prepare_rebalance(now_ms)
            return
        self.state = GroupState.STABLE
        for member in self.members:
            if member.sync_reply is not None:
                self._touch(member, now_ms)
                member.answer_sync(self._assignment_of(member))

    def _assignment_of(self, member: Member) -> SyncResult:
        return SyncResult(
            error=ErrorCode.none,
            protocol_type=self.protocol_type,
            protocol_name=self.protocol_name,
            assignment=member.assignment,
        )

    def heartbeat(self, identity: MemberIdentity, generation_id: int, now_ms: int) -> ErrorCode:
        """Handles a heartbeat. The result indicates whether the member must rejoin."""
        error = self._check_member(identity, generation_id)
        if error is not ErrorCode.none:
            return error
        self._touch(self.members[identity.member_id], now_ms)
        if self.state is GroupState.PREPARING_REBALANCE:
            return ErrorCode.rebalance_in_progress
        return ErrorCode.none

    def leave(self, identity: MemberIdentity, now_ms: int) -> ErrorCode:
        """Removes a member or a pending member, and returns NONE or the error.

        A static member may be named by its instance id alone (KIP-345).
        """
        if self.state is GroupState.DEAD:
            return ErrorCode.coordinator_not_available
        if identity.member_id in self.members.pending:
            del self.members.pending[identity.member_id]
            if self.state is GroupState.PREPARING_REBALANCE:
                self._complete_join_if_all_here(now_ms)
            return ErrorCode.none
        static_id = self.members.static_id(identity.group_instance_id)
        if identity.member_id == "" and static_id is not None:
            identity = MemberIdentity(
                member_id=static_id, group_instance_id=identity.group_instance_id
            )
        error = self.members.check(identity)
        if error is ErrorCode.none:
            self._remove(self.members[identity.member_id], now_ms)
        return error

    def check_commit(self, identity: MemberIdentity, generation_id: int, now_ms: int) -> ErrorCode:
        """Returns NONE if the member may commit offsets, and then renews its session; otherwise the error."""
        is_member = bool(identity.member_id) or identity.group_instance_id is not None
        if generation_id < 0 and not is_member and self.state is GroupState.EMPTY:
            # A consumer that assigns partitions itself.
            return ErrorCode.none
        error = self._check_member(identity, generation_id)
        if error is not ErrorCode.none:
            return error
        if self.state is GroupState.COMPLETING_REBALANCE:
            return ErrorCode.rebalance_in_progress
        self._touch(self.members[identity.member_id], now_ms)
        return ErrorCode.none

    def next_deadline_ms(self) -> int | None:
        """When `tick` must next be called; None if no timer is pending."""
        deadlines = [member.session_deadline_ms for member in self.members if member.may_expire]
        deadlines += self.members.pending.values()
        times = (*deadlines, self._join_deadline_ms, self._sync_deadline_ms)
        return min((time_ms for time_ms in times if time_ms is not None), default=None)

    def next_tick_ms(self) -> int | None:
        """A time no later than `next_deadline_ms`, found without visiting the members."""
        times = (self._earliest_expiry_ms, self._join_deadline_ms, self._sync_deadline_ms)
        return min((time_ms for time_ms in times if time_ms is not None), default=None)

    def _expiry(self, deadline_ms: int) -> int:
        """Notes a member's deadline for `next_tick_ms`, and returns it unchanged."""
        if self._earliest_expiry_ms is None or deadline_ms < self._earliest_expiry_ms:
            self._earliest_expiry_ms = deadline_ms
        return deadline_ms

    def _prepare_rebalance(self, now_ms: int) -> None:
        """Starts a rebalance unless one is under way, and ends its join phase if all members have joined.

        In the join phase, a group that was empty waits for the initial delay. New members extend
        that delay, in total up to the longest rebalance timeout of the members. Any other group
        waits at most for the longest rebalance timeout.
        """
        if self.state is GroupState.PREPARING_REBALANCE:
            self._complete_join_if_all_here(now_ms)
            return
        if self.state is GroupState.COMPLETING_REBALANCE:
            # The unfinished generation is given up, so members that await assignments must rejoin.
            for member in self.members:
                member.assignment = b""
                self._answer_waiting_sync(member, ErrorCode.rebalance_in_progress, now_ms)
        self._sync_deadline_ms = None
        if self.state is GroupState.EMPTY:
            delay_ms = self._settings.initial_rebalance_delay_ms
            self._initial_delay_left_ms = max(
                self.members.longest_rebalance_timeout_ms - delay_ms, 0
            )
            self._member_added_in_delay = False
            self._join_deadline_ms = now_ms + delay_ms
        else:
            self._initial_delay_left_ms = None
            self._join_deadline_ms = now_ms + self.members.longest_rebalance_timeout_ms
        self.state = GroupState.PREPARING_REBALANCE
        self._complete_join_if_all_here(now_ms)

    def _complete_join_if_all_here(self, now_ms: int) -> None:
        """Ends the join phase once all members have joined.

        A new group still waits out its initial delay, since more are likely to join.
        """
        if self._initial_delay_left_ms is None and self.members.all_joined:
            self._complete_join(now_ms)

    def _on_join_timeout(self, now_ms: int) -> None:
        """Extends the initial delay if a member was added during it and time is left; otherwise
        ends the join phase.
        """
        if self._initial_delay_left_ms and self._member_added_in_delay:
            delay_ms = min(self._settings.initial_rebalance_delay_ms, self._initial_delay_left_ms)
            self._initial_delay_left_ms -= delay_ms
            self._member_added_in_delay = False
            self._join_deadline_ms = now_ms + delay_ms
        else:
            self._complete_join(now_ms)

    def _complete_join(self, now_ms: int) -> None:
        """Ends the join phase, starts the next generation, and answers the waiting JoinGroup requests.

        Dynamic members that have not joined are removed. If only static members that have not
        joined are left, nobody can lead, so the join phase is extended instead.
        """
        for member in self.members:
            if member.join_reply is None and member.group_instance_id is None:
                self.members.remove(member)
        if len(self.members) and not self.members.elect_joined_leader():
            self._join_deadline_ms = now_ms + self.members.longest_rebalance_timeout_ms
            return
        self._join_deadline_ms = None
        self._initial_delay_left_ms = None
        self.generation_id += 1
        self._assignments_bytes = sum(len(member.assignment) for member in self.members)
        if not len(self.members):
            self._become_empty()
            self.empty_since_ms = self._clock.now_ms()
            self.checkpoint(now_ms)
            return
        self.state = GroupState.COMPLETING_REBALANCE
        self.protocol_name = self.members.select_protocol()
        self._sync_deadline_ms = now_ms + self.members.longest_rebalance_timeout_ms
        for member in self.members:
            member.is_new = False
            member.must_sync = True
            self._touch(member, now_ms)
            member.answer_join(self._join_result(member))

    def _become_empty(self) -> None:
        self.state = GroupState.EMPTY
        self.protocol_name = None
        self.members.leader_id = None
        self._join_deadline_ms = self._sync_deadline_ms = self._initial_delay_left_ms = None

    def _answer_waiting_sync(self, member: Member, error: ErrorCode, now_ms: int) -> None:
        if member.sync_reply is not None:
            self._touch(member, now_ms)
            member.answer_sync(SyncResult(error=error))

    def _join_result(self, member: Member) -> JoinResult:
        """Returns a member's JoinGroup response for the current generation. Only the leader's lists the members."""
        leader_id = self.members.leader_id or ""
        members: list[JoinedMember] = []
        if member.member_id == leader_id:
            members = [
                JoinedMember(
                    member_id=joined.member_id,
                    group_instance_id=joined.group_instance_id,
                    metadata=joined.metadata(self.protocol_name),
                )
                for joined in self.members
            ]
        return JoinResult(
            error=ErrorCode.none,
            member_id=member.member_id,
            generation_id=self.generation_id,
            protocol_type=self.protocol_type,
            protocol_name=self.protocol_name,
            leader_id=leader_id,
            members=members,
        )

    def _remove(self, member: Member, now_ms: int) -> None:
        unknown = ErrorCode.unknown_member_id
        member.answer_join(JoinResult(error=unknown, member_id=member.member_id))
        member.answer_sync(SyncResult(error=unknown))
        self.members.remove(member)
        if self.state is GroupState.PREPARING_REBALANCE:
            self._complete_join_if_all_here(now_ms)
        elif self.state in (GroupState.STABLE, GroupState.COMPLETING_REBALANCE):
            self._prepare_rebalance(now_ms)

    def tick(self, now_ms: int) -> None:
        """Handles the deadlines that have passed: of pending members, sessions, and the join and sync phases."""
        for member_id, deadline_ms in tuple(self.members.pending.items()):
            if deadline_ms <= now_ms:
                del self.members.pending[member_id]
                if self.state is GroupState.PREPARING_REBALANCE:
                    self._complete_join_if_all_here(now_ms)
        for member in self.members:
            if member.may_expire and member.session_deadline_ms <= now_ms:
                self._remove(member, now_ms)
        if self._join_deadline_ms is not None and self._join_deadline_ms <= now_ms:
            self._on_join_timeout(now_ms)
        if self._sync_deadline_ms is not None and self._sync_deadline_ms <= now_ms:
            self._on_sync_timeout(now_ms)
        self._earliest_expiry_ms = self.next_deadline_ms()

    def _on_sync_timeout(self, now_ms: int) -> None:
        """Removes members that missed the SyncGroup deadline, and rebalances (KAFKA-13419)."""
        self._sync_deadline_ms = None
        late = [member for member in self.members if member.must_sync]
        for member in late:
            self.members.remove(member)
        if late:
            self._prepare_rebalance(now_ms)

    def kill(self, error: ErrorCode) -> None:
        """Marks the group dead, because it was deleted or has moved, and fails the waiting requests with `error`."""
        self.state = GroupState.DEAD
        for member in self.members:
            member.answer_join(
                JoinResult(error=error, member_id=member.member_id, generation_id=NO_GENERATION)
            )
            member.answer_sync(SyncResult(error=error))
            self.members.remove(member)
        self.members.pending.clear()
        self.unsaved, self._after_save = None, []
        self._become_empty()  # Clears the deadlines, but also sets the state to Empty.
        self.state = GroupState.DEAD

    def _touch(self, member: Member, now_ms: int) -> None:
        """Renews a member's session. A new member keeps its join deadline until its first generation."""
        if not member.is_new:
            member.session_deadline_ms = self._expiry(now_ms + member.session_timeout_ms)


def _record_of(member: Member) -> MemberRecord:
    return MemberRecord(**_stored_fields(member))


def _stored_fields(member: Member | MemberRecord) -> dict[str, Any]:
    return {field.name: getattr(member, field.name) for field in fields(MemberRecord)}
