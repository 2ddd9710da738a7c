"""Refuses callers that serve another cluster, or another database of this cluster.

An *identity* names a cluster and its database. Aquifer's processes send theirs in a header of each
call.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from typing import Final

from aquifer_core.cluster_metadata.identity import IDENTITY_HEADER, cluster_of, mismatch
from aquifer_core.errors import AquiferError
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.request_context import despite_outdated_database, untraced
from aquifer_rpc.server.guard import GuardedCall

from aquifer_client.services.metadata import MetadataServiceClient

_REFRESH_S: Final = 2.0
_REMEMBERED: Final = 1000
_MAX_WAITING: Final = 100_000


async def refresh_identity(source: Channel) -> None:
    """Has a channel learn the identity of its database as it is now. Every role may make this call."""
    with despite_outdated_database(), untraced():
        await MetadataServiceClient(source).describe_clocks.retrying(False)()


class IdentityGuard:
    """A `CallGuard` that compares the identity in a request with the service's own.

    It admits callers without an identity, such as the plugin and users' programs. It also admits
    every caller until it has learned the service's identity, because reads must outlast an outage
    of the metadata service.

    Args:
        service: The service's name, for errors.
        refresh: Updates the service's identity, which a rebuild may have changed. It runs before
            the first call with each caller's identity.
        is_neighbour: Whether another cluster, given by its digest, may use the service too.
    """

    def __init__(
        self,
        service: str,
        identity: ClusterIdentity,
        refresh: Callable[[], Awaitable[None]] | None = None,
        is_neighbour: Callable[[str], Awaitable[bool]] | None = None,
    ) -> None:
        self._service = service
        self._identity = identity
        self._refresh = refresh
        self._is_neighbour = is_neighbour
        # For each identity that was admitted, what the service's own identity was then.
        self._admitted: dict[str, str] = {}
        self._refreshes: RequestBatcher[None, None] = RequestBatcher(
            self._try_refresh, most_together=_MAX_WAITING
        )

    async def unary[T](self, call: GuardedCall, handle: Callable[[], Awaitable[T]]) -> T:
        await self._admit(call)
        return await handle()

    async def stream[T](self, call: GuardedCall, responses: AsyncGenerator[T]) -> AsyncGenerator[T]:
        async with aclosing(responses):
            await self._admit(call)
            async for response in responses:
                yield response

    async def _admit(self, call: GuardedCall) -> None:
        """Raises an error unless the caller may use the service.

        A caller may do so if either identity is unknown, if both are equal, or if the caller
        belongs to another cluster that `is_neighbour` accepts. An admission is remembered until the
        service's identity changes.
        """
        caller_identity = call.headers().get(IDENTITY_HEADER)
        if not caller_identity or self._admitted.get(caller_identity) == self._identity.text:
            return
        await self._refreshes.answer(None)
        own_identity, caller_cluster = self._identity.text, cluster_of(caller_identity)
        if own_identity and own_identity != caller_identity:
            if caller_cluster == cluster_of(own_identity):  # Another database of this cluster.
                raise mismatch(self._service, own_identity, caller_identity)
            if not (self._is_neighbour and await self._is_neighbour(caller_cluster)):
                raise mismatch(self._service, own_identity, caller_identity)
        if len(self._admitted) >= _REMEMBERED:
            self._admitted.clear()
        self._admitted[caller_identity] = own_identity

    async def _try_refresh(self, callers: Sequence[None]) -> Sequence[None]:
        """Refreshes the service's identity once for a batch of waiting callers, and ignores a failure."""
        if self._refresh is not None:
            with suppress(AquiferError, TimeoutError):
                async with asyncio.timeout(_REFRESH_S):
                    await self._refresh()
        return callers
