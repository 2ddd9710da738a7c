"""Endpoint selection, timeouts and retries for the attempts of one call."""

import asyncio
import time
from dataclasses import dataclass
from typing import Final, NoReturn

import grpc.aio
from aquifer_core.errors import AquiferError, DeadlineExceededError, ErrorReason

from aquifer_rpc.client.call_record import CallRecord
from aquifer_rpc.client.endpoints import Endpoint
from aquifer_rpc.client.membership import Membership
from aquifer_rpc.client.resolver import Resolver
from aquifer_rpc.client.retry import RetryPolicy
from aquifer_rpc.errors import from_cancellation, from_rpc_error

# Exceptions of a grpc.aio call. UsageError and InvalidStateError mean that the channel is closed or
# the RPC has ended.
CALL_FAILURES: Final = (
    grpc.aio.AioRpcError,
    grpc.aio.UsageError,
    asyncio.InvalidStateError,
    asyncio.CancelledError,
)


@dataclass(frozen=True, slots=True, kw_only=True)
class CallOptions:
    """Options of one call.

    Attributes:
        deadline_s: covers all attempts; None only for watch streams.
        retry: whether a failed attempt may be retried.
        affinity: calls with the same key go to the same endpoint while it is available; None: any.
    """

    deadline_s: float | None
    retry: bool = True
    affinity: bytes | None = None


class Attempts:
    """Hands out endpoints sequentially until the call succeeds or cannot be retried."""

    def __init__(
        self,
        resolver: Resolver,
        policy: RetryPolicy,
        options: CallOptions,
        record: CallRecord,
        membership: Membership,
    ) -> None:
        self._membership = membership
        self._resolver = resolver
        self._endpoints = resolver.endpoints
        self._policy = policy
        self._options = options
        self._record = record
        self._ends_s = None if options.deadline_s is None else time.monotonic() + options.deadline_s
        self._attempt = 0
        self._queue: list[Endpoint] = []

    async def next(self) -> tuple[Endpoint, float | None]:
        """The next endpoint to try, and the remaining time.

        Raises:
            DeadlineExceededError: no time is left.
        """
        self._attempt += 1
        await self._resolver.refresh(self._remaining_s())
        self._queue = [endpoint for endpoint in self._queue if endpoint in self._endpoints]
        if not self._queue:
            self._queue = self._endpoints.order(self._options.affinity)
        endpoint = self._queue.pop(0)
        remaining_s = self._remaining_s()
        if remaining_s is not None and remaining_s <= 0:
            raise DeadlineExceededError(f"the deadline expired before calling {endpoint.target}")
        self._record.attempting(endpoint.target)
        return endpoint, remaining_s

    def succeeded(self, endpoint: Endpoint) -> None:
        """Marks the endpoint as available."""
        self._endpoints.mark_up(endpoint)

    async def failed(self, endpoint: Endpoint, error: BaseException) -> None:
        """Backs off before the next attempt, or raises the final error."""
        decoded = self.decode(endpoint, error)
        pause_s = self._policy.pause_s(decoded, self._attempt) if self._options.retry else None
        remaining_s = self._remaining_s()
        if pause_s is not None and self._queue and decoded.reason is ErrorReason.PEER_UNAVAILABLE:
            pause_s = 0.0
        if pause_s is None or (remaining_s is not None and pause_s >= remaining_s):
            raise decoded from error
        self._record.retrying(decoded, self._attempt, pause_s)
        await asyncio.sleep(pause_s)

    def give_up(self, endpoint: Endpoint, error: BaseException) -> NoReturn:
        """Raises the final error of the call."""
        raise self.decode(endpoint, error) from error

    def decode(self, endpoint: Endpoint, error: BaseException) -> AquiferError:
        """The domain error of a failed attempt; marks the endpoint down when it did not respond.

        Raises:
            asyncio.CancelledError: our own task was cancelled.
        """
        if isinstance(error, grpc.aio.AioRpcError):
            decoded = from_rpc_error(error)
        else:
            cut = from_cancellation(error)
            if not isinstance(cut, AquiferError):
                raise cut
            decoded = cut
        if decoded.reason in (ErrorReason.PEER_UNAVAILABLE, ErrorReason.NOT_READY):
            self._endpoints.mark_down(endpoint)
            if self._endpoints.may_be_starting:
                self._record.awaiting_start(decoded)
        elif isinstance(decoded, DeadlineExceededError) and self._options.affinity is None:
            # A paused replica keeps its connections. Two renewals in a row that went there would cost a lease.
            self._endpoints.mark_down(endpoint)
        self._membership.failed(decoded)
        return decoded

    def _remaining_s(self) -> float | None:
        return None if self._ends_s is None else self._ends_s - time.monotonic()
