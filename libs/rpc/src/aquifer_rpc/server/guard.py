"""Lets a service put one check around all of its RPCs."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

import grpc.aio

from aquifer_rpc.request_context import REQUEST_ID, REQUEST_ID_KEY, text_metadata


@dataclass(frozen=True, slots=True, kw_only=True)
class GuardedCall:
    """An authorized RPC.

    Attributes:
        name: The method without its service.
        request: The message, or the iterator of a stream of them.
        is_viewer: The caller may change nothing, so its headers must have no effect either.
    """

    name: str
    context: grpc.aio.ServicerContext[Any, Any]
    request: Any = None
    is_viewer: bool = False

    def headers(self) -> Mapping[str, str]:
        """The request's text metadata."""
        return text_metadata(self.context.invocation_metadata())

    def set_trailers(self, trailers: Mapping[str, str]) -> None:
        """Sets the trailers that a successful response has beside the request id."""
        self.context.set_trailing_metadata(((REQUEST_ID_KEY, REQUEST_ID.get()), *trailers.items()))


class CallGuard(Protocol):
    """A check around an RPC, which may refuse the call before its handler runs, or withhold what
    the handler produced.
    """

    async def unary[T](self, call: GuardedCall, handle: Callable[[], Awaitable[T]]) -> T:
        """Returns the response of `handle`."""

    def stream[T](self, call: GuardedCall, responses: AsyncGenerator[T]) -> AsyncGenerator[T]:
        """Yields the responses, and closes their generator."""
