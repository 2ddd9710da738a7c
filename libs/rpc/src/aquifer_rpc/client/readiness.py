"""Asks a server whether it is ready, and why not."""

from typing import Any

from grpc_health.v1 import health_pb2, health_pb2_grpc

from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.dependency_health import ENTRY_PREFIX, STATUSES, Trouble


async def is_ready(channel: Any, deadline_s: float) -> bool:
    """Makes one standard health check on a `Channel`.

    Raises:
        AquiferError: The server is unreachable.
    """
    return await _status(channel, "", deadline_s) == health_pb2.HealthCheckResponse.SERVING


async def dependency_trouble(channel: Any, name: str, deadline_s: float) -> Trouble | None:
    """Asks a server what is wrong with one of its dependencies; None if it works.

    Raises:
        AquiferError: The server is unreachable, or has no such dependency.
    """
    found = await _status(channel, ENTRY_PREFIX + name, deadline_s)
    return next((trouble for trouble, status in STATUSES.items() if status == found), None)


async def _status(channel: Any, entry: str, deadline_s: float) -> int:
    stub: Any = health_pb2_grpc.HealthStub(channel)
    request = health_pb2.HealthCheckRequest(service=entry)
    return int((await call_unary(stub.Check, request, deadline_s=deadline_s, retry=False)).status)
