"""gRPC servicer of RemoteLogManagerService."""

from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any, Final

import grpc.aio
from aquifer.manager.v1 import remote_log_manager_service_pb2 as pb
from aquifer.manager.v1 import remote_log_manager_service_pb2_grpc as pb_grpc
from aquifer_core.bounds.services import SOURCE_RANGES
from aquifer_core.cluster_metadata.metadata_topic import check_same_backend
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_rpc import convert
from aquifer_rpc.convert.manager import fetch_plan_to_pb, role_from_pb, topic_config_from_pb
from aquifer_rpc.large_messages import encoded_data
from aquifer_rpc.server.response_size import first_that_fit

from aquifer_manager.domain.fetch.fetcher import FetchService
from aquifer_manager.domain.fetch.offset_for_timestamp import OffsetForTimestamp
from aquifer_manager.domain.remote_log_manager import RemoteLogManager
from aquifer_manager.domain.scheduling.tasks import TaskType
from aquifer_manager.servicer import messages
from aquifer_manager.servicer.explanations import explanation_to_pb

Context = grpc.aio.ServicerContext[Any, Any]

_DATA_FIELD_NUMBER: Final = pb.FetchResponse.DATA_FIELD_NUMBER
_SHARE_FOR_RETRIES: Final = 0.8


