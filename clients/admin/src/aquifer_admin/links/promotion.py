"""Drives the promotion of a link's topics, or a dry run of it, and reports the result.

A link copies topics from a source cluster. A promotion seals the copies, which ends the copying for
good, and then makes them writable. The manager service does the work, for as long as this command
repeats its request to the metadata service; a request that is not repeated expires. The manager
answers with a review, whose items form the checklist of what holds up the promotion. An item that
`is_passing` ends by itself. A fence is an ACL that denies writes to a topic at the source.
"""

import asyncio
import math
import uuid
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final, Literal

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_core.cluster_metadata.links import ACCEPTABLE, Check, fence_of, unfence_command
from aquifer_core.errors import (
    AquiferError,
    ConcurrentUpdateError,
    InvalidRequestError,
    PermissionDeniedError,
    UnavailableError,
)
from aquifer_core.text.escaping import shell_arguments, shortened

from aquifer_admin.access.acls import create_acls
from aquifer_admin.kafka.cluster import KafkaCluster
from aquifer_admin.kafka.failures import extended
from aquifer_admin.links import fences
from aquifer_admin.links.status import POLL_S, LinkStatus, OpenItem, items_from_pb, read_link
from aquifer_admin.services.metadata import Metadata

PATIENCE_S: Final = 60.0
"""Without `--wait`, a promotion gives up once the lag has not fallen for this long."""
_SETTLING_S: Final = 8.0
"""A dry run waits this long for the source to be quiet, because its clients may just have stopped."""
_NEEDS_OPERATOR: Final = frozenset((*ACCEPTABLE, Check.PRODUCERS, Check.PROTECTION)) - {
    Check.MEMBERS
}

_State = pb.PromoteLinkResponse


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """The result of a promotion or of a dry run.

    Attributes:
        outcome: `promoted` if the topics accept writes, and `final` if they will and nothing can
            stop that.
        blockers: What stands in the way of the next outcome.
        checklist: The open items; None if the manager has not reviewed the topics.
        left_behind: The records of the promoted topics that only the source has; None if the source
            could not be read.
        is_interrupted: The user or a signal has ended the wait.
    """

    outcome: Literal["unchanged", "final", "promoted"]
    blockers: Sequence[str] = ()
    checklist: Sequence[OpenItem] | None = None
    left_behind: Sequence[str] | None = ()
    is_interrupted: bool = False


def chosen_topics(status: LinkStatus, names: Sequence[str]) -> list[str]:
    """Returns the named topics, sorted, or all of the link's topics if `names` is empty.

    Raises:
        InvalidRequestError: The link has no copy of one of the topics, or has no topic at all.
    """
    see = f"see `aquifer link status {shell_arguments(status.name)}`"
    copied = {row.topic for row in status.topics if row.state != "refused"}
    wanted = set(names) or {row.topic for row in status.topics}
    if missing := wanted - copied:
        others = "" if names else ", or name the other topics"
        raise InvalidRequestError(
            f"link {status.name!r} has no copy of {shortened(min(missing))!r}; {see}{others}"
        )
    if not wanted:
        raise InvalidRequestError(f"link {status.name!r} has no topic; {see}")
    return sorted(wanted)


