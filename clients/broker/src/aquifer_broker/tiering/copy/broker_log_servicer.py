"""gRPC servicer of BrokerLogService."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from typing import Any, Final

import grpc.aio
from aquifer.broker.v1 import broker_log_service_pb2 as pb
from aquifer.broker.v1.broker_log_service_pb2_grpc import BrokerLogServiceServicer
from aquifer_core.bounds.services import LOG_DESCRIPTIONS
from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.wal import WalFileId
from aquifer_core.segment import CopyResult
from aquifer_rpc import convert
from aquifer_rpc.convert import wal as wal_convert
from aquifer_rpc.convert.broker_log import log_changes_to_pb, log_query_from_pb
from aquifer_rpc.convert.health import finding_to_pb, gap_to_pb
from aquifer_rpc.convert.known_epochs import description_without_known_epochs

from aquifer_broker.tiering.copy.broker_log_service import BrokerLogs
from aquifer_broker.tiering.copy.log_usage import LogUsages
from aquifer_broker.tiering.led_partitions import LedPartitions
from aquifer_broker.transactions.hanging import OpenTransaction

Context = grpc.aio.ServicerContext[Any, Any]

_MAX_FILES: Final = 20_000


class BrokerLogServicer(BrokerLogServiceServicer):
    """Serves `aquifer.broker.v1`."""

    def __init__(
        self,
        logs: BrokerLogs,
        usages: LogUsages | None = None,
        led: LedPartitions | None = None,
        incarnation: Callable[[], str] = str,
    ) -> None:
        """`incarnation` returns the id under which this broker registers with the manager.

        Without `usages` or `led`, the calls that need them fail with UNIMPLEMENTED.
        """
        self._incarnation = incarnation
        self._led = led
        self._logs = logs
        self._usages = usages

    async def DescribeLogs(
        self, request: pb.DescribeLogsRequest, context: Context
    ) -> pb.DescribeLogsResponse:
        """Describes the queried logs, after waiting for those that are asked to catch up.

        A log that cannot catch up is reported as missing. Leader epochs that the caller already
        knows are left out, and the size of the response is limited.
        """
        queries = [log_query_from_pb(query) for query in request.logs]
        awaited = [query.topic_id_partition for query in queries if query.catch_up]
        caught_up = await asyncio.gather(*map(self._logs.catch_up, awaited))
        behind = {tip for tip, is_done in zip(awaited, caught_up, strict=True) if not is_done}
        logs, size_bytes = [], 0
        for query, query_pb in zip(queries, request.logs, strict=True):
            log = None if query.topic_id_partition in behind else self._logs.describe(query)
            logs.append(
                description_without_known_epochs(
                    query.topic_id_partition, log, query_pb.known_epochs
                )
            )
            size_bytes += logs[-1].ByteSize()
            LOG_DESCRIPTIONS.check(size_bytes)
        return pb.DescribeLogsResponse(logs=logs, incarnation=self._incarnation())

    async def ListLogChanges(
        self, request: pb.ListLogChangesRequest, context: Context
    ) -> pb.ListLogChangesResponse:
        return log_changes_to_pb(self._logs.changes.after(request.cursor))

    async def ListLogUsage(
        self, request: pb.ListLogUsageRequest, context: Context
    ) -> AsyncIterator[pb.ListLogUsageResponse]:
        if self._usages is None:
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, "this server lists no usage")
        async for page in self._usages.pages(request.topic):
            yield page

    async def ListLedOffsets(
        self, request: pb.ListLedOffsetsRequest, context: Context
    ) -> AsyncIterator[pb.ListLedOffsetsResponse]:
        led = await self._require_led(context)
        async for page in led.pages(request.topic, request.cluster_version):
            yield page

    async def FindWalOffsets(
        self, request: pb.FindWalOffsetsRequest, context: Context
    ) -> pb.FindWalOffsetsResponse:
        """Returns the offsets that a led partition would lose without the given WAL files.

        If the request names no files, it lists the files that the partition refers to instead.
        """
        led = await self._require_led(context)
        where = convert.tip_from_pb(request.topic_id_partition)
        log = led.diskless_log(where)
        await log.load()
        if not request.files:
            return pb.FindWalOffsetsResponse(files=map(str, sorted(log.references())[:_MAX_FILES]))
        ranges = log.offsets_in(set(map(WalFileId.parse, request.files)))
        return pb.FindWalOffsetsResponse(
            gaps=[
                gap_to_pb(Gap(where.partition, offsets.start, offsets.stop)) for offsets in ranges
            ]
        )

    async def EndHangingTransactions(
        self, request: pb.EndHangingTransactionsRequest, context: Context
    ) -> pb.EndHangingTransactionsResponse:
        """Commits or aborts a producer's hanging transactions in the partitions led here.

        The request may narrow that to one topic, or one partition.
        """

        def matches_request(transaction: OpenTransaction) -> bool:
            if transaction.producer_id != request.producer_id:
                return False
            if request.topic and request.topic != transaction.partition.topic:
                return False
            if request.HasField("partition"):
                return request.partition == transaction.partition.partition
            return True

        led = await self._require_led(context)
        ended = await led.hanging.end(matches_request, commit=request.commit)
        return pb.EndHangingTransactionsResponse(partitions=map(convert.tip_to_pb, ended))

    async def _require_led(self, context: Context) -> LedPartitions:
        if self._led is None:
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, "this server knows no leaders")
        return self._led

    async def CopySegment(
        self, request: pb.CopySegmentRequest, context: Context
    ) -> AsyncIterator[pb.CopySegmentResponse]:
        metadata = convert.segment_metadata_from_pb(
            convert.required(request, "metadata", request.metadata)
        )
        steps = self._logs.copy_segment(metadata, request.leader_epoch)
        async with aclosing(steps):
            async for step in steps:
                yield _step_to_pb(step, metadata.segment_size_bytes)

    async def UpdateRemoteLogOffsets(
        self, request: pb.UpdateRemoteLogOffsetsRequest, context: Context
    ) -> pb.UpdateRemoteLogOffsetsResponse:
        where = convert.tip_from_pb(request.topic_id_partition)
        log_start_offset = await self._logs.update_remote_offsets(
            where,
            request.leader_epoch,
            log_start_offset=(
                request.log_start_offset if request.HasField("log_start_offset") else None
            ),
            highest_remote_offset=(
                request.highest_remote_offset if request.HasField("highest_remote_offset") else None
            ),
            latest_epoch=request.latest_epoch if request.HasField("latest_epoch") else None,
        )
        return pb.UpdateRemoteLogOffsetsResponse(log_start_offset=log_start_offset)

    async def RollSegment(
        self, request: pb.RollSegmentRequest, context: Context
    ) -> pb.RollSegmentResponse:
        base_offset = await self._logs.roll_segment(
            convert.tip_from_pb(request.topic_id_partition), request.leader_epoch
        )
        return pb.RollSegmentResponse(active_base_offset=base_offset)

    async def ReportWalReferences(
        self, request: pb.ReportWalReferencesRequest, context: Context
    ) -> AsyncIterator[pb.ReportWalReferencesResponse]:
        partitions = list(dict.fromkeys(map(convert.tip_from_pb, request.partitions)))
        for report in await self._logs.wal_reports(partitions):
            yield pb.ReportWalReferencesResponse(report=wal_convert.report_to_pb(report))

    async def ListProducersBehind(
        self, request: pb.ListProducersBehindRequest, context: Context
    ) -> pb.ListProducersBehindResponse:
        return pb.ListProducersBehindResponse(
            producers=[
                pb.ProducerBehind(
                    client_id=producer.client_id,
                    principal=producer.principal,
                    host=producer.host,
                    window_requests=producer.window_requests,
                    window_bytes=producer.window_bytes,
                    client_setting=producer.client_setting,
                    broker_setting=producer.broker_setting,
                    puts_per_second=producer.puts_per_s,
                    requests_per_second=producer.requests_per_s,
                    has_lost_transaction=producer.has_lost_transaction,
                    waits_for_each_write=producer.waits_for_each_write,
                )
                for producer in self._logs.producers_behind()
            ]
        )

    async def ListReadFindings(
        self, request: pb.ListReadFindingsRequest, context: Context
    ) -> pb.ListReadFindingsResponse:
        findings = await self._logs.read_findings()
        return pb.ListReadFindingsResponse(findings=map(finding_to_pb, findings))

    async def ListSignInFindings(
        self, request: pb.ListSignInFindingsRequest, context: Context
    ) -> pb.ListSignInFindingsResponse:
        findings = await self._logs.sign_in_findings()
        return pb.ListSignInFindingsResponse(findings=map(finding_to_pb, findings))


def _step_to_pb(step: int | CopyResult, size_bytes: int) -> pb.CopySegmentResponse:
    if isinstance(step, int):
        return pb.CopySegmentResponse(sent_bytes=step)
    return pb.CopySegmentResponse(
        sent_bytes=size_bytes,
        result=pb.CopyResult(
            custom_metadata=step.custom_metadata,
            stored_bytes=step.stored_bytes,
            remote_log_index=step.remote_log_index,
        ),
    )
