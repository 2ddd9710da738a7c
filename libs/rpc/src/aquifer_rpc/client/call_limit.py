"""Bounds the calls that a process has in flight on behalf of its own clients."""

import asyncio

from aquifer_core.errors import ErrorReason, UnavailableError


class CallLimit:
    """An async context manager that admits `max_calls` calls at a time, and queues the others in order.

    A call's deadline begins only once the call is inside the context.
    """

    def __init__(self, max_calls: int, *, max_wait_s: float) -> None:
        self._slots = asyncio.Semaphore(max_calls)
        self._max_wait_s = max_wait_s

    async def __aenter__(self) -> None:
        """Waits for a free slot. After `max_wait_s`, raises `UnavailableError` with nothing sent."""
        try:
            async with asyncio.timeout(self._max_wait_s if self._slots.locked() else None):
                await self._slots.acquire()
        except TimeoutError:
            raise waited_too_long(self._max_wait_s) from None

    async def __aexit__(self, *_: object) -> None:
        self._slots.release()


def waited_too_long(wait_s: float) -> UnavailableError:
    """Returns the error of a request that was never sent."""
    return UnavailableError(
        (
            f"the request has waited {wait_s:g} s behind earlier ones, and was not sent; "
            "`aquifer status` names what is slow"
        ),
        reason=ErrorReason.PEER_UNAVAILABLE,
    )
