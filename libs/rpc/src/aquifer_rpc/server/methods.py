"""Wraps RPC handlers with authorization, limits, deadlines, error mapping, request ids and telemetry.

A streaming handler is driven here with `context.write`, not handed to gRPC as a generator: so a
deadline that passes while a message is being written, and a failure after the first message, are
reported the same way as any other.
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
    """A server's methods, each wrapped on its first call.

    Generated code adds servicers to it as to a server. An interceptor would cost one more coroutine per RPC.
    Endless methods are streams without a deadline; `end_watches` ends them when the server drains.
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
        self._watches: set[asyncio.Timeout] = set()
        self._added: list[grpc.GenericRpcHandler] = []
        self._watched: dict[str, Handler] = {}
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
        known = self._watched.get(handler_call_details.method)
        return self._wrapped(handler_call_details) if known is None else known

    def _wrapped(self, details: grpc.HandlerCallDetails) -> Handler | None:
        for added in self._added:
            if (handler := added.service(details)) is not None:
                watch_over = self._streaming if handler.response_streaming else self._unary
                watched = self._watched[details.method] = watch_over(details.method, handler)
                return watched
        return None

    def refusal(self, method: str) -> str:
        """Why streams of a method were refused in the last seconds; empty if none were."""
        streams = self._open_streams.get(method)
        return streams.refusal if streams else ""

    def end_watches(self) -> None:
        """Ends every watch stream with UNAVAILABLE and rejects new ones."""
        self._draining = True
        now = asyncio.get_running_loop().time()
        for timeout in self._watches:
            if not timeout.expired():  # otherwise it is already ending
                timeout.reschedule(now)

    def _unary(self, method: str, handler: Handler) -> Handler:
        streams = handler.request_streaming
        behavior: Any = handler.stream_unary if streams else handler.unary_unary

        guard = self._guard_of(method)

        def call(request: Any, context: Context, access: CallAccess | None) -> Any:
            if guard is None:
                return behavior(request, context)
            return guard.unary(
                _guarded(method, request, context, access), lambda: behavior(request, context)
            )

        return self._rebuilt(auditing_changes(method, call), method, handler)

    def _streaming(self, method: str, handler: Handler) -> Handler:
        streams = handler.request_streaming
        behavior: Any = handler.stream_stream if streams else handler.unary_stream
        guard = self._guard_of(method)
        max_bytes = min(self._settings.max_message_bytes, DEFAULT_MESSAGE_BYTES)
        must_keep_up = method in READ_WITHOUT_PAUSE

        async def drive(request: Any, context: Context, access: CallAccess | None) -> None:
            answers = behavior(request, context)
            if not hasattr(answers, "__aiter__"):
                await answers
                return
            if guard is not None:
                answers = guard.stream(_guarded(method, request, context, access), answers)
            write = context.write
            async with AsyncExitStack() as stack:
                if hasattr(answers, "aclose"):
                    await stack.enter_async_context(aclosing(answers))
                sending = await stack.enter_async_context(self._rate_limit(method, request))
                async for answer in answers:
                    if access is not None:
                        access.check()  # a revoked credential ends its open streams
                    visible = answer if access is None else access.visible(answer)
                    if sending is not None:
                        await sending(visible)
                    try:
                        for part in split_page(visible, max_bytes):
                            await (unless_stalled(write(part)) if must_keep_up else write(part))
                    except grpc.aio.InternalError:
                        # The write failed because the caller disconnected; the cancellation follows
                        # shortly.
                        await asyncio.sleep(_CANCELLATION_S)
                        raise

        return self._rebuilt(drive, method, handler)

    def _rate_limit(self, method: str, request: Any) -> AbstractAsyncContextManager[Sending | None]:
        is_limited = serves_read_replica()
        return self._read_replicas.streaming(method, request) if is_limited else nullcontext()

    def _guard_of(self, method: str) -> CallGuard | None:
        return None if method.startswith("/grpc.") else self._guard

    # Coroutines where context managers would read better: this is on the path of every RPC, and generators are slow.
    async def _serve(self, method: str, context: Context, behavior: Behavior, request: Any) -> Any:
        with RpcRecord(method, context) as record:
            authorizer = self._authorizer
            access = None if authorizer is None else CallAccess(authorizer, method, context)
            try:
                if access is not None:
                    access.check()
                if record.claims_read_replica or (access is not None and access.is_read_replica):
                    behavior = self._confined(method, behavior)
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

    def _confined(self, method: str, behavior: Behavior) -> Behavior:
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
        endless = method in self._endless_methods
        remaining_s = context.time_remaining()
        given_s = remaining_s if remaining_s is not None or endless else self._settings.max_rpc_s
        budget_s = None if given_s is None else self._budget_s(method, given_s)
        if endless and self._draining:
            raise _draining_error()
        timeout = asyncio.timeout(budget_s)
        if endless:
            self._watches.add(timeout)
        try:
            async with timeout:
                return await behavior(request, context, access)
        except TimeoutError as error:
            if not timeout.expired():
                raise
            if endless and self._draining:
                raise _draining_error() from None
            raise _deadline_error(method, budget_s, error) from error
        finally:
            self._watches.discard(timeout)

    def _budget_s(self, method: str, given_s: float) -> float:
        if given_s < self._settings.min_remaining_s:
            text = f"{method}: not started, only {given_s * 1000:.1f} ms of the deadline remained"
            raise DeadlineExceededError(text)
        return given_s - min(self._settings.deadline_reserve_s, given_s * _RESERVE_SHARE)

    def _rebuilt(self, behavior: Behavior, method: str, handler: Handler) -> Handler:
        streams = handler.request_streaming
        open_streams = self._open_streams[method] = OpenStreams(method)
        behavior = _limited(behavior, method, handler, open_streams)
        if self._authorizer is not None and not streams:
            behavior, streams = _with_deferred_request(behavior), True

        async def serve(request: Any, context: Context) -> Any:
            return await self._serve(method, context, behavior, request)

        make = _HANDLER_FACTORIES[streams, handler.response_streaming]
        made: Handler = make(
            serve,
            request_deserializer=self._decoders.get(method, handler.request_deserializer),
            response_serializer=_unless_encoded(handler.response_serializer),
        )
        return made


