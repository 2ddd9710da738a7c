"""Keeps the event loop free for the calls that leases and the journal depend on."""

from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import Final

from aquifer_core.concurrency.intake import Intake
from aquifer_rpc.server.guard import CallGuard, GuardedCall

_URGENT: Final = frozenset(
    {"ClaimBrokerId", "RegisterBroker", "Heartbeat", "ClaimShards", "AppendRound", "ReportProcess"}
)
"""Each process has only one or a few of these in flight, whatever its clients do."""


class IntakeGuard:
    """A `CallGuard` that queues all but the urgent calls while the event loop is busy.

    The queued calls take turns by caller, so that no caller crowds out the others.
    """

    def __init__(self, inner: CallGuard, intake: Intake) -> None:
        self._inner = inner
        self._intake = intake

    async def unary[T](self, call: GuardedCall, handle: Callable[[], Awaitable[T]]) -> T:
        if not (call.name in _URGENT or self._intake.is_open):
            await self._intake.wait(call.context.peer())
        return await self._inner.unary(call, handle)

    def stream[T](self, call: GuardedCall, responses: AsyncGenerator[T]) -> AsyncGenerator[T]:
        return self._inner.stream(call, responses)
