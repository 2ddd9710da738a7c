"""Wraps RPC handlers with authorization, limits, deadlines, error mapping, request ids and telemetry.

A *behavior* is gRPC's term for the function that implements an RPC. The wrappers here add a third
argument, `access`, which holds the caller's permissions and is None on a server without
authorization.

A streaming handler's responses are sent here with `context.write`, instead of handing gRPC the
generator. That way, a deadline that passes while a message is being written, and a failure after
the first message, are reported like any other error.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, AsyncExitStack, aclosing, nullcontext
from typing import Any, Final

import grpc
import grpc.aio
from aquifer_core.errors import (
    DeadlineExceededError,
    ErrorReason,
    InvalidRequestError,
    RemoteStorageUnavailableError,
)
from google.protobuf.message import DecodeError

from aquifer_rpc.auth.authorizer import Authorizer, CallAccess
from aquifer_rpc.server.audited_changes import auditing_changes
from aquifer_rpc.server.guard import CallGuard, GuardedCall
from aquifer_rpc.server.replica_limits import ReadReplicaLimits, Sending, serves_read_replica
from aquifer_rpc.server.request_limits import check_elements
from aquifer_rpc.server.response_size import DEFAULT_MESSAGE_BYTES, split_page
from aquifer_rpc.server.rpc_record import RpcRecord
from aquifer_rpc.server.stream_limits import (
    READ_WITHOUT_PAUSE,
    OpenStreams,
    TimelyRequests,
    unless_stalled,
)
from aquifer_rpc.settings import GrpcServerSettings
from aquifer_rpc.telemetry.code_location import innermost_frame

_RESERVE_SHARE: Final = 0.05
_CANCELLATION_S: Final = 5.0
_PUBLIC_REQUEST_S: Final = 10.0
_PUBLIC_REQUEST_BYTES: Final = 1024
_HANDLER_FACTORIES: Final[Mapping[tuple[bool, bool], Any]] = {
    (False, False): grpc.unary_unary_rpc_method_handler,
    (False, True): grpc.unary_stream_rpc_method_handler,
    (True, False): grpc.stream_unary_rpc_method_handler,
    (True, True): grpc.stream_stream_rpc_method_handler,
}

# In quotes: the classes are generic in their stubs only.
type Context = grpc.aio.ServicerContext[Any, Any]
type Handler = grpc.RpcMethodHandler[Any, Any]
type Behavior = Callable[[Any, Context, CallAccess | None], Awaitable[Any]]
type Decoder = Callable[[bytes], Any]


class ServedMethods(grpc.GenericRpcHandler):
    """A server's methods, each of which is wrapped on its first call.

    Generated code adds servicers to this object as it would to a server. An interceptor would cost
    one more coroutine per RPC. *Endless* methods, or *watches*, are streams without a deadline,
    which `end_watches` ends when the server drains. The `guard` is a check that the service puts
    around all of its RPCs.
    """

    def __init__(
        self,
        settings: GrpcServerSettings,
        *,
        endless_methods: frozenset[str],
        decoders: Mapping[str, Decoder],
        authorizer: Authorizer | None,
        guard: CallGuard | None = None,
    ) -> None:
        self._settings = settings
        self._endless_methods = endless_methods
        self._decoders = decoders
        self._authorizer = authorizer
        self._guard = guard
        self.service_names: list[str] = []
        # One timeout for each open watch. `end_watches` ends the watches by expiring them.
        self._watch_timeouts: set[asyncio.Timeout] = set()
        # The generated handler of each added service, not yet wrapped.
        self._added: list[grpc.GenericRpcHandler] = []
        # Both are keyed by full method name, and filled on a method's first call.
        self._wrapped_handlers: dict[str, Handler] = {}
        self._open_streams: dict[str, OpenStreams] = {}
        self._draining = False
        self._read_replicas = ReadReplicaLimits(settings)

    def add_generic_rpc_handlers(self, handlers: Iterable[grpc.ServiceRpcHandler]) -> None:
        """Records a service's methods and its full name, which generated code does not export."""
        for handler in handlers:
            self.service_names.append(handler.service_name())
            self._added.append(handler)

    def add_registered_method_handlers(
        self, service_name: str, handlers: Mapping[str, Handler]
    ) -> None:
        """No-op: the same methods are added as generic handlers."""

    def service(self, handler_call_details: grpc.HandlerCallDetails) -> Handler | None:
        """The wrapped handler of a method, or None if it is unknown."""
        known = self._wrapped_handlers.get(handler_call_details.method)
        return self._wrapped(handler_call_details) if known is None else known

    def _wrapped(self, details: grpc.HandlerCallDetails) -> Handler | None:
        """Finds a method among the added servicers, and wraps and caches its handler. None if unknown."""
        for added in self._added:
            if (handler := added.service(details)) is not None:
                wrap = self._streaming if handler.response_streaming else self._unary
                wrapped = self._wrapped_handlers[details.method] = wrap(details.method, handler)
                return wrapped
        return None

    def refusal(self, method: str) -> str:
        """Why streams of a method were refused in the last seconds; empty if none were."""
        streams = self._open_streams.get(method)
        return streams.refusal if streams else ""

    def end_watches(self) -> None:
        """Ends every watch stream with UNAVAILABLE by expiring its timeout, and rejects new watches."""
        self._draining = True
        now = asyncio.get_running_loop().time()
        for timeout in self._watch_timeouts:
            if not timeout.expired():  # otherwise it is already ending
                timeout.reschedule(now)

    def _unary(self, method: str, handler: Handler) -> Handler:
        """Wraps the handler of an RPC with one response, adding the guard and the audit of changes."""
        streams_requests = handler.request_streaming
        behavior: Any = handler.stream_unary if streams_requests else handler.unary_unary

        guard = self._guard_of(method)

        def call(request: Any, context: Context, access: CallAccess | None) -> Any:
            if guard is None:
                return behavior(request, context)
            return guard.unary(
                _guarded(method, request, context, access), lambda: behavior(request, context)
            )

        return self._build_handler(auditing_changes(method, call), method, handler)

    def _streaming(self, method: str, handler: Handler) -> Handler:
        """Wraps the handler of an RPC that streams its responses.

        Before each response is written, the caller's credentials are checked again, secrets are
        redacted, a read replica's rate limit is applied, and an oversized list is split into
        several messages.
        """
        streams_requests = handler.request_streaming
        behavior: Any = handler.stream_stream if streams_requests else handler.unary_stream
        guard = self._guard_of(method)
        max_bytes = min(self._settings.max_message_bytes, DEFAULT_MESSAGE_BYTES)
        caller_must_keep_up = method in READ_WITHOUT_PAUSE

        async def drive(request: Any, context: Context, access: CallAccess | None) -> None:
            """Runs the handler, and writes each of its responses to the caller."""
            answers = behavior(request, context)
            if not hasattr(answers, "__aiter__"):  # The handler writes to the context itself.
                await answers
                return
            if guard is not None:
                answers = guard.stream(_guarded(method, request, context, access), answers)
            write = context.write
            async with AsyncExitStack() as stack:
                if hasattr(answers, "aclose"):
                    await stack.enter_async_context(aclosing(answers))
                before_sending = await stack.enter_async_context(self._rate_limit(method, request))
                async for answer in answers:
                    redacted = answer
                    if access is not None:
                        access.check()  # a revoked credential ends its open streams
                        redacted = access.visible(answer)
                    if before_sending is not None:  # The caller is a rate-limited read replica.
                        await before_sending(redacted)
                    try:
                        for part in split_page(redacted, max_bytes):
                            writing = write(part)
                            await (unless_stalled(writing) if caller_must_keep_up else writing)
                    except grpc.aio.InternalError:
                        # The caller has disconnected, and gRPC is about to cancel this task. Wait
                        # for that, so that the call is recorded as cancelled and not as failed.
                        await asyncio.sleep(_CANCELLATION_S)
                        raise

        return self._build_handler(drive, method, handler)

    def _rate_limit(self, method: str, request: Any) -> AbstractAsyncContextManager[Sending | None]:
        is_limited = serves_read_replica()
        return self._read_replicas.streaming(method, request) if is_limited else nullcontext()

    def _guard_of(self, method: str) -> CallGuard | None:
        return None if method.startswith("/grpc.") else self._guard

    # Coroutines where context managers would read better: this is on the path of every RPC, and generators are slow.
    async def _serve(self, method: str, context: Context, behavior: Behavior, request: Any) -> Any:
        """Serves one call: authorizes it, runs `behavior` within the deadline, and records the outcome.

        An error is sent to the caller as its status. That includes a `CancelledError` from the
        handler, unless the call itself is being cancelled.
        """
        with RpcRecord(method, context) as record:
            authorizer = self._authorizer
            access = None if authorizer is None else CallAccess(authorizer, method, context)
            try:
                if access is not None:
                    access.check()
                if record.claims_read_replica or (access is not None and access.is_read_replica):
                    behavior = self._with_read_replica_limits(method, behavior)
                return await self._within_deadline(method, context, behavior, request, access)
            except grpc.aio.AbortError:
                record.aborted(context)
                raise
            except asyncio.CancelledError as error:
                task = asyncio.current_task()
                if task is not None and task.cancelling() > 0:
                    record.cancelled()
                    raise
                await record.fail(error, context)
            except Exception as error:
                await record.fail(error, context)
            finally:
                if access is not None:
                    access.finish(record.code.name)

    def _with_read_replica_limits(self, method: str, behavior: Behavior) -> Behavior:
        async def call(request: Any, context: Context, access: CallAccess | None) -> Any:
            async with self._read_replicas.admitted(method):
                return await behavior(request, context, access)

        return call

    async def _within_deadline(
        self,
        method: str,
        context: Context,
        behavior: Behavior,
        request: Any,
        access: CallAccess | None,
    ) -> Any:
        """Runs `behavior` with a timeout that ends slightly before the caller's deadline.

        A call without a deadline gets `max_rpc_s`, unless its method is endless.

        Raises:
            DeadlineExceededError: The time has run out, or too little was left to start.
            RemoteStorageUnavailableError: The call is a watch, and the server is draining.
        """
        endless = method in self._endless_methods
        given_s = context.time_remaining()
        if given_s is None and not endless:
            given_s = self._settings.max_rpc_s
        budget_s = None if given_s is None else self._budget_s(method, given_s)
        if endless and self._draining:
            raise _draining_error()
        timeout = asyncio.timeout(budget_s)
        if endless:
            self._watch_timeouts.add(timeout)
        try:
            async with timeout:
                return await behavior(request, context, access)
        except TimeoutError as error:
            if not timeout.expired():  # The error comes from a timeout inside the handler.
                raise
            if endless and self._draining:  # `end_watches` has expired the timeout.
                raise _draining_error() from None
            raise _deadline_error(method, budget_s, error) from error
        finally:
            self._watch_timeouts.discard(timeout)

    def _budget_s(self, method: str, given_s: float) -> float:
        """Returns the handler's share of `given_s`. The rest is reserved for sending the response."""
        if given_s < self._settings.min_remaining_s:
            text = f"{method}: not started, only {given_s * 1000:.1f} ms of the deadline remained"
            raise DeadlineExceededError(text)
        return given_s - min(self._settings.deadline_reserve_s, given_s * _RESERVE_SHARE)

    def _build_handler(self, behavior: Behavior, method: str, handler: Handler) -> Handler:
        """Returns the gRPC handler that serves `behavior` with the limits, authorization and telemetry.

        `handler` is the generated one, which supplies the RPC's type and its serializers.
        """
        streams_requests = handler.request_streaming
        open_streams = self._open_streams[method] = OpenStreams(method)
        behavior = _limited(behavior, method, handler, open_streams)
        if self._authorizer is not None and not streams_requests:
            # gRPC would read and decode a single request before the caller is authorized. So the
            # RPC is registered as a stream of requests, and the wrapper reads the request later.
            behavior = _with_deferred_request(behavior)
            streams_requests = True

        async def serve(request: Any, context: Context) -> Any:
            return await self._serve(method, context, behavior, request)

        handler_factory = _HANDLER_FACTORIES[streams_requests, handler.response_streaming]
        built: Handler = handler_factory(
            serve,
            request_deserializer=self._decoders.get(method, handler.request_deserializer),
            response_serializer=_unless_encoded(handler.response_serializer),
        )
        return built


