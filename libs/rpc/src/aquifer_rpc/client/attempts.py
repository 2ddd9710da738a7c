"""Endpoint selection, timeouts and retries for the attempts of one call."""

import asyncio
import time
from dataclasses import dataclass
from typing import Final, NoReturn

import grpc.aio
from aquifer_core.errors import AquiferError, DeadlineExceededError, ErrorReason

from aquifer_rpc.client.call_record import CallRecord
from aquifer_rpc.client.endpoints import Endpoint, Health
from aquifer_rpc.client.membership import Membership
from aquifer_rpc.client.monitor import Monitor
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
_MIN_BLAMED_S: Final = 0.2
"""A shorter attempt that times out says more about its deadline than about the replica."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CallOptions:
    """Options of one call.

    Attributes:
        deadline_s: The time for all attempts together. It is None only for watch streams.
        retry: Whether a failed attempt may be retried.
        affinity: Calls with the same key go to the same endpoint while that is available. With
            None, a call may go to any endpoint.
    """

    deadline_s: float | None
    retry: bool = True
    affinity: bytes | None = None


class Attempts:
    """Chooses the endpoint for each attempt of one call, until the call succeeds or cannot be retried.

    An endpoint is the address of one replica of the service. The outcome of each attempt is
    reported to the channel's `Monitor` or endpoint list, which track the replicas' health.
    """

    def __init__(
        self,
        monitor: Monitor,
        policy: RetryPolicy,
        options: CallOptions,
        record: CallRecord,
        membership: Membership,
    ) -> None:
        self._monitor = monitor
        self._policy = policy
        self._options = options
        self._record = record
        self._membership = membership
        self._endpoints = monitor.resolver.endpoints
        self._deadline_at_s = (
            None if options.deadline_s is None else time.monotonic() + options.deadline_s
        )
        self._attempt = 0
        self._tried: list[Endpoint] = []
        self._attempt_started_s = time.monotonic()

    async def next(self) -> tuple[Endpoint, float | None]:
        """Starts an attempt, and returns its endpoint and the seconds left until the call's deadline.

        Raises:
            DeadlineExceededError: No time is left.
        """
        self._attempt += 1
        await self._monitor.prepare(self._remaining_s())
        order = self._endpoints.order(self._options.affinity)
        endpoint = order[0]
        if self._tried:
            # A retry takes the least tried endpoint. Endpoints at which the call would probably
            # hang until its deadline (`holds_calls`) come last, even behind one that refuses
            # connections, because a refusal costs no time.
            endpoint = min(order, key=lambda each: (each.holds_calls, self._tried.count(each)))
        self._tried.append(endpoint)
        self._attempt_started_s = time.monotonic()
        remaining_s = self._remaining_s()
        if remaining_s is not None and remaining_s <= 0:
            raise DeadlineExceededError(f"the deadline expired before calling {endpoint.target}")
        self._record.attempting(endpoint.target)
        return endpoint, remaining_s

    def succeeded(self, endpoint: Endpoint) -> None:
        """Notes that the endpoint has responded."""
        self._endpoints.heard(endpoint)

    async def failed(self, endpoint: Endpoint, error: BaseException) -> None:
        """Waits out the backoff after a failed attempt, or raises the error if no retry is possible.

        There is no backoff if the replica was unreachable and another has not been tried yet.
        """
        decoded = self.decode(endpoint, error)
        # `pause_s` is None if the call must not be retried.
        pause_s = self._policy.pause_s(decoded, self._attempt) if self._options.retry else None
        remaining_s = self._remaining_s()
        has_untried = any(other not in self._tried for other in self._endpoints)
        if pause_s is None:
            raise decoded from error
        if has_untried and decoded.reason is ErrorReason.PEER_UNAVAILABLE:
            pause_s = 0.0
        if remaining_s is not None and pause_s >= remaining_s:
            raise decoded from error  # The deadline would pass during the pause.
        self._record.retrying(decoded, self._attempt, pause_s)
        await asyncio.sleep(pause_s)

    def give_up(self, endpoint: Endpoint, error: BaseException) -> NoReturn:
        """Raises the final error of the call."""
        raise self.decode(endpoint, error) from error

    def decode(self, endpoint: Endpoint, error: BaseException) -> AquiferError:
        """Returns the domain error for a failed attempt, and records the failure.

        Later calls avoid the endpoint if it did not respond or is not ready.

        Raises:
            asyncio.CancelledError: The calling task itself was cancelled.
        """
        if isinstance(error, grpc.aio.AioRpcError):
            decoded = from_rpc_error(error)
            self._report_to_monitor(endpoint, decoded)
        else:
            # The RPC was cancelled, or its channel is closed. `from_cancellation` gives a domain
            # error, unless the calling task itself is being cancelled.
            cancellation = from_cancellation(error)
            if not isinstance(cancellation, AquiferError):
                raise cancellation
            decoded = cancellation
            if endpoint.holds_calls:
                # The monitor cancels calls that would hang at this replica. The message says why.
                decoded = type(cancellation)(
                    f"gave up on {endpoint.target}: {endpoint.cause}", reason=cancellation.reason
                )
        # The process must learn of a refusal of its cluster identity or database position.
        self._membership.failed(decoded)
        return decoded

    def _report_to_monitor(self, endpoint: Endpoint, error: AquiferError) -> None:
        """Lowers the endpoint's health if it was unreachable, not ready or slow."""
        waited_s = time.monotonic() - self._attempt_started_s
        if error.reason in (ErrorReason.PEER_UNAVAILABLE, ErrorReason.NOT_READY):
            has_responded = error.reason is ErrorReason.NOT_READY
            health = Health.NOT_SERVING if has_responded else Health.REFUSING
            self._monitor.failed(endpoint, health, error.message)
            if self._endpoints.may_be_starting:
                # No call has succeeded on this new channel yet, so the trace may excuse the error.
                self._record.awaiting_start(error)
        elif isinstance(error, DeadlineExceededError) and waited_s >= _MIN_BLAMED_S:
            # A shorter attempt is not blamed on the replica, since its deadline was too close.
            self._monitor.failed(endpoint, Health.DOUBTFUL, error.message)

    def _remaining_s(self) -> float | None:
        return None if self._deadline_at_s is None else self._deadline_at_s - time.monotonic()
