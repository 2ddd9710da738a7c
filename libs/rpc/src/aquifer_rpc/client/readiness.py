"""Asks a server whether it is ready."""

from typing import Any

from grpc_health.v1 import health_pb2, health_pb2_grpc

from aquifer_rpc.client.calls import call_unary


async def is_ready(channel: Any, deadline_s: float) -> bool:
    """Makes one standard health check on a `Channel`.

    Raises:
        AquiferError: The server is unreachable.
    """
    stub: Any = health_pb2_grpc.HealthStub(channel)
    request = health_pb2.HealthCheckRequest()
    response = await call_unary(stub.Check, request, deadline_s=deadline_s, retry=False)
    return bool(response.status == health_pb2.HealthCheckResponse.SERVING)
