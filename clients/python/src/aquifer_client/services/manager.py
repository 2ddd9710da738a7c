"""The typed client of the manager service. `protos/aquifer/manager` documents its RPCs."""

from collections.abc import AsyncGenerator, Collection, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from aquifer.manager.v1 import audit_report_service_pb2 as audit
from aquifer.manager.v1 import remote_log_manager_service_pb2 as pb
from aquifer.manager.v1 import wal_manager_service_pb2 as wal
from aquifer_core.capabilities.task_pauses import PauseTarget
from aquifer_core.errors import InternalError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_core.segment import IsolationLevel, RemoteLogSegmentMetadata
from aquifer_rpc import convert
from aquifer_rpc.convert.manager import fetch_plan_from_pb
from aquifer_rpc.large_messages import large_bytes_or

from aquifer_client.services.calls import ServiceClient, stream, unary

_decode_fetch_response: Final = large_bytes_or(
    pb.FetchResponse.FromString, pb.FetchResponse.DATA_FIELD_NUMBER
)


class RemoteRead(NamedTuple):
    """A read of remote records.

    Attributes:
        leader_epoch: The epoch of `lineage` that holds `fetch_offset`.
        min_one_batch: Whether the first batch is returned even if it exceeds `max_bytes`.
        lineage: The start offset of each of the leader's epochs.
        local_log_start_offset: The first offset that the caller has itself, if it is a broker.
    """

    partition: TopicIdPartition
    leader_epoch: int
    fetch_offset: int
    max_bytes: int
    min_one_batch: bool
    isolation: IsolationLevel
    lineage: Mapping[int, int]
    local_log_start_offset: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundOffset:
    """The first remote record at or after a timestamp."""

    offset: int
    timestamp_ms: int
    leader_epoch: int


