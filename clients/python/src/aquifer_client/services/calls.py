"""Declares RPCs, and sends their calls.

A client is a subclass of `ServiceClient` with one attribute for each RPC::

    class ManagerServiceClient(ServiceClient):
        run_task = unary(pb.RunTaskRequest, pb.RunTaskResponse, retry=False)

Reading that attribute gives a call. Its keyword arguments are the fields of the request, and are
type-checked. Its methods return the same call with another deadline, retry or replica::

    response = await manager.run_task.within(60)(dry_run=True)
"""

from collections.abc import AsyncGenerator, AsyncIterable, Callable
from contextlib import aclosing, nullcontext
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, Literal, NamedTuple, Self

from aquifer_core.errors import AquiferError
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.call_limit import CallLimit
from aquifer_rpc.client.calls import (
    call_on_stream,
    call_stream,
    call_unary,
    call_upload,
    with_token,
)
from google.protobuf.message import Message

type _Shape = Literal["unary_unary", "unary_stream", "stream_unary", "stream_stream"]


class Method[Request, Response](NamedTuple):
    """An RPC's path, such as `/grpc.health.v1.Health/Check`, and the encoding of its messages."""

    path: str
    encode: Callable[[Request], bytes]
    decode: Callable[[bytes], Response]


class CallOptions(NamedTuple):
    """How one call is sent.

    Attributes:
        deadline_s: Covers all attempts, and the whole of a stream. None takes the client's deadline.
        retry: Whether UNAVAILABLE and RESOURCE_EXHAUSTED are retried. A stream is retried only
            before its first message.
        awaits_connection: Whether a unary call first waits up to 3 s for a connection. Otherwise a
            single attempt fails during the reconnect backoff, although the server has recovered.
        affinity: Calls with the same key go to the same replica while it is available.
    """

    deadline_s: float | None = None
    retry: bool = True
    awaits_connection: bool = False
    affinity: bytes | None = None


class ServiceClient:
    """Sends calls on a channel, which its caller owns. They raise the errors of `aquifer_core`.

    A client binds an RPC at its first call, so it costs nothing to construct. Several clients may
    share a channel, each with a deadline or a limit of its own.

    Every call passes through one of the `send_` methods. They are the hook for a subclass that
    watches calls or rewords their errors.
    """

    def __init__(
        self,
        channel: Channel,
        *,
        deadline_s: float | None = None,
        limit: CallLimit | None = None,
        token: str | None = None,
    ) -> None:
        """Makes a client without connecting.

        Args:
            channel: Leads to the service's replicas.
            deadline_s: The deadline of calls that have none of their own. None takes the channel's.
            limit: Makes unary calls wait for their turn.
            token: A bearer token to send instead of the channel's.
        """
        self.channel = channel
        self._deadline_s = deadline_s
        self._limit = limit
        self._token = token
        # gRPC's callables have no types; `Method` has them.
        self._callables: dict[tuple[_Shape, object], Any] = {}

    async def send_unary[Request, Response](
        self, method: Method[Request, Response], request: Request, options: CallOptions
    ) -> Response:
        """Sends one request, and returns its response."""
        if options.awaits_connection:
            await self.channel.until_connected()
        async with self._limit or nullcontext():
            response: Response = await call_unary(
                self._callable("unary_unary", method),
                request,
                deadline_s=self._deadline_of(options),
                retry=options.retry,
                affinity=options.affinity,
            )
        return response

    def send_stream[Request, Response](
        self, method: Method[Request, Response], request: Request, options: CallOptions
    ) -> AsyncGenerator[Response]:
        """Sends one request, and yields its responses. Closing the generator cancels the call."""
        return call_stream(
            self._callable("unary_stream", method),
            request,
            deadline_s=self._deadline_of(options),
            retry=options.retry,
            affinity=options.affinity,
        )

    async def send_upload[Request, Response](
        self,
        method: Method[Request, Response],
        requests: AsyncIterable[Request],
        options: CallOptions,
    ) -> Response:
        """Sends a stream of requests, and returns the response.

        The requests can be read only once, so the call is retried only until a server is connected.
        """
        response: Response = await call_upload(
            self._callable("stream_unary", method),
            requests,
            deadline_s=self._deadline_of(options),
            affinity=options.affinity,
        )
        return response

    async def send_on_stream[Request, Response](
        self, method: Method[Request, Response], request: Request, deadline_s: float
    ) -> Response | None:
        """Sends a request on a stream that stays open for later calls, and returns its response.

        Returns None if the stream ends without a response. The request may then have taken effect.
        """
        return await call_on_stream(
            self._callable("stream_stream", method), request, deadline_s=deadline_s
        )

    def located(self, error: AquiferError) -> AquiferError:
        """Returns the error to raise for a failure of the service. A subclass may reword it."""
        return error

    def _deadline_of(self, options: CallOptions) -> float | None:
        return self._deadline_s if options.deadline_s is None else options.deadline_s

    def _callable[Request, Response](self, shape: _Shape, method: Method[Request, Response]) -> Any:
        """Returns gRPC's callable for an RPC. The callable is created at first use, and cached.

        `shape`, such as "unary_stream", names the channel's function that creates the callable.
        """
        if (bound := self._callables.get((shape, method))) is None:
            bound = getattr(self.channel, shape)(
                method.path,
                request_serializer=method.encode,
                response_deserializer=method.decode,
                _registered_method=True,
            )
            if self._token is not None:
                bound = with_token(bound, self._token)
            self._callables[shape, method] = bound
        return bound


