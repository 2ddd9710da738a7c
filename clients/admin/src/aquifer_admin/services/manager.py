"""The typed client of the manager service."""

from collections.abc import Collection

from aquifer.manager.v1 import audit_report_service_pb2 as audit_pb
from aquifer.manager.v1 import remote_log_manager_service_pb2 as pb
from aquifer.manager.v1.audit_report_service_pb2_grpc import AuditReportServiceStub
from aquifer.manager.v1.remote_log_manager_service_pb2_grpc import RemoteLogManagerServiceStub
from aquifer_core.capabilities.task_pauses import PauseTarget
from aquifer_core.ids import TopicIdPartition
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc import convert

from aquifer_admin.services.calls import Stream, Unary
from aquifer_admin.services.peer import Peer


class Manager(Peer):
    """The RPCs that the command uses. `protos/aquifer/manager` documents them."""

    def _bind(self) -> None:
        audit = AuditReportServiceStub(self.channel)
        self.get_audit_report = Unary(self, audit.GetAuditReport, audit_pb.GetAuditReportRequest)

        stub = RemoteLogManagerServiceStub(self.channel)
        self.describe_partition = Unary(self, stub.DescribePartition, pb.DescribePartitionRequest)
        self.list_partitions = Stream(self, stub.ListPartitions, pb.ListPartitionsRequest)
        self.explain = Unary(self, stub.Explain, pb.ExplainRequest)
        self.run_task = Unary(self, stub.RunTask, pb.RunTaskRequest, once=True)
        self._pause_tasks = Unary(self, stub.PauseTasks, pb.PauseTasksRequest)
        self._resume_tasks = Unary(self, stub.ResumeTasks, pb.ResumeTasksRequest)

    async def preview_expiration(
        self, partition: TopicIdPartition
    ) -> list[RemoteLogSegmentMetadata]:
        """Returns the remote segments that the expiration task would delete now."""
        response = await self.run_task.retrying(True)(
            topic_id_partition=convert.tip_to_pb(partition),
            type=pb.TASK_TYPE_EXPIRATION,
            dry_run=True,
        )
        return [convert.segment_metadata_from_pb(action.segment) for action in response.actions]

    async def pause(self, targets: Collection[PauseTarget], paused_by: str, reason: str) -> bool:
        """Pauses copying and expiration, and returns whether the pause is stored durably."""
        partitions, topics = convert.pause_targets_to_pb(targets)
        response = await self._pause_tasks(
            partitions=partitions, topics=topics, paused_by=paused_by, reason=reason
        )
        return response.durable

    async def resume(self, targets: Collection[PauseTarget]) -> bool:
        """Ends pauses, and returns whether the change is stored durably."""
        partitions, topics = convert.pause_targets_to_pb(targets)
        return (await self._resume_tasks(partitions=partitions, topics=topics)).durable