class RemoteLogManagerServicer(pb_grpc.RemoteLogManagerServiceServicer):
    """Serves `aquifer.manager.v1`.

    `incarnation` identifies this run of the manager. `default_timeout_s` applies to callers without
    a deadline. `uses_metadata_topic` says that segment metadata is in a Kafka topic, and not in
    PostgreSQL. A broker can register only if it makes the same choice.
    """

    def __init__(
        self,
        manager: RemoteLogManager,
        fetches: FetchService,
        timestamps: OffsetForTimestamp,
        *,
        incarnation: str,
        default_timeout_s: float,
        uses_metadata_topic: bool = False,
    ) -> None:
        self._manager = manager
        self._fetches = fetches
        self._timestamps = timestamps
        self._incarnation = incarnation
        self._default_timeout_s = default_timeout_s
        self._uses_metadata_topic = uses_metadata_topic

    async def RegisterBroker(
        self, request: pb.RegisterBrokerRequest, context: Context
    ) -> pb.RegisterBrokerResponse:
        check_same_backend(
            broker_uses_topic=request.uses_metadata_topic,
            manager_uses_topic=self._uses_metadata_topic,
        )
        lease_ms = self._manager.register_broker(
            request.broker_id, request.incarnation, request.broker_log_address
        )
        self._manager.limit_copies(request.broker_id, request.copy_max_bytes_per_second or None)
        return pb.RegisterBrokerResponse(
            lease_ms=lease_ms,
            manager_incarnation=self._incarnation,
            uses_metadata_topic=self._uses_metadata_topic,
            limits_copies=True,
        )

    async def Heartbeat(
        self, request: pb.HeartbeatRequest, context: Context
    ) -> pb.HeartbeatResponse:
        rolled = [convert.tip_from_pb(tip) for tip in request.rolled]
        lease_ms = self._manager.heartbeat(request.broker_id, request.incarnation, rolled)
        self._manager.limit_copies(request.broker_id, request.copy_max_bytes_per_second or None)
        return pb.HeartbeatResponse(lease_ms=lease_ms)

    async def OnLeadershipChange(
        self, request: pb.OnLeadershipChangeRequest, context: Context
    ) -> pb.OnLeadershipChangeResponse:
        self._manager.on_leadership_change(
            request.broker_id,
            request.incarnation,
            [role_from_pb(role, "leaders", is_leader=True) for role in request.leaders],
            [role_from_pb(role, "followers", is_leader=False) for role in request.followers],
        )
        return pb.OnLeadershipChangeResponse()

    async def OnTopicConfigChange(
        self, request: pb.OnTopicConfigChangeRequest, context: Context
    ) -> pb.OnTopicConfigChangeResponse:
        self._manager.on_topic_config_change(
            {
                convert.uuid_from_pb(change.topic_id, "topic_id"): topic_config_from_pb(
                    change.config
                )
                for change in request.topics
            }
        )
        return pb.OnTopicConfigChangeResponse()

    async def StopPartitions(
        self, request: pb.StopPartitionsRequest, context: Context
    ) -> pb.StopPartitionsResponse:
        await self._manager.stop_partitions(
            request.broker_id,
            [convert.tip_from_pb(tip) for tip in request.partitions],
            delete_remote=request.delete_remote,
        )
        return pb.StopPartitionsResponse()

    async def Fetch(
        self, request: pb.FetchRequest, context: Context
    ) -> AsyncIterator[pb.FetchResponse]:
        """Streams a cold read: its plan, and the records in messages of their own."""
        fetch_request = messages.fetch_request_from_pb(request)
        pieces = self._fetches.fetch(fetch_request, self._time_left_s(context))
        async with aclosing(pieces):
            async for piece in pieces:
                if isinstance(piece, FetchPlan):
                    yield pb.FetchResponse(plan=fetch_plan_to_pb(piece))
                else:
                    for message in encoded_data(pb.FetchResponse, _DATA_FIELD_NUMBER, piece):
                        yield message

    async def PlanFetch(
        self, request: pb.PlanFetchRequest, context: Context
    ) -> pb.PlanFetchResponse:
        wanted = messages.plan_request_from_pb(request)
        plan = await self._fetches.plan(wanted, self._time_left_s(context))
        return pb.PlanFetchResponse(plan=fetch_plan_to_pb(plan))

    async def FindOffsetForTimestamp(
        self, request: pb.FindOffsetForTimestampRequest, context: Context
    ) -> pb.FindOffsetForTimestampResponse:
        query = messages.timestamp_query_from_pb(request)
        found = await self._timestamps.find(query, self._time_left_s(context))
        return messages.found_offset_to_pb(found)

    async def DeleteRecords(
        self, request: pb.DeleteRecordsRequest, context: Context
    ) -> pb.DeleteRecordsResponse:
        self._manager.delete_records(
            messages.tip_of(request), request.leader_epoch, request.log_start_offset
        )
        return pb.DeleteRecordsResponse()

    async def CopySegmentAgain(
        self, request: pb.CopySegmentAgainRequest, context: Context
    ) -> pb.CopySegmentAgainResponse:
        await self._manager.repairs.copy_again(
            messages.tip_of(request), request.leader_epoch, request.base_offset
        )
        return pb.CopySegmentAgainResponse()

    async def DiscardSegment(
        self, request: pb.DiscardSegmentRequest, context: Context
    ) -> pb.DiscardSegmentResponse:
        segment = convert.segment_metadata_from_pb(request.metadata)
        await self._manager.repairs.discard(segment, request.leader_epoch)
        return pb.DiscardSegmentResponse()

    async def DescribePartition(
        self, request: pb.DescribePartitionRequest, context: Context
    ) -> pb.DescribePartitionResponse:
        view = await self._manager.describe_partition(messages.tip_of(request))
        return pb.DescribePartitionResponse(partition=messages.view_to_pb(view))

    async def DescribeLogEnds(
        self, request: pb.DescribeLogEndsRequest, context: Context
    ) -> pb.DescribeLogEndsResponse:
        SOURCE_RANGES.check(len(request.partitions))
        logs = await self._manager.current_logs(list(map(convert.tip_from_pb, request.partitions)))
        return pb.DescribeLogEndsResponse(
            ends=[
                pb.LeaderLogEnd(
                    topic_id_partition=convert.tip_to_pb(log.topic_id_partition),
                    leader_epoch=log.leader_epoch,
                    log_end_offset=log.log_end_offset,
                )
                for log in logs
            ]
        )

    async def ListPartitions(
        self, request: pb.ListPartitionsRequest, context: Context
    ) -> AsyncIterator[pb.ListPartitionsResponse]:
        """Streams the states of partitions in pages.

        A `brief` request gets the full state only of partitions with a pause, copy lag or a failing
        task. The others are listed first, in short form, as up to date.
        """
        if request.brief:
            up_to_date, views = self._manager.list_briefly(request.topic)
            for response in messages.up_to_date_pages(up_to_date):
                yield response
        else:
            views = self._manager.list_partitions(request.topic)
        for page in messages.view_pages(views):
            yield pb.ListPartitionsResponse(partitions=page)

    async def WatchPartitions(
        self, request: pb.WatchPartitionsRequest, context: Context
    ) -> AsyncIterator[pb.WatchPartitionsResponse]:
        changes = self._manager.watch_partitions(request.topic)
        async with aclosing(changes):
            async for views in changes:
                for page in messages.view_pages(views):
                    yield pb.WatchPartitionsResponse(partitions=page)

    async def RunTask(self, request: pb.RunTaskRequest, context: Context) -> pb.RunTaskResponse:
        """Runs a task or a scrub now, and returns as many of its actions as fit in one response."""
        tip, kind = messages.tip_of(request), messages.task_type_from_pb(request.type)
        if kind is TaskType.SCRUB:
            deep, heal = messages.scrub_options_from_pb(request)
            gaps = [range(gap.start_offset, gap.end_offset) for gap in request.gaps]
            outcome = await self._manager.scrub(
                tip, deep=deep, heal=heal, discard_lost=request.discard_lost, gaps=gaps
            )
        else:
            outcome = await self._manager.run_task(tip, kind, dry_run=request.dry_run)
        actions = first_that_fit(map(messages.action_to_pb, outcome.actions))
        return pb.RunTaskResponse(
            actions=actions, more=outcome.more_work or len(actions) < len(outcome.actions)
        )

    async def Explain(self, request: pb.ExplainRequest, context: Context) -> pb.ExplainResponse:
        tip = messages.tip_of(request)
        offset = request.offset if request.HasField("offset") else None
        segment_id = None
        if request.HasField("segment_id"):
            segment_id = convert.uuid_from_pb(request.segment_id, "segment_id")
        explanations = await self._manager.explain(tip, offset=offset, segment_id=segment_id)
        return pb.ExplainResponse(
            explanations=[explanation_to_pb(explanation) for explanation in explanations]
        )

    async def PauseTasks(
        self, request: pb.PauseTasksRequest, context: Context
    ) -> pb.PauseTasksResponse:
        durable = await self._manager.pause_tasks(
            convert.pause_targets_from_pb(request.partitions, request.topics),
            paused_by=request.paused_by,
            reason=request.reason,
        )
        return pb.PauseTasksResponse(durable=durable)

    async def ResumeTasks(
        self, request: pb.ResumeTasksRequest, context: Context
    ) -> pb.ResumeTasksResponse:
        durable = await self._manager.resume_tasks(
            convert.pause_targets_from_pb(request.partitions, request.topics)
        )
        return pb.ResumeTasksResponse(durable=durable)

    def _time_left_s(self, context: Context) -> float:
        """Time available for retries, leaving enough to report the last error."""
        remaining_s = context.time_remaining()
        return self._default_timeout_s if remaining_s is None else remaining_s * _SHARE_FOR_RETRIES
