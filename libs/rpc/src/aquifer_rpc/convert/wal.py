"""Converts the values of `aquifer_core.cluster_metadata.wal` to and from protobuf messages."""

from collections.abc import AsyncGenerator, AsyncIterator
from typing import Final

from aquifer.common.v1 import wal_pb2 as pb
from aquifer.metadata.v1.wal_metadata_service_pb2 import ListWalPinsResponse
from aquifer.storage.v1.wal_storage_service_pb2 import PutWalFileRequest
from aquifer_core.cluster_metadata.wal import PinReason, WalFile, WalFileId, WalPins, WalReport
from aquifer_core.errors import CorruptDataError
from aquifer_core.formats.batches.checksum import crc32c

from aquifer_rpc.convert import tip_from_pb, tip_to_pb
from aquifer_rpc.large_messages import WirePiece

_MAX_REPORTED_FILES: Final = 40_000


def file_to_pb(file: WalFile) -> pb.WalFile:
    return pb.WalFile(
        name=str(file.id),
        size_bytes=file.size_bytes,
        created_ms=file.created_ms,
        partitions=map(tip_to_pb, file.partitions),
    )


def file_from_pb(message: pb.WalFile) -> WalFile:
    return WalFile(
        id=WalFileId.parse(message.name),
        size_bytes=message.size_bytes,
        created_ms=message.created_ms,
        partitions=tuple(map(tip_from_pb, message.partitions)),
    )


def report_to_pb(report: WalReport, max_files: int = _MAX_REPORTED_FILES) -> pb.WalReport:
    """Converts a leader's report of the WAL files that its partition still needs.

    The report promises to list every needed file up to the WAL epoch `floor`. If there are more
    than `max_files`, only the oldest are sent, and `floor` is lowered below the first omitted file,
    so that the promise still holds.
    """
    files, floor = sorted(report.files), report.floor
    if len(files) > max_files:
        first_omitted = files[max_files]
        floor = min(floor, first_omitted.epoch - 1)
    return pb.WalReport(
        topic_id_partition=tip_to_pb(report.topic_id_partition),
        leader_epoch=report.leader_epoch,
        floor=floor,
        files=map(str, files[:max_files]),
    )


def report_from_pb(message: pb.WalReport) -> WalReport:
    return WalReport(
        topic_id_partition=tip_from_pb(message.topic_id_partition),
        leader_epoch=message.leader_epoch,
        floor=message.floor,
        files=frozenset(map(WalFileId.parse, message.files)),
    )


def pins_to_pb(pins: WalPins) -> ListWalPinsResponse:
    return ListWalPinsResponse(
        topic_id_partition=tip_to_pb(pins.topic_id_partition),
        leader=pins.leader,
        files=pins.files,
        oldest_age_ms=pins.oldest_age_ms,
        reason=pins.reason.value,
    )


def pins_from_pb(message: ListWalPinsResponse) -> WalPins:
    return WalPins(
        topic_id_partition=tip_from_pb(message.topic_id_partition),
        leader=message.leader,
        files=message.files,
        oldest_age_ms=message.oldest_age_ms,
        reason=PinReason(message.reason),
    )


async def verified_data(
    pieces: AsyncIterator[WirePiece | PutWalFileRequest], file: WalFileId, position: int
) -> AsyncGenerator[memoryview]:
    """Yields the data of a WAL file's pieces, which must be consecutive from byte `position`.

    Raises:
        CorruptDataError: A piece has the wrong position or checksum.
    """
    async for piece in pieces:
        if piece.position != position or crc32c(piece.data) != piece.crc32c:
            raise CorruptDataError(f"WAL file {file} was corrupted in transit at {position}")
        position += len(piece.data)
        yield memoryview(piece.data)