def _guarded(method: str, request: Any, context: Context, access: CallAccess | None) -> GuardedCall:
    return GuardedCall(
        name=method.rpartition("/")[2],
        context=context,
        request=request,
        is_viewer=serves_read_replica() or (access is not None and access.is_viewer),
    )


def _limited(behavior: Behavior, method: str, handler: Handler, streams: OpenStreams) -> Behavior:
    """Wraps `behavior` in the limits that all methods share. They are checked after authorization.

    Every call has a limit on the list elements in its request. A streaming call also counts
    against the method's open `streams`. An upload fails if its next request is too long in coming.
    """
    # gRPC's reflection does not count as an upload, because a tool keeps that stream open while
    # its user thinks.
    is_upload = handler.request_streaming and not method.startswith("/grpc.")

    def unary(request: Any, context: Context, access: CallAccess | None) -> Any:
        check_elements(request)
        return behavior(request, context, access)

    async def streaming(request: Any, context: Context, access: CallAccess | None) -> Any:
        with streams.one_more():
            if is_upload:
                request = TimelyRequests(request)
            return await unary(request, context, access)

    return streaming if handler.request_streaming or handler.response_streaming else unary


def _with_deferred_request(behavior: Behavior) -> Behavior:
    """Wraps an RPC with a single request, so that the request is read only after authorization.

    gRPC would wait for a single request and decode it before the caller is authorized. So the
    wrapper is registered as taking a stream of requests, which is the same on the wire, and reads
    the one request itself. It also redacts the response for the caller.
    """

    async def read_then_call(_stream: Any, context: Context, access: CallAccess | None) -> Any:
        """Reads the call's one request, runs `behavior`, and returns the redacted response."""
        assert access is not None
        try:
            if access.rule.public:  # The RPC needs no credentials, so stricter limits apply.
                request = await _public_request(context)
            else:
                request = await context.read()
        except DecodeError:
            raise InvalidRequestError("the request is not a valid message of this RPC") from None
        if request is grpc.aio.EOF:
            raise InvalidRequestError("the call has no request")
        access.request = request
        response = await behavior(request, context, access)
        return None if response is None else access.visible(response)

    return read_then_call


