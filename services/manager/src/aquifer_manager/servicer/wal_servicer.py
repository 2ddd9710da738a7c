"""gRPC front end of the WAL File Manager."""

from aquifer.manager.v1 import wal_manager_service_pb2 as pb
from aquifer.manager.v1.wal_manager_service_pb2_grpc import WalManagerServiceServicer
from aquifer_rpc.convert.wal import file_from_pb

from aquifer_manager.domain.wal_file_manager import WalFileManager


class WalManagerServicer(WalManagerServiceServicer):
    """Serves `WalManagerService`."""

    def __init__(self, manager: WalFileManager) -> None:
        self._manager = manager

    async def RegisterWalFile(
        self, request: pb.RegisterWalFileRequest, context: object
    ) -> pb.RegisterWalFileResponse:
        await self._manager.register(file_from_pb(request.file))
        return pb.RegisterWalFileResponse()
