"""Sends the request messages of a call and records its final status."""

import asyncio
from collections.abc import AsyncIterable, Coroutine
from typing import Any

import grpc.aio

from aquifer_rpc.errors import is_synthetic


class Sender:
    """Sends the request messages of a streaming call, until they are exhausted or the call ends.

    If the server's status arrives while a message is being sent, the send fails. grpc.aio then
    replaces the server's status with a *synthetic* one of its own, so this class saves the real
    status first.
    """

    def __init__(self, call: Any) -> None:
        self.connected = False
        """Whether a peer is connected. No message is taken from the source before that."""
        self._server_error: grpc.aio.AioRpcError | None = None
        self._sending: asyncio.Timeout | None = None
        self._call = call

    async def send(self, messages: AsyncIterable[Any]) -> None:
        """Sends every message and half-closes the stream. Returns at once if the call ends first.

        The end of the call interrupts the sending for two reasons. The source may take long to
        yield its next message. And if the channel cancels the call at its start, the writer would
        otherwise wait forever.

        Raises:
            AioRpcError: The connection failed.
        """
        # This timeout has no deadline. `_on_call_done` makes it expire to interrupt the sending.
        sending = asyncio.timeout(None)
        try:
            async with sending:
                self._sending = sending
                self._call.add_done_callback(self._on_call_done)
                await self._send(messages)
        except TimeoutError:
            if not sending.expired():
                raise
        finally:
            self._sending = None

    async def _send(self, messages: AsyncIterable[Any]) -> None:
        await self._call.wait_for_connection()
        self.connected = True
        async for message in messages:
            if not await is_written(self._call, message):
                return
        await is_written(self._call, None)

    def instead_of(self, error: BaseException) -> BaseException:
        """Returns the server's real status if `error` is a synthetic one that hid it, else `error`."""
        synthetic = isinstance(error, grpc.aio.AioRpcError) and is_synthetic(
            error.code(), error.details() or ""
        )
        return self._server_error if synthetic and self._server_error is not None else error

    def _on_call_done(self, call: Any) -> None:
        """Saves the call's status before grpc.aio can overwrite it, and interrupts `send`."""
        error = _result_without_waiting(_error_of(call))
        if error is not None and not is_synthetic(error.code(), error.details() or ""):
            self._server_error = error
        if self._sending is not None and not self._sending.expired():
            self._sending.reschedule(asyncio.get_running_loop().time())


async def is_written(call: Any, message: Any | None) -> bool:
    """Sends a message, or the half-close for None. Returns False if the call has ended."""
    try:
        if message is None:
            await call.done_writing()
        else:
            await call.write(message)
    except grpc.aio.AioRpcError, grpc.aio.InternalError, asyncio.InvalidStateError:
        return False
    return True


async def _error_of(call: Any) -> grpc.aio.AioRpcError:
    return grpc.aio.AioRpcError(
        await call.code(),
        grpc.aio.Metadata(),
        await call.trailing_metadata(),
        details=await call.details(),
        debug_error_string=await call.debug_error_string(),
    )


def _result_without_waiting(
    coroutine: Coroutine[Any, Any, grpc.aio.AioRpcError],
) -> grpc.aio.AioRpcError | None:
    """Returns the result of a coroutine that completes without suspending, otherwise None."""
    try:
        coroutine.send(None)
    except StopIteration as finished:
        error: grpc.aio.AioRpcError = finished.value
        return error
    coroutine.close()
    return None