class ManagerServiceClient(ServiceClient):
    """The RPCs of the manager, and operations on them that use the values of `aquifer_core`."""

    # AuditReportService
    get_audit_report = unary(audit.GetAuditReportRequest, audit.GetAuditReportResponse)

    # RemoteLogManagerService
    register_broker = unary(pb.RegisterBrokerRequest, pb.RegisterBrokerResponse)
    heartbeat = unary(pb.HeartbeatRequest, pb.HeartbeatResponse)
    on_leadership_change = unary(pb.OnLeadershipChangeRequest, pb.OnLeadershipChangeResponse)
    on_topic_config_change = unary(pb.OnTopicConfigChangeRequest, pb.OnTopicConfigChangeResponse)
    stop_partitions = unary(pb.StopPartitionsRequest, pb.StopPartitionsResponse)
    _fetch = stream(pb.FetchRequest, pb.FetchResponse)
    _plan_fetch = unary(pb.PlanFetchRequest, pb.PlanFetchResponse)
    _find_offset_for_timestamp = unary(
        pb.FindOffsetForTimestampRequest, pb.FindOffsetForTimestampResponse
    )
    delete_records = unary(pb.DeleteRecordsRequest, pb.DeleteRecordsResponse)
    copy_segment_again = unary(pb.CopySegmentAgainRequest, pb.CopySegmentAgainResponse)
    discard_segment = unary(pb.DiscardSegmentRequest, pb.DiscardSegmentResponse)
    describe_partition = unary(pb.DescribePartitionRequest, pb.DescribePartitionResponse)
    describe_log_ends = unary(pb.DescribeLogEndsRequest, pb.DescribeLogEndsResponse)
    list_partitions = stream(pb.ListPartitionsRequest, pb.ListPartitionsResponse)
    watch_partitions = stream(pb.WatchPartitionsRequest, pb.WatchPartitionsResponse)
    run_task = unary(pb.RunTaskRequest, pb.RunTaskResponse, retry=False)
    explain = unary(pb.ExplainRequest, pb.ExplainResponse)
    _pause_tasks = unary(pb.PauseTasksRequest, pb.PauseTasksResponse)
    _resume_tasks = unary(pb.ResumeTasksRequest, pb.ResumeTasksResponse)

    # WalManagerService
    register_wal_file = unary(wal.RegisterWalFileRequest, wal.RegisterWalFileResponse)

    async def partition_states(
        self, topic: str = "", *, retry: bool = True
    ) -> AsyncGenerator[pb.PartitionState]:
        """Yields the partitions that are registered with the manager, of one topic or of all."""
        async with self.list_partitions.retrying(retry).open(topic=topic) as pages:
            async for page in pages:
                for state in page.partitions:
                    yield state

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

    async def fetch(
        self, read: RemoteRead, *, deadline_s: float | None = None, retry: bool = True
    ) -> AsyncGenerator[FetchPlan | bytes | memoryview]:
        """Yields the plan of a read, then pieces of record batches. Closing the generator stops the read.

        Raises:
            OffsetOutOfRangeError, RemoteResourceNotFoundError, QuotaExceededError, CorruptDataError.
        """
        fetch = (
            self._fetch.within(deadline_s).retrying(retry).routed_by(affinity_of(read.partition))
        )
        async with fetch.decoded_by(_decode_fetch_response).open(
            topic_id_partition=convert.tip_to_pb(read.partition),
            leader_epoch=read.leader_epoch,
            fetch_offset=read.fetch_offset,
            max_bytes=read.max_bytes,
            min_one_batch=read.min_one_batch,
            isolation_level=convert.isolation_to_pb(read.isolation),
            lineage=convert.lineage_to_pb(read.lineage),
            local_log_start_offset=read.local_log_start_offset,
        ) as responses:
            async for response in responses:
                # The decoder returns the bytes of a data message directly, without a protobuf object.
                if isinstance(response, memoryview):
                    yield response
                elif response.WhichOneof("message") == "plan":
                    yield fetch_plan_from_pb(response.plan)
                else:
                    yield response.data

    async def plan_fetch(
        self,
        read: RemoteRead,
        *,
        deadline_s: float | None = None,
        retry: bool = True,
        reach_bytes: int = 0,
        fresh: bool = False,
    ) -> FetchPlan:
        """Asks the manager which remote segments a read needs, without reading any records.

        Args:
            reach_bytes: For a caller that reuses the plan for later reads, how many bytes from the
                fetch offset the plan should cover. It is 0 if the plan is used only once.
            fresh: Bypasses the manager's caches, because an earlier plan named a missing segment.

        Raises:
            OffsetOutOfRangeError, RemoteResourceNotFoundError, QuotaExceededError.
        """
        plan = self._plan_fetch.within(deadline_s).retrying(retry)
        response = await plan.routed_by(affinity_of(read.partition))(
            topic_id_partition=convert.tip_to_pb(read.partition),
            leader_epoch=read.leader_epoch,
            fetch_offset=read.fetch_offset,
            max_bytes=read.max_bytes,
            min_one_batch=read.min_one_batch,
            isolation_level=convert.isolation_to_pb(read.isolation),
            lineage=convert.lineage_to_pb(read.lineage),
            reach_bytes=reach_bytes,
            fresh=fresh,
            local_log_start_offset=read.local_log_start_offset,
        )
        if not response.HasField("plan"):
            raise InternalError("the manager's response has no plan")
        return fetch_plan_from_pb(response.plan)

    async def find_offset(
        self,
        partition: TopicIdPartition,
        lineage: Mapping[int, int],
        timestamp_ms: int,
        *,
        log_start_offset: int,
        local_log_start_offset: int,
        deadline_s: float | None = None,
        affinity: bytes | None = None,
    ) -> FoundOffset | None:
        """Finds the first remote record at or after a timestamp; None if no such record is remote."""
        response = await self._find_offset_for_timestamp.within(deadline_s).routed_by(affinity)(
            topic_id_partition=convert.tip_to_pb(partition),
            lineage=convert.lineage_to_pb(lineage),
            timestamp_ms=timestamp_ms,
            log_start_offset=log_start_offset,
            local_log_start_offset=local_log_start_offset,
        )
        if not response.HasField("offset"):
            return None
        return FoundOffset(
            offset=response.offset,
            timestamp_ms=response.timestamp_ms,
            leader_epoch=response.leader_epoch,
        )


def affinity_of(partition: TopicIdPartition) -> bytes:
    """Returns the key that sends a partition's reads to one manager, which caches its indexes."""
    return str(partition).encode()