@dataclass(frozen=True, slots=True)
class _Call[Request, Response]:
    """An RPC of one client, with the options of a call."""

    client: ServiceClient
    method: Method[Request, Response]
    options: CallOptions

    def within(self, deadline_s: float | None) -> Self:
        """Returns the same call with another deadline; None takes the client's."""
        return replace(self, options=self.options._replace(deadline_s=deadline_s))

    def retrying(self, retry: bool) -> Self:
        """Returns the same call with or without retries, whatever its RPC declares."""
        return replace(self, options=self.options._replace(retry=retry))

    def routed_by(self, affinity: bytes | None) -> Self:
        """Returns the same call for the replica that a key picks; None takes any replica."""
        return replace(self, options=self.options._replace(affinity=affinity))


@dataclass(frozen=True, slots=True)
class Unary[**Fields, Request, Response](_Call[Request, Response]):
    """A call with one request and one response."""

    new_request: Callable[Fields, Request]

    async def __call__(self, /, *args: Fields.args, **fields: Fields.kwargs) -> Response:
        """Builds the request, and sends it."""
        return await self.send(self.new_request(*args, **fields))

    async def send(self, request: Request) -> Response:
        """Sends a request that is already built."""
        return await self.client.send_unary(self.method, request, self.options)


@dataclass(frozen=True, slots=True)
class Stream[**Fields, Request, Response](_Call[Request, Response]):
    """A call with one request and a stream of responses."""

    new_request: Callable[Fields, Request]

    async def __call__(self, /, *args: Fields.args, **fields: Fields.kwargs) -> list[Response]:
        """Builds the request, and returns all responses."""
        async with self.open(*args, **fields) as responses:
            return [response async for response in responses]

    def open(
        self, /, *args: Fields.args, **fields: Fields.kwargs
    ) -> aclosing[AsyncGenerator[Response]]:
        """Builds the request, and gives the responses as they arrive. Leaving the block ends the call."""
        return aclosing(self.send(self.new_request(*args, **fields)))

    def send(self, request: Request) -> AsyncGenerator[Response]:
        """Yields the responses to a request that is already built. The caller closes the generator."""
        return self.client.send_stream(self.method, request, self.options)

    async def send_for_one(self, request: Request) -> Response:
        """Sends a request that gets exactly one response as a unary call, which takes fewer steps."""
        return await self.client.send_unary(self.method, request, self.options)

    def decoded_by[Decoded](
        self, decode: Callable[[bytes], Decoded]
    ) -> Stream[Fields, Request, Decoded]:
        """Returns the same call with a decoder for large responses. Always pass the same function."""
        method = Method(self.method.path, self.method.encode, decode)
        return Stream(self.client, method, self.options, self.new_request)


