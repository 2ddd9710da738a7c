"""Takes a leader's progress to `ConversionService`, and its hand-overs to the storage service."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from aquifer.metadata.v1 import conversion_service_pb2 as pb
from aquifer.metadata.v1.conversion_service_pb2_grpc import ConversionServiceStub
from aquifer.storage.v1.cluster_manifest_service_pb2 import PutHandOverRequest
from aquifer.storage.v1.cluster_manifest_service_pb2_grpc import ClusterManifestServiceStub
from aquifer_core.cluster_metadata.hand_over import HandOver
from aquifer_core.config.conversion import Conversion, Wait
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.store import StoredLog
from aquifer_rpc.channel import Channel
from aquifer_rpc.client.calls import call_unary, call_upload
from aquifer_rpc.convert.journal import logs_to_pb

_DEADLINE_S: Final = 10.0
_HAND_OVER_S: Final = 5.0
_REPORTS_PER_CALL: Final = 500


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """A `ConversionReport`, with the log of a sealed partition that is done."""

    key: LogKey
    conversion: Conversion
    leader_epoch: int
    waits_for: Wait
    tiered_offset: int
    target_offset: int
    has_whole_log: bool = False
    log: StoredLog | None = field(default=None, compare=False)


class ConversionClient:
    """Reports the progress of conversions for one broker. Its calls are idempotent."""

    def __init__(self, channel: Channel, broker_id: int) -> None:
        self._stub = ConversionServiceStub(channel)
        self._broker_id = broker_id

    async def report(self, reports: Sequence[Progress]) -> None:
        for start in range(0, len(reports), _REPORTS_PER_CALL):
            parts = self._parts(reports[start : start + _REPORTS_PER_CALL])
            await call_upload(self._stub.ReportConversions, parts, deadline_s=_DEADLINE_S)

    async def _parts(
        self, reports: Sequence[Progress]
    ) -> AsyncIterator[pb.ReportConversionsRequest]:
        yield pb.ReportConversionsRequest(broker_id=self._broker_id, reports=map(_to_pb, reports))
        for piece in logs_to_pb(report.log for report in reports if report.log):
            yield pb.ReportConversionsRequest(broker_id=self._broker_id, log=piece)


class HandOverClient:
    """Stores the hand-overs of one cluster: the bounds at which converted logs pass to the journal. Idempotent."""

    def __init__(self, storage: Channel, cluster_id: str) -> None:
        self._stub = ClusterManifestServiceStub(storage)
        self._cluster_id = cluster_id

    async def put(self, hand_over: HandOver) -> None:
        request = PutHandOverRequest(
            cluster_id=self._cluster_id, version=hand_over.version, data=hand_over.encode()
        )
        await call_unary(self._stub.PutHandOver, request, deadline_s=_HAND_OVER_S, retry=False)


def _to_pb(progress: Progress) -> pb.ConversionReport:
    return pb.ConversionReport(
        key=progress.key,
        conversion=str(progress.conversion),
        leader_epoch=progress.leader_epoch,
        waits_for=progress.waits_for,
        tiered_offset=progress.tiered_offset,
        target_offset=progress.target_offset,
        has_whole_log=progress.has_whole_log,
    )
