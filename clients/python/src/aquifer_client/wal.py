"""Client of the storage service's WAL files.

A WAL file is a write-ahead log object with one *section* of record batches for each of many
diskless partitions.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Sequence
from contextlib import aclosing
from functools import lru_cache
from itertools import count
from typing import Final

from aquifer.storage.v1 import wal_storage_service_pb2 as pb
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId, WalSection
from aquifer_core.errors import AquiferError, CorruptDataError, ErrorReason, UnavailableError
from aquifer_core.formats.batches.checksum import Buffer, crc32c
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.retry import RetryPolicy
from aquifer_rpc.convert import tip_from_pb, tip_to_pb
from aquifer_rpc.convert.wal import file_from_pb, verified_data
from aquifer_rpc.large_messages import MAX_DATA_BYTES, WirePiece, decode_piece, encoded_pieces

from aquifer_client.services.storage import StorageServiceClient

__all__ = ["GrpcWalStore"]

_PUT_RETRIES: Final = RetryPolicy(max_attempts=3, backoff_min_s=0.05, backoff_max_s=0.5)
_ONE_MESSAGE_BYTES: Final = 256 << 10
_SCAN_DEADLINE_S: Final = 1800.0
# A broker names the same partitions in every file.
_cached_tip_to_pb: Final = lru_cache(maxsize=1 << 14)(tip_to_pb)


class GrpcWalStore:
    """Implements `WalStore`. Calls for one file go to the same replica, which caches it."""

    def __init__(self, channel: Channel, cluster_id: str) -> None:
        self._cluster_id = cluster_id
        self._storage = StorageServiceClient(channel)
        self._read = self._storage.read_wal_file.decoded_by(decode_piece)

    async def put(self, file: WalFileId, sections: Sequence[WalSection]) -> None:
        """Stores a file durably, with up to three attempts."""
        header = pb.WalFileHeader(cluster_id=self._cluster_id, name=str(file))
        size_bytes = 0
        for partition, batches in sections:
            section = header.sections.add(size_bytes=sum(map(len, batches)))
            section.topic_id_partition.CopyFrom(_cached_tip_to_pb(partition))
            size_bytes += section.size_bytes
        for attempt in count(1):
            try:
                if size_bytes <= _ONE_MESSAGE_BYTES:
                    await self._put_in_one_message(header, sections)
                else:
                    await self._put_in_stream(header, sections)
            except AquiferError as error:
                if (pause_s := _PUT_RETRIES.pause_s(error, attempt)) is None:
                    raise
                await asyncio.sleep(pause_s)
            else:
                return

    async def read(self, file: WalFileId, position: int, size: int) -> Buffer:
        """Returns `size` bytes of a file from `position` on, or raises `CorruptDataError` if they arrive damaged.

        A small range comes in a single response, so it is read with a unary call instead of a
        stream.
        """
        request = pb.ReadWalFileRequest(
            cluster_id=self._cluster_id, name=str(file), position=position, size_bytes=size
        )
        read = self._read.routed_by(str(file).encode())
        is_small = 0 < size <= _ONE_MESSAGE_BYTES
        # `_response_of` wraps the single response as a stream, so both cases are verified alike.
        responses = _response_of(read.send_for_one(request)) if is_small else read.send(request)
        async with aclosing(responses):
            pieces = [piece async for piece in verified_data(responses, file, position)]
        data: Buffer = pieces[0] if len(pieces) == 1 else b"".join(pieces)
        if len(data) != size:
            raise CorruptDataError(f"received {len(data)} of {size} bytes of WAL file {file}")
        return data

    async def scan(self) -> list[WalFile]:
        """Lists the cluster's files, without their partitions."""
        async with aclosing(self.stream()) as files:
            return [file async for file in files]

    async def stream(self) -> AsyncGenerator[WalFile]:
        """Yields the files of `scan` as they are listed."""
        scan = self._storage.scan_wal_files.within(_SCAN_DEADLINE_S)
        async with scan.open(cluster_id=self._cluster_id, in_pages=True) as responses:
            async for response in responses:
                for file in response.files:
                    yield file_from_pb(file)

    async def partitions(self, file: WalFileId) -> tuple[TopicIdPartition, ...]:
        """The partitions in a file's footer. Raises like `read`."""
        response = await self._storage.describe_wal_file(
            cluster_id=self._cluster_id, name=str(file)
        )
        return tuple(map(tip_from_pb, response.partitions))

    async def delete(self, files: Sequence[WalFileId]) -> None:
        """Deletes files without checking for references. Idempotent."""
        await self._storage.delete_wal_files(cluster_id=self._cluster_id, names=map(str, files))

    async def delete_each(self, files: Sequence[WalFileId]) -> dict[WalFileId, str]:
        """Deletes files without checking for references, and returns the cause of failure for each that remains."""
        response = await self._storage.delete_wal_files(
            cluster_id=self._cluster_id, names=map(str, files), allow_partial=True
        )
        return {WalFileId.parse(name): cause for name, cause in response.failures.items()}

    async def _put_in_one_message(
        self, header: pb.WalFileHeader, sections: Sequence[WalSection]
    ) -> None:
        """Uploads a small file with one unary call, and falls back on a stream if the replica is unreachable."""
        content = b"".join([batch for section in sections for batch in section.batches])
        request = pb.PutWalFileRequest(header=header, content=content, crc32c=crc32c(content))
        put = self._storage.put_wal_file.routed_by(header.name.encode())
        try:
            await put.retrying(False).send_one(request)
        except UnavailableError as error:
            if error.reason is not ErrorReason.PEER_UNAVAILABLE:
                raise
            # A stream tries the other replicas until one is connected.
            await self._put_in_stream(header, sections)

    async def _put_in_stream(
        self, header: pb.WalFileHeader, sections: Sequence[WalSection]
    ) -> None:
        put = self._storage.put_wal_file.routed_by(header.name.encode())
        async with aclosing(_put_messages(header, sections)) as messages:
            await put.encoded_by(_encode_put).send(messages)


def _encode_put(message: pb.PutWalFileRequest | bytes) -> bytes:
    """Encodes the header. The pieces after it are encoded already."""
    return message if isinstance(message, bytes) else message.SerializeToString()


async def _response_of(call: Awaitable[WirePiece]) -> AsyncGenerator[WirePiece]:
    yield await call


async def _put_messages(
    header: pb.WalFileHeader, sections: Sequence[WalSection]
) -> AsyncGenerator[pb.PutWalFileRequest]:
    """Yields the messages of a streamed upload: the header, and then the batches as encoded pieces."""
    yield pb.PutWalFileRequest(header=header)
    position = 0
    for group in _grouped(sections):
        data = group[0] if len(group) == 1 else b"".join(group)
        for message in encoded_pieces(pb.PutWalFileRequest, position, data):
            yield message
        position += len(data)


def _grouped(sections: Sequence[WalSection]) -> list[list[Buffer]]:
    """Splits the batches of all sections, in order, into groups of up to `MAX_DATA_BYTES`.

    A batch that exceeds the limit gets a group of its own. The caller joins and sends one group at
    a time, which avoids a copy of the whole file in memory.
    """
    groups: list[list[Buffer]] = []
    remaining_bytes = 0
    for section in sections:
        for batch in section.batches:
            if not groups or len(batch) > remaining_bytes:
                groups.append([])
                remaining_bytes = MAX_DATA_BYTES
            groups[-1].append(batch)
            remaining_bytes -= len(batch)
    return groups