class Promoter:
    """Runs the steps of one command, such as a dry run or a promotion, for some topics of a link.

    `_state` is the latest response to a request.
    """

    def __init__(
        self,
        metadata: Metadata,
        status: LinkStatus,
        topics: Sequence[str],
        *,
        accepted: Collection[str] = (),
        wait_s: float | None = None,
        timeout_s: float,
        on_wait: Callable[[Sequence[str]], None] = lambda _: None,
    ) -> None:
        """Prepares the steps without sending a request.

        Args:
            accepted: The kinds of checklist item that do not hold up the promotion.
            wait_s: The value of `--wait`. With None, a wait lasts as long as the lag keeps falling.
            timeout_s: Limits the wait for a comparison of promoted topics with the source.
            on_wait: Receives the blockers after each poll that does not end a wait.
        """
        self._metadata = metadata
        self._status = status
        self._topics = topics
        self._accepted = accepted
        self._wait_s = wait_s
        self._timeout_s = timeout_s
        self._on_wait = on_wait
        self._state = _State()
        self._now_s = asyncio.get_running_loop().time

    async def catch_up(self, for_s: float = 0) -> Result:
        """Waits until the copies have the records that the source has at the start of the wait.

        The wait is repeated until `for_s` seconds have passed, which keeps the copies close to the
        source. Nothing is promoted. It returns early if something blocks the copying, or if the
        topics are already writable (`done`).
        """
        until_s = self._now_s() + for_s

        def is_over(state: _State) -> bool:
            may_clear_by_itself = any(item.is_passing for item in state.review.items)
            return state.done or (state.HasField("review") and not may_clear_by_itself)

        while True:
            result = await self._review(is_over, self._wait_s, only_copies=True)
            if self._state.done:
                return Result(outcome="unchanged")
            if result.blockers or self._now_s() >= until_s:
                return result

    async def dry_run(self) -> Result:
        """Lets the copies catch up, and returns the checklist.

        With `--wait`, it waits up to that long for the checklist to become empty. Otherwise it
        waits only while an item may clear by itself. The source's clients may just have stopped, so
        during the first `_SETTLING_S` it also waits for items about new records or group members.
        """
        settled_at_s = self._now_s() + _SETTLING_S

        def is_over(state: _State) -> bool:
            if not state.HasField("review"):
                return False
            items = state.review.items
            if self._wait_s:
                return not items
            may_clear_by_itself = any(
                item.is_passing
                or (item.kind in (Check.RECORDS, Check.MEMBERS) and self._now_s() < settled_at_s)
                for item in items
            )
            return not may_clear_by_itself

        return await self._review(is_over, self._wait_s)

    async def await_readiness(self, *, will_fence: bool) -> Result:
        """Waits until a promotion could seal the topics, and returns the checklist.

        The result has no blockers if the topics are ready. With `will_fence`, items about records
        and transactions are ignored, because the fence is going to stop the producers.
        """
        ignored_kinds = (Check.RECORDS, Check.TRANSACTIONS) if will_fence else ()

        def is_ready(state: _State) -> bool:
            return state.HasField("review") and all(
                item.kind in ignored_kinds for item in state.review.items
            )

        result = await self._review(
            lambda state: is_ready(state) or self._is_stuck(state), self._wait_s
        )
        is_blocked = result.checklist is None or any(
            item.kind not in ignored_kinds for item in result.checklist
        )
        return result if is_blocked else replace(result, blockers=())

    async def look_at_source(self) -> Result:
        """Has the manager compare promoted topics with their source now."""
        return await self._review(lambda state: state.HasField("review"), self._timeout_s)

    async def promote(
        self, *, force: bool, source: KafkaCluster | None, has_word: bool = False
    ) -> Result:
        """Promotes the topics, and returns how far the promotion got.

        The request is withdrawn in the end, also after an error or a cancellation. Topics that are
        sealed by then stay sealed. A cancellation is not raised; if the topics are not sealed, the
        result has `is_interrupted`.

        Args:
            force: Promotes whatever has been copied, even without the source.
            source: The source cluster, if the topics are to be fenced there first. The fences of
                topics that are not promoted are lifted in the end.
            has_word: The operator has stated that the clients have stopped.
        """
        promotion_id = uuid.uuid4().hex
        request = pb.Promotion(
            id=promotion_id,
            topics=self._topics,
            force=force,
            accepted=self._accepted,
            expects_no_writes=has_word or bool(source),
        )
        # `holding` is a request that acts as a lock: it keeps other promotions out, and seals
        # nothing. Fences change only under it, so that no command lifts another command's fence.
        holding = pb.Promotion(id=promotion_id, topics=self._topics, is_holding=True)
        self._state, is_interrupted = _State(), False
        failure: AquiferError | None = None
        fenced_topics: set[str] = set()
        try:
            if source:
                await self._poll(holding, lambda _: True, self._wait_s)
                await self._fence(source, fenced_topics, holding)
            await self._poll(
                request,
                lambda polled_state: polled_state.done or self._is_stuck(polled_state),
                self._wait_s,
            )
            if self._state.done and not force:
                # A review after the promotion shows whether records were left at the source.
                await self._poll(
                    request,
                    lambda polled_state: polled_state.review.is_after_promotion,
                    self._timeout_s,
                )
        except asyncio.CancelledError:
            is_interrupted = True
        except AquiferError as error:
            failure = error
        polled_state = self._state
        last = await self._end_promotion(request, holding, source, fenced_topics, failure)
        if len(last.promoted) == len(self._topics):
            return _final(polled_state if polled_state.done else last, is_forced=force)
        if failure is not None:
            raise extended(failure, "nothing was promoted") from failure
        blockers = ["the command was interrupted"] if is_interrupted else polled_state.blockers
        return replace(
            _reviewed(polled_state), blockers=list(blockers), is_interrupted=is_interrupted
        )

    async def _end_promotion(
        self,
        request: pb.Promotion,
        holding: pb.Promotion,
        source: KafkaCluster | None,
        fenced_topics: set[str],
        failure: AquiferError | None,
    ) -> _State:
        """Ends a promotion's `request`, and lifts the fences of the topics that it has not sealed.

        Returns the last response, whose `promoted` lists the topics that are sealed or writable.

        Args:
            holding: A request that keeps other promotions out and seals nothing. If fences must be
                lifted, it replaces `request`, and is withdrawn afterwards.
            failure: The error that ended the promotion, if any. If ending the request fails too,
                `failure` is the cause that is reported.
        """
        last = self._state
        has_unsealed_topics = len(last.promoted) < len(self._topics)
        must_lift_fences = bool(fenced_topics) and has_unsealed_topics
        try:
            last = await self._metadata.promote_link(
                name=self._status.name,
                promotion=holding if must_lift_fences else request,
                withdraw=not must_lift_fences,
            )
        except AquiferError as error:
            # If all topics are sealed, the error is harmless: the request expires by itself.
            if has_unsealed_topics:
                fence_warning = (
                    " and writes to the source may still be denied" if fenced_topics else ""
                )
                raise extended(
                    failure or error,
                    f"the topics may have been promoted{fence_warning}; repeat the command",
                ) from error
        if source and must_lift_fences:
            try:
                await self._lift(source, fenced_topics - {topic.name for topic in last.promoted})
            finally:
                await self._withdraw(holding)
        return last

    async def _fence(
        self, source: KafkaCluster, fenced_topics: set[str], holding: pb.Promotion
    ) -> None:
        """Denies writes to the topics at the source, and waits until all its brokers know of that.

        The fences are recorded in metadata and in the bucket before their ACLs are created.

        Args:
            fenced_topics: Receives the topics whose fences must be lifted if they are not promoted,
                including fences that an earlier command has left.
            holding: The request that keeps other promotions out. It is renewed during the wait for
                the bucket.
        """
        name = self._status.name
        unfenced = await fences.unfenced(source, self._topics)
        fenced_earlier = set((await read_link(self._metadata, name)).fenced).intersection(
            self._topics
        )
        fenced_topics.update(unfenced, fenced_earlier)
        await self._metadata.record_fences(name=name, added=unfenced)
        deadline_s = self._now_s() + (self._wait_s or PATIENCE_S)
        while not await fences.is_stored(self._metadata, name, unfenced):
            if self._now_s() >= deadline_s:
                raise UnavailableError(
                    "the bucket has not recorded the fence; see `aquifer status`"
                )
            await asyncio.sleep(POLL_S)
            await self._poll(holding, lambda _: True, self._wait_s)
        try:
            await create_acls(source, list(map(fence_of, unfenced)))
        except PermissionDeniedError:
            # This login may not delete ACLs either, so the caller would fail to lift the fences. If
            # no ACL was created, it is enough to remove their record from metadata.
            if await fences.unfenced(source, unfenced) == unfenced:
                await self._metadata.record_fences(name=name, lifted=unfenced)
                fenced_topics.clear()
            raise
        await fences.await_everywhere(source, self._topics)

    def _is_stuck(self, state: _State) -> bool:
        """Whether to give up early, because an item needs an operator and no `--wait` was given.

        The clients are stopped meanwhile, so a wait that cannot help only prolongs their outage.
        """
        return not self._wait_s and any(item.kind in _NEEDS_OPERATOR for item in state.review.items)

    async def _lift(self, source: KafkaCluster, topics: Collection[str]) -> None:
        """Lifts the topics' fences. If that fails, the error says how to lift them by hand."""
        try:
            await fences.lift(self._metadata, self._status.name, source, sorted(topics))
        except AquiferError as error:
            unfence = unfence_command(self._status.name, needs_login=bool(self._status.key_id))
            raise extended(
                error,
                f"nothing was promoted, but writes to the source may still be denied; run {unfence}",
            ) from error

    async def _review(
        self, is_over: Callable[[_State], bool], wait_s: float | None, *, only_copies: bool = False
    ) -> Result:
        """Asks the manager to review the topics until `is_over` holds, and returns the checklist.

        A review lets the copies catch up and seals nothing. With `only_copies`, the manager only
        catches up and checks nothing else. The request is withdrawn in the end.
        """
        request = pb.Promotion(
            id=uuid.uuid4().hex,
            reviewed_topics=self._topics,
            accepted=self._accepted,
            only_copies=only_copies,
        )
        try:
            return _reviewed(await self._poll(request, is_over, wait_s))
        finally:
            await self._withdraw(request)

    async def _withdraw(self, request: pb.Promotion) -> None:
        with suppress(AquiferError):  # A request that is not repeated expires anyway.
            await self._metadata.promote_link(
                name=self._status.name, promotion=request, withdraw=True
            )

    async def _poll(
        self, request: pb.Promotion, is_over: Callable[[_State], bool], wait_s: float | None
    ) -> _State:
        """Repeats a request until `is_over` accepts the response or time is up; returns the response.

        The time limit is `wait_s`. If that is None, the limit is `PATIENCE_S` after the lag last
        fell. A `ConcurrentUpdateError` is retried within the limit, because the request of a killed
        command can still be active at first.
        """
        deadline_s = self._now_s() + (PATIENCE_S if wait_s is None else wait_s)
        lowest_lag = math.inf
        while True:
            try:
                state = self._state = await self._metadata.promote_link(
                    name=self._status.name, promotion=request
                )
            except ConcurrentUpdateError as error:
                if self._now_s() >= deadline_s:
                    raise
                self._on_wait([error.message])
                await asyncio.sleep(POLL_S)
                continue
            if wait_s is None and 0 < state.lag < lowest_lag:
                deadline_s, lowest_lag = self._now_s() + PATIENCE_S, state.lag
            if is_over(state) or self._now_s() >= deadline_s:
                return state
            self._on_wait(state.blockers)
            await asyncio.sleep(POLL_S)


