"""gRPC front end of `ConversionStore`. A conversion turns a topic into a coordinated one."""

from collections.abc import AsyncIterator, Callable

from aquifer.metadata.v1 import conversion_service_pb2 as pb
from aquifer.metadata.v1.conversion_service_pb2_grpc import ConversionServiceServicer
from aquifer_core.config.conversion import CONVERSION, Wait, is_sealed
from aquifer_core.errors import InvalidRequestError
from aquifer_core.journal.logs import log_name
from aquifer_core.journal.store import StoredLog
from aquifer_core.text.escaping import shortened
from aquifer_rpc.convert import uuid_from_pb
from aquifer_rpc.convert.health import finding_to_pb
from aquifer_rpc.convert.journal import key_from_pb, logs_from_pb

from aquifer_metadata.domain.conversion.pending import finding, pending
from aquifer_metadata.domain.conversion.ports import ConversionStore, Report


class ConversionServicer(ConversionServiceServicer):
    """Serves `ConversionService`."""

    def __init__(self, store: ConversionStore, on_reported: Callable[[], None]) -> None:
        self._store = store
        self._on_reported = on_reported

    async def ReportConversions(
        self, request_iterator: AsyncIterator[pb.ReportConversionsRequest], context: object
    ) -> pb.ReportConversionsResponse:
        """Records a leader's progress in converting its partitions, and calls `on_reported`.

        The stream also carries the final log of each partition that is sealed and done.
        """
        parts = [request async for request in request_iterator]
        if not parts:
            raise InvalidRequestError("the call has no request; send one with the broker's reports")
        logs = {
            log.key: log for log in logs_from_pb(part.log for part in parts if part.HasField("log"))
        }
        reports = [_report(report) for part in parts for report in part.reports]
        for report in reports:
            _check_log(report, logs.get(report.key))
        if reports:
            await self._store.report(parts[0].broker_id, reports, logs)
            self._on_reported()
        return pb.ReportConversionsResponse()

    async def ListConversions(
        self, request: pb.ListConversionsRequest, context: object
    ) -> AsyncIterator[pb.ListConversionsResponse]:
        """Streams each conversion's phase, what it waits for, and a finding if it is stuck."""
        topic_id = uuid_from_pb(request.topic_id, "topic_id") if request.topic_id else None
        for status in await self._store.situations(topic_id):
            stuck_finding = finding(status)
            yield pb.ListConversionsResponse(
                topic=status.topic.name,
                phase=status.conversion.phase,
                attempt=status.conversion.failures + 1,
                pending=[
                    pb.PendingConversionStep(
                        partition=step.partition,
                        reason=step.reason,
                        text=step.text,
                        for_ms=step.for_ms,
                    )
                    for step in pending(status)
                ],
                finding=None if stuck_finding is None else finding_to_pb(stuck_finding),
            )


def _report(message: pb.ConversionReport) -> Report:
    if message.waits_for not in tuple(Wait):
        raise InvalidRequestError(
            f"waits_for has the unknown value {shortened(message.waits_for)!r}"
        )
    return Report(
        key=key_from_pb(message.key),
        conversion=message.conversion,
        leader_epoch=message.leader_epoch,
        waits_for=Wait(message.waits_for),
        tiered_offset=message.tiered_offset,
        target_offset=message.target_offset,
        has_whole_log=message.has_whole_log if message.HasField("has_whole_log") else None,
    )


def _check_log(report: Report, log: StoredLog | None) -> None:
    """Requires the log of a partition that is sealed and done; it must end at the target offset."""
    is_final = is_sealed({CONVERSION: report.conversion}) and not report.waits_for
    if is_final and (log is None or log.end_offset != report.target_offset):
        raise InvalidRequestError(
            f"{log_name(report.key)} is sealed and done; send its log, which ends at the target offset"
        )