async def _public_request(context: Context) -> Any:
    """Reads the request of an RPC that needs no credentials, within strict limits of time and size."""
    try:
        async with asyncio.timeout(_PUBLIC_REQUEST_S):
            request: Any = await context.read()
    except TimeoutError:
        raise DeadlineExceededError(f"no request within {_PUBLIC_REQUEST_S:g} s") from None
    if request is not grpc.aio.EOF and request.ByteSize() > _PUBLIC_REQUEST_BYTES:
        raise InvalidRequestError(f"the request exceeds {_PUBLIC_REQUEST_BYTES} bytes")
    return request


def _unless_encoded(serialize: Callable[[Any], bytes] | None) -> Callable[[Any], bytes]:
    """Returns a serializer that passes `bytes` through, which saves copying large encoded messages."""

    def encoded(message: Any) -> bytes:
        return message if serialize is None or type(message) is bytes else serialize(message)

    return encoded


def _draining_error() -> RemoteStorageUnavailableError:
    return RemoteStorageUnavailableError(
        "the server is stopping; restart the watch on another replica",
        reason=ErrorReason.NOT_READY,
        retry_after_ms=0,
    )


def _deadline_error(
    method: str, budget_s: float | None, error: TimeoutError
) -> DeadlineExceededError:
    """Returns the error for an expired deadline. It names the innermost Aquifer function that waited."""
    location = innermost_frame(error.__cause__ or error)
    waited = "" if budget_s is None else f" after {budget_s * 1000:.0f} ms"
    return DeadlineExceededError(f"{method}: deadline exceeded{waited} while in {location}")