def _reviewed(state: _State) -> Result:
    """Converts a response into the result for topics that the request has not changed."""
    if not state.HasField("review"):
        blockers = list(state.blockers) or [
            "no manager has looked at the source; see `aquifer status`"
        ]
        return Result(outcome="unchanged", blockers=blockers, left_behind=None)
    items = items_from_pb(state.review.items)
    is_source_unreadable = any(item.kind == Check.LINK for item in items)
    left_behind: Sequence[str] | None = list(state.review.left_behind)
    if not left_behind:
        # If the source cannot be read, it is unknown (None) whether it has more records.
        left_behind = None if is_source_unreadable else ()
    return Result(
        outcome="unchanged",
        blockers=list(map(str, items)),
        checklist=items,
        left_behind=left_behind,
    )


def _final(state: _State, *, is_forced: bool) -> Result:
    """Returns the result of a promotion that has sealed all its topics and cannot be undone.

    `left_behind` names the records that only the source has. It is None, for unknown, until the
    manager has reviewed the source after the promotion. For a forced promotion it is empty, because
    the link's status lists those records.
    """
    left = _reviewed(state).left_behind if state.review.is_after_promotion else None
    return Result(
        outcome="promoted" if state.done else "final",
        blockers=() if state.done else ["the bucket has yet to record it; see `aquifer status`"],
        checklist=(),
        left_behind=() if is_forced else left,
    )
