"""gRPC front end of the WAL catalog."""

from collections.abc import AsyncIterator
from dataclasses import asdict

from aquifer.metadata.v1 import wal_metadata_service_pb2 as pb
from aquifer.metadata.v1.journal_service_pb2 import EpochRange
from aquifer.metadata.v1.wal_metadata_service_pb2_grpc import WalMetadataServiceServicer
from aquifer_core.bounds.services import WAL_PARTITION_LIST, check_topic_names
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.ids import KafkaUuid
from aquifer_rpc.convert import tip_to_pb
from aquifer_rpc.convert.wal import file_from_pb, file_to_pb, pins_to_pb, report_from_pb
from aquifer_rpc.group_pages import pages

from aquifer_metadata.domain.wal import JournalInspection, ManagedWalCatalog


class WalMetadataServicer(WalMetadataServiceServicer):
    """Serves `WalMetadataService`."""

    def __init__(self, catalog: ManagedWalCatalog, journal: JournalInspection) -> None:
        self._catalog = catalog
        self._journal = journal

    async def AddWalFile(
        self, request: pb.AddWalFileRequest, context: object
    ) -> pb.AddWalFileResponse:
        WAL_PARTITION_LIST.check(request.file.ByteSize())
        file = file_from_pb(request.file)
        check_topic_names(*(partition.topic for partition in file.partitions))
        await self._catalog.add(file)
        return pb.AddWalFileResponse()

    async def DescribeWal(
        self, request: pb.DescribeWalRequest, context: object
    ) -> pb.DescribeWalResponse:
        return pb.DescribeWalResponse(**asdict(await self._catalog.summary()))

    async def ListWalFiles(
        self, request: pb.ListWalFilesRequest, context: object
    ) -> AsyncIterator[pb.ListWalFilesResponse]:
        files = self._catalog.files(deletable=request.deletable, with_pins=request.with_pins)
        async for file in files:
            yield pb.ListWalFilesResponse(file=file_to_pb(file))

    async def ListWalPins(
        self, request: pb.ListWalPinsRequest, context: object
    ) -> AsyncIterator[pb.ListWalPinsResponse]:
        for pins in await self._catalog.pins():
            yield pins_to_pb(pins)

    async def ApplyWalReport(
        self, request: pb.ApplyWalReportRequest, context: object
    ) -> pb.ApplyWalReportResponse:
        await self._catalog.apply(report_from_pb(request.report))
        return pb.ApplyWalReportResponse()

    async def ReleaseWalTopic(
        self, request: pb.ReleaseWalTopicRequest, context: object
    ) -> pb.ReleaseWalTopicResponse:
        released = await self._catalog.release_topic(KafkaUuid.parse(request.topic_id))
        return pb.ReleaseWalTopicResponse(released=released)

    async def RemoveWalFiles(
        self, request: pb.RemoveWalFilesRequest, context: object
    ) -> pb.RemoveWalFilesResponse:
        await self._catalog.remove([WalFileId.parse(name) for name in request.names])
        return pb.RemoveWalFilesResponse()

    async def ListJournalPins(
        self, request: pb.ListJournalPinsRequest, context: object
    ) -> AsyncIterator[pb.ListJournalPinsResponse]:
        """Streams the coordinated partitions that keep WAL epochs from being deleted."""
        topic_id = KafkaUuid.parse(request.topic_id) if request.topic_id else None
        for pins in await self._journal.pins(topic_id):
            yield pb.ListJournalPinsResponse(
                topic_id_partition=tip_to_pb(pins.topic_id_partition),
                leader=pins.leader,
                oldest_age_ms=pins.oldest_age_ms,
                reason=pins.reason.value,
                epochs=(EpochRange(first=first, last=last) for first, last in pins.epochs),
            )

    async def ListJournalFiles(
        self, request: pb.ListJournalFilesRequest, context: object
    ) -> AsyncIterator[pb.ListJournalFilesResponse]:
        async for partition, files in self._journal.files(KafkaUuid.parse(request.topic_id)):
            for names in filter(None, pages(map(str, files))):
                yield pb.ListJournalFilesResponse(partition=partition, names=names)

    async def DescribeCoordinators(
        self, request: pb.DescribeCoordinatorsRequest, context: object
    ) -> pb.DescribeCoordinatorsResponse:
        return pb.DescribeCoordinatorsResponse(**asdict(await self._journal.coordinators()))
