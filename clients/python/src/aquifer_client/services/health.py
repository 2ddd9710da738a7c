"""The typed client of gRPC's standard health service, which every server has."""

from aquifer_rpc.dependency_health import ENTRY_PREFIX, STATUSES, Trouble
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse

from aquifer_client.services.calls import ServiceClient, unary


class HealthClient(ServiceClient):
    """Asks a server whether it is ready, and why not. Methods raise `AquiferError` if it is unreachable."""

    _check = unary(HealthCheckRequest, HealthCheckResponse)

    async def is_serving(self, service: str = "", *, retry: bool = False) -> bool:
        """Checks the server, or one of its gRPC services."""
        response = await self._check.retrying(retry)(service=service)
        return response.status == HealthCheckResponse.SERVING

    async def dependency_trouble(self, name: str) -> Trouble | None:
        """Asks once what is wrong with one of the server's dependencies; None if it works.

        It also raises `AquiferError` if the server has no such dependency.
        """
        found = (await self._check.retrying(False)(service=ENTRY_PREFIX + name)).status
        return next((trouble for trouble, status in STATUSES.items() if status == found), None)
