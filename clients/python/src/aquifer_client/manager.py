"""Client for inspecting and controlling tiering and for reading remote records."""

# Lets `inspect.signature` read annotations whose names only type checkers import.
from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Collection, Mapping, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Self

from aquifer.manager.v1 import remote_log_manager_service_pb2 as pb
from aquifer_core.errors import InternalError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_core.segment import IsolationLevel
from aquifer_rpc import convert
from aquifer_rpc.channel import Channel, connect
from aquifer_rpc.client.calls import FOREVER

from aquifer_client.manager_values import (
    PartitionState,
    RemoteFetchPlan,
    TaskAction,
    TaskType,
    action_from_pb,
    partition_state_from_pb,
    plan_view,
)
from aquifer_client.services.manager import FoundOffset, ManagerServiceClient, RemoteRead

if TYPE_CHECKING:
    from aquifer_rpc.settings import GrpcClientSettings

_RUN_DEADLINE_S = 600.0


class RemoteLogManagerClient:
    """Client of one manager or its replicas; an async context manager.

    Broker-only RPCs (registration, leadership, configs) are not exposed. Every method raises the
    errors listed in the .proto file, and `UnavailableError` if no manager responds.
    """

    def __init__(self, channel: Channel) -> None:
        """Takes ownership of the channel."""
        self._service = ManagerServiceClient(channel)

    @classmethod
    def connect(
        cls, endpoints: str | Sequence[str], *, settings: GrpcClientSettings | None = None
    ) -> Self:
        """A client of the managers at `host:port`, several as a list or separated by commas."""
        return cls(connect(endpoints, settings=settings))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the channel; idempotent."""
        await self._service.channel.close()

    async def describe_partition(self, topic_id_partition: TopicIdPartition) -> PartitionState:
        """State of one partition.

        Raises:
            RemoteResourceNotFoundError: not registered with this manager.
        """
        answer = await self._service.describe_partition(
            topic_id_partition=convert.tip_to_pb(topic_id_partition)
        )
        return partition_state_from_pb(answer.partition)

    async def list_partitions(self, topic: str = "") -> AsyncIterator[PartitionState]:
        """All partitions registered with the manager, optionally only those of `topic`."""
        async with aclosing(self._service.partition_states(topic)) as states:
            async for state in states:
                yield partition_state_from_pb(state)

    async def watch_partitions(self, topic: str = "") -> AsyncIterator[PartitionState]:
        """Yields all partitions, then each change, indefinitely. Raises if the watch fails."""
        async with self._service.watch_partitions.within(FOREVER).open(topic=topic) as pages:
            async for page in pages:
                for partition in page.partitions:
                    yield partition_state_from_pb(partition)

    async def run_task(
        self,
        topic_id_partition: TopicIdPartition,
        task: TaskType,
        *,
        dry_run: bool = False,
        deadline_s: float = _RUN_DEADLINE_S,
    ) -> tuple[TaskAction, ...]:
        """Runs a task now, waits for it and returns its actions. Not retried.

        Args:
            topic_id_partition: the partition.
            task: the task type.
            dry_run: report the actions without applying them; for expiration and scrubs.
            deadline_s: how long the run may take.

        Raises:
            RemoteResourceNotFoundError: not registered with this manager.
            AquiferError: the run failed.
        """
        answer = await self._service.run_task.within(deadline_s)(
            topic_id_partition=convert.tip_to_pb(topic_id_partition),
            type=pb.TaskType.ValueType(task),
            dry_run=dry_run,
        )
        return tuple(map(action_from_pb, answer.actions))

    async def pause_tasks(
        self,
        partitions: Collection[TopicIdPartition] = (),
        topics: Collection[str] = (),
        *,
        paused_by: str = "",
        reason: str = "",
    ) -> bool:
        """Stops copies and expirations until they are resumed; runs in flight complete. Idempotent.

        Args:
            partitions: partitions to pause.
            topics: names of whole topics to pause.
            paused_by: human-readable name of the requester.
            reason: free text stored with the pause.

        Returns:
            True if the pause is stored in metadata, and so applies to all managers and survives
                restarts; False if it is only in one manager's memory.
        """
        return await self._service.pause([*partitions, *topics], paused_by, reason)

    async def resume_tasks(
        self, partitions: Collection[TopicIdPartition] = (), topics: Collection[str] = ()
    ) -> bool:
        """Ends a pause. Idempotent. Returns whether the change is durable, like `pause_tasks`."""
        return await self._service.resume([*partitions, *topics])

    async def plan_fetch(
        self,
        topic_id_partition: TopicIdPartition,
        *,
        leader_epoch: int,
        fetch_offset: int,
        max_bytes: int,
        lineage: Mapping[int, int],
        min_one_batch: bool = True,
        isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
    ) -> RemoteFetchPlan:
        """Returns which segment and range a `fetch` with these arguments would read, without the data.

        Args:
            leader_epoch: the epoch in `lineage` that holds `fetch_offset`.
            lineage: the start offset of each of the leader's epochs.
            min_one_batch: include the first batch even if it exceeds `max_bytes`.

        Raises:
            OffsetOutOfRangeError: the offset is not remote.
            RemoteResourceNotFoundError: the segment was deleted meanwhile.
            QuotaExceededError: retry after `retry_after_ms`.
        """
        read = RemoteRead(
            topic_id_partition,
            leader_epoch,
            fetch_offset,
            max_bytes,
            min_one_batch,
            isolation,
            lineage,
        )
        return plan_view(await self._service.plan_fetch(read))

    async def fetch(
        self,
        topic_id_partition: TopicIdPartition,
        *,
        leader_epoch: int,
        fetch_offset: int,
        max_bytes: int,
        lineage: Mapping[int, int],
        min_one_batch: bool = True,
        isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
    ) -> AsyncGenerator[bytes]:
        """Yields remote record batches, starting with the one that contains the offset. A batch may span pieces.

        Args:
            topic_id_partition: the partition.
            leader_epoch: the epoch in `lineage` that holds `fetch_offset`.
            fetch_offset: first offset wanted.
            max_bytes: maximum bytes to return.
            lineage: the start offset of each of the leader's epochs.
            min_one_batch: return the first batch even when it is larger.
            isolation: the isolation level. Aborted records are returned at either level.

        Raises:
            OffsetOutOfRangeError: the offset is not remote.
            RemoteResourceNotFoundError: the segment was deleted meanwhile.
            QuotaExceededError: retry after `retry_after_ms`.
            CorruptDataError: stored bytes are corrupt.
        """
        read = RemoteRead(
            topic_id_partition,
            leader_epoch,
            fetch_offset,
            max_bytes,
            min_one_batch,
            isolation,
            lineage,
        )
        async with aclosing(self._service.fetch(read)) as pieces:
            if not isinstance(await anext(pieces, None), FetchPlan):
                raise InternalError("the first message of a fetch is not its plan")
            async for piece in pieces:
                if not isinstance(piece, FetchPlan):
                    yield bytes(piece)

    async def find_offset_for_timestamp(
        self,
        topic_id_partition: TopicIdPartition,
        *,
        lineage: Mapping[int, int],
        timestamp_ms: int,
        log_start_offset: int,
        local_log_start_offset: int,
    ) -> FoundOffset | None:
        """Returns the first remote record at or after a timestamp, or None if the local log must be searched.

        `lineage` has the start offset of each of the leader's epochs.

        Raises:
            QuotaExceededError: the reader queue is full; retry after `retry_after_ms`.
        """
        return await self._service.find_offset(
            topic_id_partition,
            lineage,
            timestamp_ms,
            log_start_offset=log_start_offset,
            local_log_start_offset=local_log_start_offset,
        )
