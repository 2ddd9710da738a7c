"""One health check on one connection."""

from typing import Any, Final, NamedTuple

import grpc.aio
from aquifer_core.errors import AquiferError, DeadlineExceededError, UnavailableError
from grpc_health.v1.health_pb2 import HealthCheckResponse

from aquifer_rpc.client.call_record import CallRecord
from aquifer_rpc.client.endpoints import Health
from aquifer_rpc.dependency_health import STORE_WRITES, TROUBLE_TRAILER, ZONE_TRAILER
from aquifer_rpc.errors import from_rpc_error

_CHECK: Final = "/grpc.health.v1.Health/Check"
SLOW_WRITES: Final = f"it cannot use: {STORE_WRITES}"
"""The cause for a replica whose only trouble is an overdue write."""


class Probed(NamedTuple):
    """The result of a health check. `zone` is None without a response."""

    health: Health
    cause: str = ""
    zone: str | None = None

    @property
    def is_answer(self) -> bool:
        """Whether the replica was reached."""
        return self.health < Health.REFUSING


async def probe(
    channel: grpc.aio.Channel, target: str, deadline_s: float, *, may_be_starting: bool
) -> Probed:
    """Sends one health check to a replica, and returns the replica's health and zone.

    A replica that denies the call or has no health service counts as working, since it has
    answered. With `may_be_starting`, a failure is expected, and does not mark a routine trace as
    failed.
    """
    check: Any = channel.unary_unary(_CHECK, response_deserializer=HealthCheckResponse.FromString)
    try:
        with CallRecord(_CHECK) as record:
            record.attempting(target)
            call = check(b"", timeout=deadline_s, metadata=record.metadata)
            try:
                response = await call
            except grpc.aio.AioRpcError as error:
                decoded = from_rpc_error(error)
                if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                    return Probed(Health.WORKING)
                if may_be_starting:
                    record.awaiting_start(decoded)
                # The error passes through `record`, for the trace, to the handlers below.
                raise decoded from error
    except DeadlineExceededError as error:
        return Probed(Health.SILENT, error.message)
    except UnavailableError as error:
        return Probed(Health.REFUSING, error.message)
    except AquiferError:
        return Probed(Health.WORKING)
    return _read(response, dict(tuple(await call.trailing_metadata())))


def _read(response: HealthCheckResponse | None, trailers: dict[str, Any]) -> Probed:
    """Returns the health and zone that a health check's response and trailers report."""
    zone = trailers.get(ZONE_TRAILER, b"").decode(errors="replace")
    if trouble := trailers.get(TROUBLE_TRAILER):
        return Probed(Health.TROUBLED, f"it cannot use: {trouble}", zone)
    if response is None or response.status != HealthCheckResponse.SERVING:
        return Probed(Health.NOT_SERVING, "it is not serving", zone)
    return Probed(Health.WORKING, "", zone)
