"""The typed client of a broker's log service."""

from aquifer.broker.v1 import broker_log_service_pb2 as broker_log_pb2
from aquifer.broker.v1.broker_log_service_pb2_grpc import BrokerLogServiceStub

from aquifer_admin.services.calls import Stream, Unary
from aquifer_admin.services.peer import Peer


class Broker(Peer):
    """The RPCs that the command uses. `protos/aquifer/broker` documents them."""

    def _bind(self) -> None:
        broker_log = BrokerLogServiceStub(self.channel)
        self.describe_logs = Unary(
            self, broker_log.DescribeLogs, broker_log_pb2.DescribeLogsRequest
        )
        self.list_log_usage = Stream(
            self, broker_log.ListLogUsage, broker_log_pb2.ListLogUsageRequest
        )
        self.list_producers_behind = Unary(
            self, broker_log.ListProducersBehind, broker_log_pb2.ListProducersBehindRequest
        )
        self.list_sign_in_findings = Unary(
            self, broker_log.ListSignInFindings, broker_log_pb2.ListSignInFindingsRequest
        )
        self.find_wal_offsets = Unary(
            self, broker_log.FindWalOffsets, broker_log_pb2.FindWalOffsetsRequest
        )
        self.end_hanging_transactions = Unary(
            self,
            broker_log.EndHangingTransactions,
            broker_log_pb2.EndHangingTransactionsRequest,
            once=True,
        )
