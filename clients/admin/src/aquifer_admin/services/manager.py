"""The typed client of the manager service."""

from functools import partial

from aquifer.manager.v1 import audit_report_service_pb2 as audit_report_pb2
from aquifer.manager.v1 import remote_log_manager_service_pb2 as manager_pb2
from aquifer.manager.v1.audit_report_service_pb2_grpc import AuditReportServiceStub
from aquifer.manager.v1.remote_log_manager_service_pb2_grpc import RemoteLogManagerServiceStub

from aquifer_admin.services.calls import Stream, Unary
from aquifer_admin.services.peer import Peer


class Manager(Peer):
    """The RPCs that the command uses. `protos/aquifer/manager` documents them."""

    def _bind(self) -> None:
        audit_report = AuditReportServiceStub(self.channel)
        self.get_audit_report = Unary(
            self, audit_report.GetAuditReport, audit_report_pb2.GetAuditReportRequest
        )

        manager = RemoteLogManagerServiceStub(self.channel)
        self.describe_partition = Unary(
            self, manager.DescribePartition, manager_pb2.DescribePartitionRequest
        )
        self.list_partitions = Stream(
            self, manager.ListPartitions, manager_pb2.ListPartitionsRequest
        )
        self.run_task = Unary(self, manager.RunTask, manager_pb2.RunTaskRequest, once=True)
        self.preview_task = Unary(
            self, manager.RunTask, partial(manager_pb2.RunTaskRequest, dry_run=True)
        )
        self.explain = Unary(self, manager.Explain, manager_pb2.ExplainRequest)
        self.pause_tasks = Unary(self, manager.PauseTasks, manager_pb2.PauseTasksRequest)
        self.resume_tasks = Unary(self, manager.ResumeTasks, manager_pb2.ResumeTasksRequest)