@dataclass(frozen=True, slots=True)
class Upload[Request, Response](_Call[Request, Response]):
    """A call with a stream of requests and one response."""

    async def send(self, requests: AsyncIterable[Request]) -> Response:
        """Sends the requests. They can be read only once, so retries end once a server is connected."""
        return await self.client.send_upload(self.method, requests, self.options)

    async def send_one(self, request: Request) -> Response:
        """Sends a stream of one request as a unary call, which takes a third of the steps."""
        return await self.client.send_unary(self.method, request, self.options)

    def encoded_by[Encoded](self, encode: Callable[[Encoded], bytes]) -> Upload[Encoded, Response]:
        """Returns the same call with an encoder for large requests. Always pass the same function."""
        method = Method(self.method.path, encode, self.method.decode)
        return Upload(self.client, method, self.options)


@dataclass(frozen=True, slots=True)
class Exchange[Request, Response]:
    """A call on a bidirectional stream, which stays open for later calls. It is never retried."""

    client: ServiceClient
    method: Method[Request, Response]

    async def send(self, request: Request, deadline_s: float) -> Response | None:
        """Returns None if the stream ends without a response. The request may have taken effect."""
        return await self.client.send_on_stream(self.method, request, deadline_s)


class Rpc[Call]:
    """The declaration of an RPC, as an attribute of a client's class.

    The attribute's name selects the RPC: `run_task` is `RunTask` in the .proto file of the
    response. The name begins with an underscore if callers should use a method of the client
    that wraps the RPC.
    """

    def __init__(self, response: type[Message], bind: Callable[[ServiceClient, str], Call]) -> None:
        self._response = response
        self._bind = bind
        self._attribute = ""

    def __set_name__(self, owner: type, name: str) -> None:
        self._attribute = name

    def __get__(self, client: ServiceClient, owner: type | None = None) -> Call:
        return self._bind(client, self.path)

    @cached_property
    def path(self) -> str:
        """The RPC's path, such as `/grpc.health.v1.Health/Check` for the attribute `_check`."""
        name = self._attribute.title().replace("_", "")
        services = self._response.DESCRIPTOR.file.services_by_name.values()
        [service] = (service for service in services if name in service.methods_by_name)
        return f"/{service.full_name}/{name}"


def unary[**Fields, Request: Message, Response: Message](
    request: Callable[Fields, Request],
    response: type[Response],
    *,
    retry: bool = True,
    awaits_connection: bool = False,
) -> Rpc[Unary[Fields, Request, Response]]:
    """Declares an RPC with one response.

    Args:
        retry: Whether UNAVAILABLE and RESOURCE_EXHAUSTED are retried.
        awaits_connection: Whether a call first waits up to 3 s for a connection.
    """
    options = CallOptions(retry=retry, awaits_connection=awaits_connection)
    return Rpc(
        response, lambda client, path: Unary(client, _method(path, response), options, request)
    )


def stream[**Fields, Request: Message, Response: Message](
    request: Callable[Fields, Request], response: type[Response], *, retry: bool = True
) -> Rpc[Stream[Fields, Request, Response]]:
    """Declares an RPC with a stream of responses."""
    options = CallOptions(retry=retry)
    return Rpc(
        response, lambda client, path: Stream(client, _method(path, response), options, request)
    )


def upload[Request: Message, Response: Message](
    _request: type[Request], response: type[Response]
) -> Rpc[Upload[Request, Response]]:
    """Declares an RPC with a stream of requests."""
    return Rpc(
        response, lambda client, path: Upload(client, _method(path, response), CallOptions())
    )


def exchange[Request: Message, Response: Message](
    _request: type[Request], response: type[Response]
) -> Rpc[Exchange[Request, Response]]:
    """Declares a bidirectional stream on which the server answers each request once."""
    return Rpc(response, lambda client, path: Exchange(client, _method(path, response)))


def _method[Request: Message, Response: Message](
    path: str, response: type[Response]
) -> Method[Request, Response]:
    return Method(path, _encode, response.FromString)


def _encode(request: Message) -> bytes:
    return request.SerializeToString()
