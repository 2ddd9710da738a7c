"""Reports the progress of a leader's conversions to `ConversionService`, and stores its hand-overs."""

from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from aquifer.metadata.v1 import conversion_service_pb2 as pb
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_client.services.storage import StorageServiceClient
from aquifer_core.cluster_metadata.hand_over import HandOver
from aquifer_core.config.conversion import Conversion, Wait
from aquifer_core.journal.logs import LogKey
from aquifer_core.journal.store import StoredLog
from aquifer_rpc.channel import Channel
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
        self._metadata = MetadataServiceClient(channel)
        self._broker_id = broker_id

    async def report(self, reports: Sequence[Progress]) -> None:
        for start in range(0, len(reports), _REPORTS_PER_CALL):
            parts = self._parts(reports[start : start + _REPORTS_PER_CALL])
            await self._metadata.report_conversions.within(_DEADLINE_S).send(parts)

    async def _parts(
        self, reports: Sequence[Progress]
    ) -> AsyncIterator[pb.ReportConversionsRequest]:
        yield pb.ReportConversionsRequest(broker_id=self._broker_id, reports=map(_to_pb, reports))
        for piece in logs_to_pb(report.log for report in reports if report.log):
            yield pb.ReportConversionsRequest(broker_id=self._broker_id, log=piece)


class HandOverClient:
    """Stores the hand-overs of one cluster: the bounds at which converted logs pass to the journal. Idempotent."""

    def __init__(self, storage: Channel, cluster_id: str) -> None:
        self._storage = StorageServiceClient(storage)
        self._cluster_id = cluster_id

    async def put(self, hand_over: HandOver) -> None:
        await self._storage.put_hand_over.within(_HAND_OVER_S)(
            cluster_id=self._cluster_id, version=hand_over.version, data=hand_over.encode()
        )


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
