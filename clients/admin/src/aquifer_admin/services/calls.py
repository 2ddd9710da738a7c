"""RPCs bound to a service. Their keyword arguments are the fields of the request, and are type-checked."""

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from dataclasses import dataclass, replace
from typing import Self

import grpc.aio

from aquifer_admin.services.peer import Peer


@dataclass(frozen=True, slots=True)
class Unary[**P, Req, Res]:
    """A call with one response. See `Peer.ask`."""

    peer: Peer
    method: grpc.aio.UnaryUnaryMultiCallable[Req, Res]
    request: Callable[P, Req]
    once: bool = False
    timeout_s: float | None = None

    async def __call__(self, /, *args: P.args, **fields: P.kwargs) -> Res:
        """Builds the request and sends it."""
        return await self.send(self.request(*args, **fields))

    async def send(self, request: Req) -> Res:
        """Sends a request that is already built."""
        return await self.peer.ask(self.method, request, timeout_s=self.timeout_s, once=self.once)

    def within(self, timeout_s: float | None) -> Self:
        """The same call with another deadline."""
        return replace(self, timeout_s=timeout_s)

    def retrying(self, retry: bool) -> Self:
        """The same call, with or without retries."""
        return replace(self, once=not retry)


@dataclass(frozen=True, slots=True)
class Stream[**P, Req, Res]:
    """A call with a stream of responses. See `Peer.read`."""

    peer: Peer
    method: grpc.aio.UnaryStreamMultiCallable[Req, Res]
    request: Callable[P, Req]
    timeout_s: float | None = None

    async def __call__(self, /, *args: P.args, **fields: P.kwargs) -> list[Res]:
        """All responses."""
        async with self.open(*args, **fields) as responses:
            return [response async for response in responses]

    def open(self, /, *args: P.args, **fields: P.kwargs) -> aclosing[AsyncGenerator[Res]]:
        """The responses as they arrive. Leaving the block ends the call."""
        request = self.request(*args, **fields)
        return aclosing(self.peer.read(self.method, request, timeout_s=self.timeout_s))

    def within(self, timeout_s: float | None) -> Self:
        """The same call with another deadline for the whole stream."""
        return replace(self, timeout_s=timeout_s)
