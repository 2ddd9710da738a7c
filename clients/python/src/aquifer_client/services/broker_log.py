"""The typed client of a broker's log service. `protos/aquifer/broker` documents its RPCs."""

from collections.abc import Iterable

from aquifer.broker.v1 import broker_log_service_pb2 as pb
from aquifer_core.errors import UnavailableError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.local_log import LogDescription, LogQuery, RetentionPreview
from aquifer_rpc.convert import tip_to_pb
from aquifer_rpc.convert.broker_log import log_description_from_pb, log_query_to_pb
from aquifer_rpc.convert.health import gap_from_pb

from aquifer_client.services.calls import ServiceClient, stream, unary


class BrokerLogClient(ServiceClient):
    """The RPCs of one broker, and operations on them that use the values of `aquifer_core`."""

    describe_logs = unary(pb.DescribeLogsRequest, pb.DescribeLogsResponse)
    list_log_changes = unary(pb.ListLogChangesRequest, pb.ListLogChangesResponse)
    list_log_usage = stream(pb.ListLogUsageRequest, pb.ListLogUsageResponse)
    copy_segment = stream(pb.CopySegmentRequest, pb.CopySegmentResponse, retry=False)
    update_remote_log_offsets = unary(
        pb.UpdateRemoteLogOffsetsRequest, pb.UpdateRemoteLogOffsetsResponse
    )
    roll_segment = unary(pb.RollSegmentRequest, pb.RollSegmentResponse)
    report_wal_references = stream(pb.ReportWalReferencesRequest, pb.ReportWalReferencesResponse)
    list_producers_behind = unary(pb.ListProducersBehindRequest, pb.ListProducersBehindResponse)
    list_sign_in_findings = unary(pb.ListSignInFindingsRequest, pb.ListSignInFindingsResponse)
    list_read_findings = unary(pb.ListReadFindingsRequest, pb.ListReadFindingsResponse)
    list_led_offsets = stream(pb.ListLedOffsetsRequest, pb.ListLedOffsetsResponse)
    _find_wal_offsets = unary(pb.FindWalOffsetsRequest, pb.FindWalOffsetsResponse)
    end_hanging_transactions = unary(
        pb.EndHangingTransactionsRequest, pb.EndHangingTransactionsResponse, retry=False
    )

    async def hosted_logs(
        self, queries: Iterable[LogQuery], *, retry: bool
    ) -> list[LogDescription]:
        """Describes logs, and leaves out those that the broker does not host."""
        response = await self.describe_logs.retrying(retry)(logs=map(log_query_to_pb, queries))
        return list(filter(None, map(log_description_from_pb, response.logs)))

    async def preview_retention(self, partition: TopicIdPartition) -> tuple[RetentionPreview, int]:
        """Returns what retention would delete from the local log now, and the log start offset.

        Raises:
            UnavailableError: The broker has not loaded the log.
        """
        query = LogQuery(topic_id_partition=partition, preview_retention=True)
        [log] = (await self.describe_logs(logs=[log_query_to_pb(query)])).logs
        if not log.HasField("retention_preview"):
            raise UnavailableError("the leader has not loaded the log yet; retry")
        fields = (getattr(log.retention_preview, name) for name in RetentionPreview._fields)
        return RetentionPreview._make(fields), log.log_start_offset

    async def find_wal_offsets(
        self, partition: TopicIdPartition, files: Iterable[str]
    ) -> tuple[list[str], list[range]]:
        """Returns a list of WAL files and a list of offset ranges, of which only one is filled.

        If `files` is empty, the first lists the WAL files that the log refers to. Otherwise the
        second lists the log's offsets that are in `files`.
        """
        response = await self._find_wal_offsets(
            topic_id_partition=tip_to_pb(partition), files=files
        )
        return list(response.files), [gap_from_pb(gap).offsets for gap in response.gaps]
