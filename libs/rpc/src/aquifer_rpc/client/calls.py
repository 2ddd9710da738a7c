"""Client calls with deadlines, retries, tracing, request ids and domain errors."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, Callable
from dataclasses import dataclass, field, replace
from typing import Any, Final, cast
from weakref import WeakKeyDictionary

import grpc
import grpc.aio
from aquifer_core.cluster_metadata.database_position import POSITION_HEADER
from aquifer_core.cluster_metadata.identity import IDENTITY_HEADER
from aquifer_core.errors import DeadlineExceededError

from aquifer_rpc.auth.tokens import GivenToken, TokenFile
from aquifer_rpc.client.attempts import CALL_FAILURES, Attempts, CallOptions
from aquifer_rpc.client.call_record import CallRecord
from aquifer_rpc.client.endpoints import Endpoint
from aquifer_rpc.client.membership import Membership
from aquifer_rpc.client.monitor import Monitor
from aquifer_rpc.client.retry import RetryPolicy
from aquifer_rpc.client.sender import Sender, is_written
from aquifer_rpc.errors import is_synthetic
from aquifer_rpc.request_context import text_metadata

FOREVER: Final = float("inf")


async def call_unary[Req, Res](
    method: grpc.aio.UnaryUnaryMultiCallable[Req, Res],
    request: Req,
    *,
    deadline_s: float | None = None,
    retry: bool = True,
    affinity: bytes | None = None,
) -> Res:
    """Calls a unary RPC and returns its response.

    Args:
        method: A stub method on a `Channel`.
        deadline_s: The time for all attempts together. None means the channel's default.
        retry: Whether UNAVAILABLE and RESOURCE_EXHAUSTED are retried.
        affinity: A key that picks the endpoint when there are several.

    Raises:
        AquiferError: The server or the transport failed.
    """
    answer: Res = await _as_method(method).unary(request, deadline_s, retry, affinity)
    return answer


def call_stream[Req, Res](
    method: grpc.aio.UnaryStreamMultiCallable[Req, Res],
    request: Req,
    *,
    deadline_s: float | None = None,
    retry: bool = True,
    affinity: bytes | None = None,
) -> AsyncGenerator[Res]:
    """Calls a server-streaming RPC and returns a generator of its messages.

    The call is retried only before its first message. Closing the generator cancels the RPC.

    Args:
        method: A stub method on a `Channel`.
        deadline_s: The time for the whole stream, or `FOREVER` for a watch. None means the
            channel's default.
        retry: Whether UNAVAILABLE and RESOURCE_EXHAUSTED are retried.
        affinity: A key that picks the endpoint when there are several.

    Raises:
        AquiferError: The server or the transport failed, possibly in mid-stream.
    """
    return _as_method(method).stream(request, deadline_s, retry, affinity)


async def call_upload[Req, Res](
    method: grpc.aio.StreamUnaryMultiCallable[Req, Res],
    requests: AsyncIterable[Req],
    *,
    deadline_s: float | None = None,
    affinity: bytes | None = None,
) -> Res:
    """Calls a client-streaming RPC and returns its response.

    The call is retried only until a server is connected, since `requests` can be read only once. A
    response before the last request ends the call, and the remaining requests are not read. If
    `requests` raises an error, the RPC is cancelled.

    Args:
        method: A stub method on a `Channel`.
        requests: The messages in order. They are read no faster than the server accepts them.
        deadline_s: None means the channel's default.
        affinity: A key that picks the endpoint when there are several.

    Raises:
        AquiferError: The server or the transport failed.
    """
    answer: Res = await _as_method(method).upload(requests, deadline_s, affinity)
    return answer


async def call_on_stream[Req, Res](
    method: grpc.aio.StreamStreamMultiCallable[Req, Res], request: Req, *, deadline_s: float
) -> Res | None:
    """Sends one request on a bidirectional stream, and returns the response.

    The stream stays open for later calls. The request is never retried. The server must answer each
    request once. It must also end each stream after a while, because it sees only the headers of
    the stream's first call.

    Returns:
        None if the stream ended with neither a response nor a readable error. The request may still
            have taken effect.

    Raises:
        AquiferError: The server or the transport failed.
    """
    answer: Res | None = await _as_method(method).exchange(request, deadline_s)
    return answer


def with_token[M](method: M, token: str) -> M:
    """Returns a copy of a stub method that sends `token` instead of its channel's bearer token.

    Raises:
        ValueError: The channel has no token of its own, so it may lack TLS.
    """
    if _as_method(method).token is None:
        raise ValueError("only a channel with a token of its own can send another")
    return cast(M, replace(_as_method(method), token=GivenToken(token)))


@dataclass(frozen=True, slots=True, kw_only=True)
class Method:
    """A stub method on a `Channel`, which wraps one gRPC callable per endpoint (replica address).

    A direct call (`await stub.X(request, timeout=1)`, `async for x in stub.Y(request)`) behaves
    like `call_unary`, `call_stream` or `call_upload`.

    Attributes:
        bind: Creates the gRPC callable on an endpoint's channel.
        bound: Each endpoint's callable, with the channel on which it was created.
        idle_streams: The open bidirectional streams that no request is using.
        membership: Adds the headers that identify the caller's cluster and database. If its
            `is_source` is set, the server is the process's own metadata service, whose responses
            carry the database position and cluster identity that the process must remember.
    """

    name: str
    bind: Callable[[grpc.aio.Channel], Any]
    bound: WeakKeyDictionary[Endpoint, tuple[grpc.aio.Channel, Any]] = field(
        default_factory=WeakKeyDictionary
    )
    idle_streams: list[tuple[Endpoint, Any]] = field(default_factory=list)
    monitor: Monitor
    policy: RetryPolicy
    token: TokenFile | GivenToken | None
    default_deadline_s: float
    request_streaming: bool
    response_streaming: bool
    membership: Membership

    def __call__(self, request: Any, *, timeout: float | None = None) -> Any:
        """Calls the RPC in the way that its type requires. `timeout` is the deadline in seconds."""
        if self.request_streaming and self.response_streaming:
            raise TypeError(f"{self.name}: a bidirectional stream needs `call_on_stream`")
        if self.request_streaming:
            return self.upload(request, timeout, None)
        if self.response_streaming:
            return self.stream(request, timeout, retry=True, affinity=None)
        return self.unary(request, timeout, retry=True, affinity=None)

    async def unary(
        self, request: Any, deadline_s: float | None, retry: bool, affinity: bytes | None
    ) -> Any:
        """Makes a unary call, with retries if they are allowed, and returns the response."""
        with CallRecord(self.name) as record:
            attempts = self._attempts(deadline_s, retry, affinity, record)
            while True:
                endpoint, timeout_s = await attempts.next()
                try:
                    call = self._start(endpoint, record, timeout_s, request)
                    answer = await call
                    if self.membership.is_source:
                        trailers = text_metadata(await call.trailing_metadata())
                        await self.membership.observe(
                            trailers.get(POSITION_HEADER, ""), trailers.get(IDENTITY_HEADER, "")
                        )
                except CALL_FAILURES as error:
                    # This waits out the backoff, or raises if the call cannot be retried.
                    await attempts.failed(endpoint, error)
                else:
                    attempts.succeeded(endpoint)
                    return answer

    async def stream(
        self, request: Any, deadline_s: float | None, retry: bool, affinity: bytes | None
    ) -> AsyncGenerator[Any]:
        """Yields the messages of a server-streaming call. It is retried only before its first message."""
        with CallRecord(self.name) as record:
            attempts = self._attempts(deadline_s, retry, affinity, record)
            while True:
                endpoint, timeout_s = await attempts.next()
                has_received, call = False, None
                try:
                    call = self._start(endpoint, record, timeout_s, request)
                    while (message := await call.read()) is not grpc.aio.EOF:
                        has_received = True
                        attempts.succeeded(endpoint)
                        if self.membership.is_source:
                            await self.membership.observe(
                                getattr(message, "database_position", ""),
                                getattr(message, "cluster_identity", ""),
                            )
                        yield message
                except CALL_FAILURES as error:
                    if has_received:
                        # This raises, because a retry would yield the same messages again.
                        attempts.give_up(endpoint, error)
                    await attempts.failed(endpoint, error)
                else:
                    attempts.succeeded(endpoint)
                    return
                finally:
                    if call is not None:
                        call.cancel()

    async def upload(
        self, requests: AsyncIterable[Any], deadline_s: float | None, affinity: bytes | None
    ) -> Any:
        """Streams `requests` to the server, and returns its response.

        The call is retried only until a server is connected, since `requests` can be read only
        once.
        """
        with CallRecord(self.name) as record:
            attempts = self._attempts(deadline_s, True, affinity, record)
            while True:
                endpoint, timeout_s = await attempts.next()
                call = sender = None
                try:
                    call = self._start(endpoint, record, timeout_s)
                    sender = Sender(call)
                    await sender.send(requests)
                    answer = await call
                except CALL_FAILURES as error:
                    if sender is None or not sender.connected:
                        await attempts.failed(endpoint, error)
                    else:
                        # gRPC's generic error for a failed send may hide the server's status.
                        attempts.give_up(endpoint, sender.instead_of(error))
                else:
                    attempts.succeeded(endpoint)
                    return answer
                finally:
                    if call is not None:
                        call.cancel()

    async def exchange(self, request: Any, deadline_s: float) -> Any:
        """Sends one request on an idle or new bidirectional stream, and returns the response.

        Returns None if the stream ended with neither a response nor a status from the server. The
        stream is kept for reuse only after a response. The request is never retried.
        """
        with CallRecord(self.name) as record:
            attempts = self._attempts(deadline_s, False, None, record)
            idle_stream = self._take_idle_stream()
            if idle_stream is not None:
                endpoint, call = idle_stream
            else:
                endpoint, _ = await attempts.next()
                call = None
            try:
                async with asyncio.timeout(deadline_s):
                    if call is None:
                        call = self._start(endpoint, record, None)
                    # This sends the request. A failure is ignored, because it means that the stream
                    # has ended, and the read then raises the stream's status.
                    await is_written(call, request)
                    if (answer := await call.read()) is grpc.aio.EOF:
                        return None
            except TimeoutError:
                raise DeadlineExceededError(
                    f"{endpoint.target} has not responded within {deadline_s:g} s"
                ) from None
            except CALL_FAILURES as error:
                # After a failed send, grpc.aio replaces the server's status with a synthetic one.
                if isinstance(error, grpc.aio.AioRpcError) and is_synthetic(
                    error.code(), error.details() or ""
                ):
                    return None
                attempts.give_up(endpoint, error)
            else:
                attempts.succeeded(endpoint)
                self.idle_streams.append((endpoint, call))
                call = None  # This keeps `finally` from cancelling the stream.
                return answer
            finally:
                # A late response must not be taken for that of the next request.
                if call is not None:
                    call.cancel()

    def _take_idle_stream(self) -> tuple[Endpoint, Any] | None:
        while self.idle_streams:
            endpoint, call = self.idle_streams.pop()
            if not call.done():
                return endpoint, call
        return None

    def _attempts(
        self, deadline_s: float | None, retry: bool, affinity: bytes | None, record: CallRecord
    ) -> Attempts:
        effective_deadline_s = self.default_deadline_s if deadline_s is None else deadline_s
        options = CallOptions(
            deadline_s=None if effective_deadline_s == FOREVER else effective_deadline_s,
            retry=retry,
            affinity=affinity,
        )
        return Attempts(self.monitor, self.policy, options, record, self.membership)

    def _start(
        self, endpoint: Endpoint, record: CallRecord, timeout_s: float | None, *request: Any
    ) -> Any:
        """Starts one attempt on an endpoint, and returns gRPC's call object.

        `request` is empty if the RPC streams its requests.
        """
        if self.monitor.resolver.is_closed:  # gRPC must not bind a method on a closed channel
            raise grpc.aio.UsageError("Channel is closed.")
        # `bound` is (channel, gRPC callable). The callable is created again if the monitor has
        # replaced the endpoint's channel.
        bound = self.bound.get(endpoint)
        if bound is None or bound[0] is not endpoint.channel:
            bound = self.bound[endpoint] = endpoint.channel, self.bind(endpoint.channel)
        _, grpc_callable = bound
        headers = record.metadata if self.token is None else (*record.metadata, self.token.header())
        headers += self.membership.headers()
        call = grpc_callable(*request, timeout=timeout_s, metadata=headers)
        endpoint.track(call)
        self.monitor.calling(self.name)
        return call


def _as_method(method: Any) -> Method:
    if not isinstance(method, Method):
        raise TypeError("the stub was not created on an aquifer_rpc Channel")
    return method
