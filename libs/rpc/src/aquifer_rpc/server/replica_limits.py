"""Confines read replicas, so that a backfill takes nothing from the cluster that it reads."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Any, Final

from aquifer_core.errors import PermissionDeniedError
from aquifer_core.runtime.limits import TokenBucket

from aquifer_rpc.auth.identities import Role
from aquifer_rpc.auth.rules import DENIED, RULES
from aquifer_rpc.context_variables import set_within
from aquifer_rpc.settings import GrpcServerSettings

_SERVES_READ_REPLICA: Final[ContextVar[bool]] = ContextVar("aquifer_serves_replica", default=False)


def serves_read_replica() -> bool:
    """Whether the caller of the current RPC is a read replica."""
    return _SERVES_READ_REPLICA.get()


class ReadReplicaLimits:
    """One share of a server for all read replicas together. Calls beyond it wait, within their deadlines."""

    def __init__(self, settings: GrpcServerSettings) -> None:
        self._calls = asyncio.Semaphore(settings.replica_max_rpcs)
        self._bytes = TokenBucket(settings.replica_max_bytes_per_second)

    @asynccontextmanager
    async def admitted(self, method: str) -> AsyncIterator[None]:
        """Holds a slot during a read replica's call. The role's rules apply even on a server without authorization.

        Raises:
            PermissionDeniedError: The RPC is not one of the reads that a read replica needs.
        """
        if Role.REPLICA not in RULES.get(method, DENIED).roles:
            raise PermissionDeniedError(
                f"a read replica may not call {method.rpartition('/')[2]}; it only reads its source"
            )
        async with self._calls:
            with set_within(_SERVES_READ_REPLICA, True):
                yield

    async def sending(self, message: Any) -> None:
        """Waits until the rate allows a message of a stream."""
        delay_s = self._bytes.delay_s()
        self._bytes.take(len(message) if type(message) is bytes else message.ByteSize())
        if delay_s:
            await asyncio.sleep(delay_s)
