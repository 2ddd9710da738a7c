"""gRPC front end of `WalFiles`."""

from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Final

from aquifer.storage.v1 import wal_storage_service_pb2 as pb
from aquifer.storage.v1.wal_storage_service_pb2_grpc import WalStorageServiceServicer
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.errors import InvalidRequestError
from aquifer_rpc.convert import tip_from_pb, tip_to_pb
from aquifer_rpc.large_messages import WirePiece, decode_piece, encoded_pieces
from aquifer_rpc.wal_convert import file_to_pb, verified_data

from aquifer_storage.domain.wal.files import WalFiles
from aquifer_storage.domain.wal.keys import WalAddress

PUT_WAL_FILE: Final = "/aquifer.storage.v1.WalStorageService/PutWalFile"


def decode_put_message(wire: bytes) -> pb.PutWalFileRequest | WirePiece:
    """Decodes data messages without copying their payload."""
    piece = decode_piece(wire)
    return piece if piece.data else pb.PutWalFileRequest.FromString(wire)


class WalStorageServicer(WalStorageServiceServicer):
    """Serves `WalStorageService`."""

    def __init__(self, files: WalFiles) -> None:
        self._files = files

    async def PutWalFile(
        self, request_iterator: AsyncIterator[pb.PutWalFileRequest | WirePiece], context: object
    ) -> pb.PutWalFileResponse:
        requests = aiter(request_iterator)
        first = await anext(requests, None)
        if not isinstance(first, pb.PutWalFileRequest) or not first.HasField("header"):
            raise InvalidRequestError("the first message must have a header and no data")
        header = first.header
        address = _address(header.cluster_id, header.name)
        sizes = [(tip_from_pb(s.topic_id_partition), s.size_bytes) for s in header.sections]
        async with aclosing(verified_data(requests, address.file, 0)) as data:
            await self._files.put(address, sizes, data)
        return pb.PutWalFileResponse()

    async def ReadWalFile(
        self, request: pb.ReadWalFileRequest, context: object
    ) -> AsyncIterator[pb.ReadWalFileResponse]:
        address = _address(request.cluster_id, request.name)
        data = await self._files.read(address, request.position, request.size_bytes)
        for piece in encoded_pieces(pb.ReadWalFileResponse, request.position, data):
            yield piece

    async def ScanWalFiles(
        self, request: pb.ScanWalFilesRequest, context: object
    ) -> AsyncIterator[pb.ScanWalFilesResponse]:
        async for file in self._files.scan(request.cluster_id):
            yield pb.ScanWalFilesResponse(file=file_to_pb(file))

    async def DescribeWalFile(
        self, request: pb.DescribeWalFileRequest, context: object
    ) -> pb.DescribeWalFileResponse:
        address = _address(request.cluster_id, request.name)
        footer, corrupt = await self._files.describe(address, verify=request.verify)
        return pb.DescribeWalFileResponse(
            partitions=[tip_to_pb(each.partition) for each in footer.sections],
            corrupt=map(tip_to_pb, corrupt),
        )

    async def DeleteWalFiles(
        self, request: pb.DeleteWalFilesRequest, context: object
    ) -> pb.DeleteWalFilesResponse:
        await self._files.delete([_address(request.cluster_id, name) for name in request.names])
        return pb.DeleteWalFilesResponse()

    async def RewrapWalFiles(
        self, request: pb.RewrapWalFilesRequest, context: object
    ) -> pb.RewrapWalFilesResponse:
        """Moves files to the active key."""
        return pb.RewrapWalFilesResponse(rewrapped=await self._files.rewrap(request.key_id))


def _address(cluster_id: str, name: str) -> WalAddress:
    return WalAddress(cluster_id, WalFileId.parse(name))
