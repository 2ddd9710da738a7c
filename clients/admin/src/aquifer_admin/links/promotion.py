"""Asks a link's manager to catch up, for a dry run or for a promotion, and finds out how that has ended."""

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
    """How a promotion or a dry run has ended.

    Attributes:
        outcome: The topics are `promoted` if they take writes, and `final` if they will and nothing can stop that.
        blockers: What stands in the way of the next outcome.
        checklist: The open items; None if the manager has not come to check.
        left_behind: What only the source has of the promoted topics; None if the source could not be read.
        is_interrupted: The user or a signal has ended the wait.
    """

    outcome: Literal["unchanged", "final", "promoted"]
    blockers: Sequence[str] = ()
    checklist: Sequence[OpenItem] | None = None
    left_behind: Sequence[str] | None = ()
    is_interrupted: bool = False


def chosen_topics(status: LinkStatus, names: Sequence[str]) -> list[str]:
    """Returns the named topics, or all of the link's.

    Raises:
        InvalidRequestError: One has no copy, or the link has no topic.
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
    """The steps of one command for some topics of a link."""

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
        """`timeout_s` bounds the look at the source of promoted topics.

        `on_wait` gets the blockers after each poll that has not ended a wait.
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
        """Waits until the copies have what the source has now, and keeps them close to it for a
        time. It decides nothing.
        """
        until_s = self._now_s() + for_s

        def is_over(state: _State) -> bool:
            has_hope = any(item.is_passing for item in state.review.items)
            return state.done or (state.HasField("review") and not has_hope)

        while True:
            result = await self._review(is_over, self._wait_s, only_copies=True)
            if self._state.done:
                return Result(outcome="unchanged")
            if result.blockers or self._now_s() >= until_s:
                return result

    async def dry_run(self) -> Result:
        """Lets the copies catch up, and returns the checklist.

        With a time to wait, it waits that long for the items to close.
        """
        settled_s = self._now_s() + _SETTLING_S

        def is_over(state: _State) -> bool:
            items = state.review.items
            has_hope = any(
                item.is_passing
                or (item.kind in (Check.RECORDS, Check.MEMBERS) and self._now_s() < settled_s)
                for item in items
            )
            return state.HasField("review") and not (items if self._wait_s else has_hope)

        return await self._review(is_over, self._wait_s)

    async def await_readiness(self, *, will_fence: bool) -> Result:
        """Waits until a promotion could seal the topics.

        Records and transactions do not count if a fence is going to stop the producers.
        """
        later = (Check.RECORDS, Check.TRANSACTIONS) if will_fence else ()

        def is_ready(state: _State) -> bool:
            return state.HasField("review") and all(
                item.kind in later for item in state.review.items
            )

        result = await self._review(
            lambda state: is_ready(state) or self._is_stuck(state), self._wait_s
        )
        is_open = result.checklist is None or any(
            item.kind not in later for item in result.checklist
        )
        return result if is_open else replace(result, blockers=())

    async def look_at_source(self) -> Result:
        """Has the manager compare promoted topics with their source now."""
        return await self._review(lambda state: state.HasField("review"), self._timeout_s)

    async def promote(
        self, *, force: bool, source: KafkaCluster | None, has_word: bool = False
    ) -> Result:
        """Promotes the topics. Unless they are sealed, the request is withdrawn in the end, also
        after an error or a cancellation.

        Args:
            source: Given if writes to the topics are to be denied there. Those that are not
                promoted take writes again in the end.
            has_word: The operator has said that the clients have stopped.
        """
        name, chosen_id = self._status.name, uuid.uuid4().hex
        request = pb.Promotion(
            id=chosen_id,
            topics=self._topics,
            force=force,
            accepted=self._accepted,
            expects_no_writes=has_word or bool(source),
        )
        # Fences change only under this request, so that no command lifts one on which another relies.
        holding = pb.Promotion(id=chosen_id, topics=self._topics, is_holding=True)
        self._state, is_interrupted = _State(), False
        failure: AquiferError | None = None
        own: set[str] = set()
        try:
            if source:
                await self._poll(holding, lambda _: True, self._wait_s)
                await self._fence(source, own, holding)
            await self._poll(
                request, lambda state: state.done or self._is_stuck(state), self._wait_s
            )
            if self._state.done and not force:
                await self._poll(
                    request, lambda state: state.review.is_after_promotion, self._timeout_s
                )
        except asyncio.CancelledError:
            is_interrupted = True
        except AquiferError as error:
            failure = error
        last = state = self._state
        is_holding = bool(own) and len(state.promoted) < len(self._topics)
        try:
            last = await self._metadata.promote_link(
                name=name, promotion=holding if is_holding else request, withdraw=not is_holding
            )
        except AquiferError as error:
            if len(state.promoted) < len(self._topics):  # Otherwise it lapses.
                left = " and writes to the source may still be denied" if own else ""
                raise extended(
                    failure or error, f"the topics may have been promoted{left}; repeat the command"
                ) from error
        if source and is_holding:
            try:
                await self._lift(source, own - {topic.name for topic in last.promoted})
            finally:
                await self._withdraw(holding)
        if len(last.promoted) == len(self._topics):
            return _final(state if state.done else last, is_forced=force)
        if failure is not None:
            raise extended(failure, "nothing was promoted") from failure
        blockers = ["the command was interrupted"] if is_interrupted else state.blockers
        return replace(_reviewed(state), blockers=list(blockers), is_interrupted=is_interrupted)

    async def _fence(self, source: KafkaCluster, own: set[str], holding: pb.Promotion) -> None:
        """Denies writes at the source.

        `own` gets the topics whose fences are to go without a promotion, also those that an earlier
        command has left.
        """
        name, new = self._status.name, await fences.unfenced(source, self._topics)
        earlier = set((await read_link(self._metadata, name)).fenced).intersection(self._topics)
        own.update(new, earlier)
        await self._metadata.record_fences(name=name, added=new)
        deadline_s = self._now_s() + (self._wait_s or PATIENCE_S)
        while not await fences.is_stored(self._metadata, name, new):
            if self._now_s() >= deadline_s:
                raise UnavailableError(
                    "the bucket has not recorded the fence; see `aquifer status`"
                )
            await asyncio.sleep(POLL_S)
            await self._poll(holding, lambda _: True, self._wait_s)
        try:
            await create_acls(source, list(map(fence_of, new)))
        except PermissionDeniedError:
            # Nor could this login lift one.
            if await fences.unfenced(source, new) == new:
                await self._metadata.record_fences(name=name, lifted=new)
                own.clear()
            raise
        await fences.await_everywhere(source, self._topics)

    def _is_stuck(self, state: _State) -> bool:
        """Whether to give up early, while the clients are stopped, because waiting cannot help."""
        return not self._wait_s and any(item.kind in _NEEDS_OPERATOR for item in state.review.items)

    async def _lift(self, source: KafkaCluster, topics: Collection[str]) -> None:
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
        with suppress(AquiferError):  # It lapses anyway.
            await self._metadata.promote_link(
                name=self._status.name, promotion=request, withdraw=True
            )

    async def _poll(
        self, request: pb.Promotion, is_over: Callable[[_State], bool], wait_s: float | None
    ) -> _State:
        """Repeats a request until its state suffices or the time is up.

        The request of a command that was killed can be in the way at first.
        """
        deadline_s, lowest_lag = (
            self._now_s() + (PATIENCE_S if wait_s is None else wait_s),
            math.inf,
        )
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
    if not state.HasField("review"):
        blockers = list(state.blockers) or [
            "no manager has looked at the source; see `aquifer status`"
        ]
        return Result(outcome="unchanged", blockers=blockers, left_behind=None)
    items = items_from_pb(state.review.items)
    is_unread = any(item.kind == Check.LINK for item in items)
    return Result(
        outcome="unchanged",
        blockers=list(map(str, items)),
        checklist=items,
        left_behind=list(state.review.left_behind) or (None if is_unread else ()),
    )


def _final(state: _State, *, is_forced: bool) -> Result:
    """Returns the result of a promotion that cannot be undone.

    What a forced one has left behind is in its topics' notes instead.
    """
    left = _reviewed(state).left_behind if state.review.is_after_promotion else None
    return Result(
        outcome="promoted" if state.done else "final",
        blockers=() if state.done else ["the bucket has yet to record it; see `aquifer status`"],
        checklist=(),
        left_behind=() if is_forced else left,
    )
