"""The WAL catalog in the metadata service."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import fields
from typing import Final

from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId, WalPins, WalReport, WalSummary
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert.wal import file_to_pb, pins_from_pb, report_to_pb

_LISTING_DEADLINE_S: Final = 600.0


class GrpcWalCatalog:
    """Implements `WalCatalog`."""

    def __init__(self, channel: Channel) -> None:
        self._metadata = MetadataServiceClient(channel)

    async def add(self, file: WalFile) -> None:
        await self._metadata.add_wal_file(file=file_to_pb(file))

    async def summary(self) -> WalSummary:
        response = await self._metadata.describe_wal()
        return WalSummary(**{f.name: getattr(response, f.name) for f in fields(WalSummary)})

    def files(self, *, deletable: bool = False, with_pins: bool = False) -> AsyncIterator[WalFile]:
        return self._metadata.wal_files(
            deletable=deletable, with_pins=with_pins, deadline_s=_LISTING_DEADLINE_S
        )

    async def pins(self) -> list[WalPins]:
        async with self._metadata.list_wal_pins.open() as responses:
            return [pins_from_pb(response) async for response in responses]

    async def apply(self, report: WalReport) -> None:
        await self._metadata.apply_wal_report(report=report_to_pb(report))

    async def remove(self, files: Sequence[WalFileId]) -> None:
        await self._metadata.remove_wal_files(names=map(str, files))
