"""gRPC front end of `Audits`."""

from typing import Final

from aquifer.manager.v1 import audit_report_service_pb2 as pb
from aquifer.manager.v1.audit_report_service_pb2_grpc import AuditReportServiceServicer
from aquifer_core.ports import Clock
from aquifer_rpc.convert.health import finding_to_pb, gap_to_pb

from aquifer_manager.domain.audit import Audits

_MAX_FINDINGS: Final = 1_000
_MAX_GAPS: Final = 50_000


class AuditReportServicer(AuditReportServiceServicer):
    """Serves `AuditReportService`."""

    def __init__(self, audits: Audits, clock: Clock) -> None:
        self._audits = audits
        self._clock = clock

    async def GetAuditReport(
        self, request: pb.GetAuditReportRequest, context: object
    ) -> pb.GetAuditReportResponse:
        """Returns the audit's findings. Gaps are listed only if the request names a topic."""
        report = await self._audits.report(request.topic)
        return pb.GetAuditReportResponse(
            findings=map(finding_to_pb, report.findings[:_MAX_FINDINGS]),
            gaps=map(gap_to_pb, report.gaps[:_MAX_GAPS] if request.topic else ()),
            partitions=report.partitions,
            age_ms=round((self._clock.monotonic_s() - report.started_s) * 1000),
        )
