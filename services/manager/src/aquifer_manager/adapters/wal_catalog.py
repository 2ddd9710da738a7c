"""The WAL catalog in the metadata service."""

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from dataclasses import fields
from typing import Final

from aquifer.metadata.v1 import wal_metadata_service_pb2 as pb
from aquifer.metadata.v1.wal_metadata_service_pb2_grpc import WalMetadataServiceStub
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId, WalPins, WalReport, WalSummary
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import call_stream, call_unary
from aquifer_rpc.convert.wal import file_from_pb, file_to_pb, pins_from_pb, report_to_pb

_LISTING_DEADLINE_S: Final = 600.0


class GrpcWalCatalog:
    """Implements `WalCatalog`."""

    def __init__(self, channel: Channel) -> None:
        self._stub = WalMetadataServiceStub(channel)

    async def add(self, file: WalFile) -> None:
        await call_unary(self._stub.AddWalFile, pb.AddWalFileRequest(file=file_to_pb(file)))

    async def summary(self) -> WalSummary:
        response = await call_unary(self._stub.DescribeWal, pb.DescribeWalRequest())
        return WalSummary(**{f.name: getattr(response, f.name) for f in fields(WalSummary)})

    async def files(
        self, *, deletable: bool = False, with_pins: bool = False
    ) -> AsyncIterator[WalFile]:
        request = pb.ListWalFilesRequest(deletable=deletable, with_pins=with_pins)
        responses = call_stream(self._stub.ListWalFiles, request, deadline_s=_LISTING_DEADLINE_S)
        async with aclosing(responses):
            async for response in responses:
                yield file_from_pb(response.file)

    async def pins(self) -> list[WalPins]:
        responses = call_stream(self._stub.ListWalPins, pb.ListWalPinsRequest())
        async with aclosing(responses):
            return [pins_from_pb(response) async for response in responses]

    async def apply(self, report: WalReport) -> None:
        request = pb.ApplyWalReportRequest(report=report_to_pb(report))
        await call_unary(self._stub.ApplyWalReport, request)

    async def remove(self, files: Sequence[WalFileId]) -> None:
        await call_unary(self._stub.RemoveWalFiles, pb.RemoveWalFilesRequest(names=map(str, files)))
