"""The typed client of a broker's log service."""

from collections.abc import Iterable

from aquifer.broker.v1 import broker_log_service_pb2 as pb
from aquifer.broker.v1.broker_log_service_pb2_grpc import BrokerLogServiceStub
from aquifer_core.errors import UnavailableError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.local_log import LogDescription, LogQuery, RetentionPreview
from aquifer_rpc.convert import tip_to_pb
from aquifer_rpc.convert.broker_log import log_description_from_pb, log_query_to_pb
from aquifer_rpc.convert.health import gap_from_pb

from aquifer_admin.services.calls import Stream, Unary
from aquifer_admin.services.peer import Peer


class Broker(Peer):
    """The RPCs that the command uses. `protos/aquifer/broker` documents them."""

    def _bind(self) -> None:
        stub = BrokerLogServiceStub(self.channel)
        self._describe_logs = Unary(self, stub.DescribeLogs, pb.DescribeLogsRequest)
        self._find_wal_offsets = Unary(self, stub.FindWalOffsets, pb.FindWalOffsetsRequest)
        self.list_log_usage = Stream(self, stub.ListLogUsage, pb.ListLogUsageRequest)
        self.list_producers_behind = Unary(
            self, stub.ListProducersBehind, pb.ListProducersBehindRequest
        )
        self.list_read_findings = Unary(self, stub.ListReadFindings, pb.ListReadFindingsRequest)
        self.list_sign_in_findings = Unary(
            self, stub.ListSignInFindings, pb.ListSignInFindingsRequest
        )
        self.end_hanging_transactions = Unary(
            self, stub.EndHangingTransactions, pb.EndHangingTransactionsRequest, once=True
        )

    async def describe_logs(
        self, queries: Iterable[LogQuery], *, retry: bool
    ) -> list[LogDescription]:
        """Describes logs, and leaves out those that the broker does not host."""
        response = await self._describe_logs.retrying(retry)(logs=map(log_query_to_pb, queries))
        return list(filter(None, map(log_description_from_pb, response.logs)))

    async def preview_retention(self, partition: TopicIdPartition) -> tuple[RetentionPreview, int]:
        """Returns what retention would delete from the local log now, and the log start offset.

        Raises:
            UnavailableError: the broker has not loaded the log.
        """
        query = LogQuery(topic_id_partition=partition, preview_retention=True)
        [log] = (await self._describe_logs(logs=[log_query_to_pb(query)])).logs
        if not log.HasField("retention_preview"):
            raise UnavailableError("the leader has not loaded the log yet; retry")
        fields = (getattr(log.retention_preview, name) for name in RetentionPreview._fields)
        return RetentionPreview._make(fields), log.log_start_offset

    async def find_wal_offsets(
        self, partition: TopicIdPartition, files: Iterable[str]
    ) -> tuple[list[str], list[range]]:
        """Returns the WAL files that a log refers to, and the offsets that it has in `files`."""
        response = await self._find_wal_offsets(
            topic_id_partition=tip_to_pb(partition), files=files
        )
        return list(response.files), [gap_from_pb(gap).offsets for gap in response.gaps]