def _guarded(method: str, request: Any, context: Context, access: CallAccess | None) -> GuardedCall:
    return GuardedCall(
        name=method.rpartition("/")[2],
        context=context,
        request=request,
        is_viewer=serves_read_replica() or (access is not None and access.is_viewer),
    )


def _limited(behavior: Behavior, method: str, handler: Handler, streams: OpenStreams) -> Behavior:
    """Applies the limits that all methods share, to authorized calls only."""
    # A tool that uses reflection keeps its stream open while its user thinks.
    is_upload = handler.request_streaming and not method.startswith("/grpc.")

    def unary(request: Any, context: Context, access: CallAccess | None) -> Any:
        check_elements(request)
        return behavior(request, context, access)

    async def streaming(request: Any, context: Context, access: CallAccess | None) -> Any:
        with streams.one_more():
            return await unary(TimelyRequests(request) if is_upload else request, context, access)

    return streaming if handler.request_streaming or handler.response_streaming else unary


def _with_deferred_request(behavior: Behavior) -> Behavior:
    """Serves a single request as a stream, which is the same on the wire.

    gRPC would otherwise wait for the request and decode it before the caller is authorized.
    """

    async def read_then_call(_stream: Any, context: Context, access: CallAccess | None) -> Any:
        assert access is not None
        try:
            request = await (_public_request(context) if access.rule.public else context.read())
        except DecodeError:
            raise InvalidRequestError("the request is not a valid message of this RPC") from None
        if request is grpc.aio.EOF:
            raise InvalidRequestError("the call has no request")
        access.request = request
        response = await behavior(request, context, access)
        return None if response is None else access.visible(response)

    return read_then_call


async def _public_request(context: Context) -> Any:
    try:
        async with asyncio.timeout(_PUBLIC_REQUEST_S):
            request: Any = await context.read()
    except TimeoutError:
        raise DeadlineExceededError(f"no request within {_PUBLIC_REQUEST_S:g} s") from None
    if request is not grpc.aio.EOF and request.ByteSize() > _PUBLIC_REQUEST_BYTES:
        raise InvalidRequestError(f"the request exceeds {_PUBLIC_REQUEST_BYTES} bytes")
    return request


def _unless_encoded(serialize: Callable[[Any], bytes] | None) -> Callable[[Any], bytes]:
    """Pass pre-encoded messages through, which saves copying large ones."""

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
    """Names the innermost Aquifer function that was waiting when the deadline expired."""
    location = innermost_frame(error.__cause__ or error)
    waited = "" if budget_s is None else f" after {budget_s * 1000:.0f} ms"
    return DeadlineExceededError(f"{method}: deadline exceeded{waited} while in {location}")
