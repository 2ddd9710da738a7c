"""gRPC front end of `sealed_secrets`."""

from aquifer.storage.v1 import secret_service_pb2 as pb
from aquifer.storage.v1.secret_service_pb2_grpc import SecretServiceServicer

from aquifer_storage.domain.ports import KeyWrapper
from aquifer_storage.domain.transform.sealed_secrets import seal, unseal


class SecretServicer(SecretServiceServicer):
    """Serves `SecretService`."""

    def __init__(self, ring: KeyWrapper | None) -> None:
        self._ring = ring

    async def SealSecret(
        self, request: pb.SealSecretRequest, context: object
    ) -> pb.SealSecretResponse:
        sealed, key_id = await seal(self._ring, request.secret, request.purpose)
        return pb.SealSecretResponse(sealed=sealed, key_id=key_id)

    async def OpenSecret(
        self, request: pb.OpenSecretRequest, context: object
    ) -> pb.OpenSecretResponse:
        return pb.OpenSecretResponse(
            secret=await unseal(self._ring, request.sealed, request.purpose)
        )
