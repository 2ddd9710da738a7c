"""gRPC front end of `WalFiles`."""

from collections.abc import AsyncIterator, Iterable
from contextlib import aclosing, asynccontextmanager
from typing import Final

from aquifer.storage.v1 import wal_storage_service_pb2 as pb
from aquifer.storage.v1.wal_storage_service_pb2_grpc import WalStorageServiceServicer
from aquifer_core.bounds import services as bounds
from aquifer_core.cluster_metadata.wal import MAX_WAL_FILE_BYTES, WalFileId
from aquifer_core.errors import InvalidRequestError
from aquifer_core.ids import TopicIdPartition, shared_partition
from aquifer_rpc.convert import tip_from_pb, tip_to_pb
from aquifer_rpc.convert.wal import file_to_pb, verified_data
from aquifer_rpc.large_messages import WirePiece, decode_piece, encoded_pieces
from aquifer_rpc.server.stream_limits import busy

from aquifer_storage.domain.journal_mirror import JournalMirrors
from aquifer_storage.domain.wal.files import WalFiles
from aquifer_storage.domain.wal.keys import WalAddress
from aquifer_storage.servicer.deletions import causes

PUT_WAL_FILE: Final = "/aquifer.storage.v1.WalStorageService/PutWalFile"
_PIECE_OVERHEAD_BYTES: Final = 512
_FILES_PER_PAGE: Final = 250


def decode_put_message(wire: bytes) -> pb.PutWalFileRequest | WirePiece:
    """Decodes data messages without copying their payload."""
    piece = decode_piece(wire)
    return piece if piece.data else pb.PutWalFileRequest.FromString(wire)


class WalStorageServicer(WalStorageServiceServicer):
    """Serves `WalStorageService`."""

    def __init__(self, files: WalFiles, mirrors: JournalMirrors | None = None) -> None:
        self._mirrors = mirrors
        self._files = files
        self._received_bytes = 0  # The memory that all uploads hold in received messages.

    async def PutWalFile(
        self, request_iterator: AsyncIterator[pb.PutWalFileRequest | WirePiece], context: object
    ) -> pb.PutWalFileResponse:
        """Receives a WAL file and stores it.

        The first message has the header with the size of each partition's section. The data follows
        in further messages, unless the first one has all of it as `content`.
        """
        requests = aiter(request_iterator)
        first = await anext(requests, None)
        if not isinstance(first, pb.PutWalFileRequest) or not first.HasField("header"):
            raise InvalidRequestError("the first message must have a header and no data")
        header = first.header
        address = _address(header.cluster_id, header.name)
        bounds.WAL_PARTITION_LIST.check(header.ByteSize())
        sizes = _section_sizes(header)
        if content := first.content:
            # Treat the inline content as a stream of one piece at position 0.
            requests = _stream_of([WirePiece(0, memoryview(content), first.crc32c)])
        async with (
            aclosing(verified_data(requests, address.file, 0)) as data,
            self._received(data, sum(size for _, size in sizes)) as pieces,
        ):
            await self._files.put(address, sizes, _stream_of(pieces))
        return pb.PutWalFileResponse()

    @asynccontextmanager
    async def _received(
        self, data: AsyncIterator[memoryview], size_bytes: int
    ) -> AsyncIterator[list[memoryview]]:
        """Receives a whole file, and counts its memory against the service's limit during the block.

        The file is received before it takes an upload slot, so that a stalled sender blocks no
        other upload, and holds only the memory of what it has sent.
        """
        pieces: list[memoryview] = []
        data_bytes = held_bytes = 0
        try:
            # Stop early if the declared size is invalid or the data exceeds it. `WalFiles.put` then
            # refuses the file.
            is_size_valid = 0 < size_bytes <= MAX_WAL_FILE_BYTES
            while is_size_valid and data_bytes <= size_bytes:
                if (piece := await anext(data, None)) is None:
                    break
                if not piece:
                    raise InvalidRequestError("only the first message may have no data")
                pieces.append(piece)
                data_bytes += len(piece)
                # A piece keeps its whole message in memory.
                weight = memoryview(piece.obj).nbytes + _PIECE_OVERHEAD_BYTES
                held_bytes += weight
                self._received_bytes += weight
                if self._received_bytes > bounds.RECEIVED_WAL_BYTES.most:
                    raise busy(bounds.RECEIVED_WAL_BYTES, self._received_bytes)
            yield pieces
        finally:
            self._received_bytes -= held_bytes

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
        """Streams a cluster's WAL files, one per message or, with `in_pages`, many per message."""
        page = pb.ScanWalFilesResponse()
        async for file in self._files.scan(request.cluster_id):
            if not request.in_pages:
                yield pb.ScanWalFilesResponse(file=file_to_pb(file))
                continue
            page.files.append(file_to_pb(file))
            if len(page.files) == _FILES_PER_PAGE:
                yield page
                page = pb.ScanWalFilesResponse()
        if page.files:
            yield page

    async def DescribeWalFile(
        self, request: pb.DescribeWalFileRequest, context: object
    ) -> pb.DescribeWalFileResponse:
        address = _address(request.cluster_id, request.name)
        footer, corrupt = await self._files.describe(address, verify=request.verify)
        return pb.DescribeWalFileResponse(
            partitions=[tip_to_pb(section.partition) for section in footer.sections],
            corrupt=map(tip_to_pb, corrupt),
        )

    async def DeleteWalFiles(
        self, request: pb.DeleteWalFilesRequest, context: object
    ) -> pb.DeleteWalFilesResponse:
        """Deletes WAL files, and reports those that remain; without `allow_partial`, it raises."""
        failed = await self._files.delete(
            [_address(request.cluster_id, name) for name in dict.fromkeys(request.names)]
        )
        left = causes(failed, is_partial_allowed=request.allow_partial)
        return pb.DeleteWalFilesResponse(
            failures={str(address.file): cause for address, cause in left.items()}
        )

    async def RewrapWalFiles(
        self, request: pb.RewrapWalFilesRequest, context: object
    ) -> pb.RewrapWalFilesResponse:
        """Moves files and mirror objects to the active key."""
        return pb.RewrapWalFilesResponse(
            rewrapped=await self._files.rewrap(request.key_id),
            mirror_objects=await self._mirrors.rewrap(request.key_id) if self._mirrors else 0,
        )


def _section_sizes(header: pb.WalFileHeader) -> list[tuple[TopicIdPartition, int]]:
    """Returns the partition and size of each section in a header, validating each topic once."""
    # (topic id, topic name) of each topic that has been validated -> the id's raw bytes.
    raw_topic_ids: dict[tuple[str, str], bytes] = {}
    sizes = []
    for section in header.sections:
        partition = section.topic_id_partition
        topic_name = partition.topic
        id_and_name = partition.topic_id, topic_name
        if (topic_id := raw_topic_ids.get(id_and_name)) is None:
            topic_id = raw_topic_ids[id_and_name] = tip_from_pb(partition).topic_id.raw
            # Metadata could not record a file with an invalid topic name, so the file would never
            # be deleted.
            bounds.check_topic_names(topic_name)
        sizes.append(
            (shared_partition(topic_id, topic_name, partition.partition), section.size_bytes)
        )
    return sizes


async def _stream_of[T](pieces: Iterable[T]) -> AsyncIterator[T]:
    for piece in pieces:
        yield piece


def _address(cluster_id: str, name: str) -> WalAddress:
    return WalAddress(cluster_id, WalFileId.parse(name))
