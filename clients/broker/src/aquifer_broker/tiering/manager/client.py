"""A broker's registration with a manager, its announcements and its reads."""

from collections.abc import AsyncGenerator, Collection, Sequence
from dataclasses import dataclass
from typing import Final

from aquifer.manager.v1 import remote_log_manager_service_pb2 as pb
from aquifer.manager.v1.wal_manager_service_pb2 import RegisterWalFileRequest
from aquifer_client.services.calls import Unary
from aquifer_client.services.manager import ManagerServiceClient, RemoteRead, affinity_of
from aquifer_core.cluster_metadata.wal import WalFile, WalFileId
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.remote_log.fetch_plan import FetchPlan
from aquifer_core.remote_log.partition_role import PartitionRole, TopicConfig
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_rpc import convert
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert import wal as wal_convert
from aquifer_rpc.convert.manager import role_to_pb, topic_config_to_pb

from aquifer_broker.log.values import TimestampAndOffset
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch

_CALL_DEADLINE_S: Final = 5.0
_DISCARD_DEADLINE_S: Final = 60.0
# A segment of 1 GiB may have to pass a rate limit.
_COPY_DEADLINE_S: Final = 3600.0
_NOWHERE: Final = "-"


@dataclass(frozen=True, slots=True, kw_only=True)
class Registration:
    """A registration with one incarnation of a manager."""

    lease_ms: int
    manager_incarnation: str


class ManagerClient:
    """A broker's client of the manager. Methods raise the manager's errors, or `UnavailableError`.

    The manager may run as several replicas. A broker's announcements stick to one available
    replica, and the broker *has moved* if that is not the replica that it registered with. A
    partition's reads also stick to one replica, to use its index cache.
    """

    def __init__(
        self,
        channel: Channel,
        *,
        broker_id: int,
        incarnation: KafkaUuid,
        uses_metadata_topic: bool = False,
        reads: Channel | None = None,
    ) -> None:
        """`reads` is an optional second channel to the same manager replicas, for reads only.

        With it, a read that times out does not move the broker's announcements to another replica.
        """
        reads = reads or channel
        self._manager = ManagerServiceClient(channel)
        self._reads = ManagerServiceClient(reads)
        self._broker_id = broker_id
        self._uses_metadata_topic = uses_metadata_topic
        self.incarnation = str(incarnation)
        self._affinity = f"broker {broker_id}".encode()  # The key by which a replica is chosen.
        self._channel = channel
        # The address of the replica that got the last registration; empty before the first one.
        self._registered_at = ""

    @property
    def has_moved(self) -> bool:
        """Whether announcements have gone, or would go, to another replica than the last registration did."""
        return self._registered_at not in ("", self._channel.address_for(self._affinity))

    async def register(
        self, broker_log_address: str, copy_bytes_per_second: int | None = None
    ) -> Registration:
        """Registers this broker with the manager. Idempotent.

        If the broker has moved to another manager replica, the broker takes a new incarnation id.
        The new id makes a manager drop the roles and settings that it knew for this broker.
        """
        if self.has_moved:
            self.incarnation = str(KafkaUuid.random())
        self._registered_at = self._channel.address_for(self._affinity)
        answer = await self._call(
            self._manager.register_broker,
            pb.RegisterBrokerRequest(
                broker_id=self._broker_id,
                incarnation=self.incarnation,
                broker_log_address=broker_log_address,
                uses_metadata_topic=self._uses_metadata_topic,
                copy_max_bytes_per_second=copy_bytes_per_second or 0,
            ),
        )
        return Registration(
            lease_ms=answer.lease_ms,
            manager_incarnation=answer.manager_incarnation,
        )

    async def heartbeat(
        self, rolled: Collection[TopicIdPartition], copy_bytes_per_second: int | None = None
    ) -> int:
        """Renews the registration and returns the lease in ms.

        Raises:
            RemoteResourceNotFoundError: (BROKER_NOT_FOUND) not registered; register and announce everything again.
        """
        answer = await self._call(
            self._manager.heartbeat,
            pb.HeartbeatRequest(
                broker_id=self._broker_id,
                incarnation=self.incarnation,
                rolled=[convert.tip_to_pb(tip) for tip in rolled],
                copy_max_bytes_per_second=copy_bytes_per_second or 0,
            ),
        )
        return answer.lease_ms

    async def announce(self, roles: Sequence[PartitionRole]) -> None:
        """Announce the partitions that this broker leads and follows. Idempotent.

        Raises:
            RemoteResourceNotFoundError: (BROKER_NOT_FOUND) This broker must register again.
        """
        await self._call(
            self._manager.on_leadership_change,
            pb.OnLeadershipChangeRequest(
                broker_id=self._broker_id,
                incarnation=self.incarnation,
                leaders=[role_to_pb(role) for role in roles if role.is_leader],
                followers=[role_to_pb(role) for role in roles if not role.is_leader],
            ),
        )

    async def change_configs(self, configs: dict[KafkaUuid, TopicConfig]) -> None:
        """Announce changed topic settings. Idempotent."""
        await self._call(
            self._manager.on_topic_config_change,
            pb.OnTopicConfigChangeRequest(
                topics=[
                    pb.TopicConfigChange(topic_id=str(topic_id), config=topic_config_to_pb(config))
                    for topic_id, config in configs.items()
                ]
            ),
        )

    async def stop(self, partitions: Collection[TopicIdPartition], *, delete_remote: bool) -> None:
        """Announce that partitions have left this broker. Idempotent."""
        await self._call(
            self._manager.stop_partitions,
            pb.StopPartitionsRequest(
                broker_id=self._broker_id,
                partitions=[convert.tip_to_pb(tip) for tip in partitions],
                delete_remote=delete_remote,
            ),
        )

    async def delete_records(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, log_start_offset: int
    ) -> None:
        """Announce a new log start offset. Idempotent."""
        await self._call(
            self._manager.delete_records,
            pb.DeleteRecordsRequest(
                topic_id_partition=convert.tip_to_pb(topic_id_partition),
                leader_epoch=leader_epoch,
                log_start_offset=log_start_offset,
            ),
        )

    async def copy_again(
        self, topic_id_partition: TopicIdPartition, leader_epoch: int, base_offset: int
    ) -> None:
        """Has a rolled segment copied under a new id, and waits for that."""
        await self._call(
            self._manager.copy_segment_again,
            pb.CopySegmentAgainRequest(
                topic_id_partition=convert.tip_to_pb(topic_id_partition),
                leader_epoch=leader_epoch,
                base_offset=base_offset,
            ),
            _COPY_DEADLINE_S,
        )

    async def discard(self, segment: RemoteLogSegmentMetadata, leader_epoch: int) -> None:
        """Has a remote segment deleted, and waits for that. Idempotent."""
        await self._call(
            self._manager.discard_segment,
            pb.DiscardSegmentRequest(
                metadata=convert.segment_metadata_to_pb(segment), leader_epoch=leader_epoch
            ),
            _DISCARD_DEADLINE_S,
        )

    async def register_wal_file(
        self, file: WalFileId, size_bytes: int, partitions: Sequence[TopicIdPartition]
    ) -> None:
        """Announce an uploaded WAL file with every partition in it. Idempotent."""
        uploaded = WalFile(id=file, size_bytes=size_bytes, partitions=tuple(partitions))
        await self._call(
            self._manager.register_wal_file,
            RegisterWalFileRequest(file=wal_convert.file_to_pb(uploaded)),
        )

    async def _call[Req, Res](
        self,
        call: Unary[..., Req, Res],
        request: Req,
        deadline_s: float = _CALL_DEADLINE_S,
    ) -> Res:
        """Sends a request to the manager replica that this broker's announcements go to, without retry."""
        if self.has_moved:
            # The replica that this broker registered with misses this call, so the broker must
            # register again. `_NOWHERE` matches no address, and so keeps `has_moved` true even if
            # that replica is soon back.
            self._registered_at = _NOWHERE
        return await call.within(deadline_s).retrying(False).routed_by(self._affinity).send(request)

    def fetch(
        self, request: RemoteFetch, deadline_s: float
    ) -> AsyncGenerator[FetchPlan | bytes | memoryview]:
        """Yields the plan, then pieces of record batches. Closing the iterator stops the read.

        Raises:
            OffsetOutOfRangeError, RemoteResourceNotFoundError, QuotaExceededError, UnavailableError, CorruptDataError.
        """
        return self._reads.fetch(_read_of(request), deadline_s=deadline_s, retry=False)

    async def plan_fetch(
        self, request: RemoteFetch, deadline_s: float, *, reach_bytes: int = 0, fresh: bool = False
    ) -> FetchPlan:
        """Asks for a fetch's plan without its records.

        Args:
            reach_bytes: bytes that a reusable plan should cover; 0 for a single-use plan.
            fresh: bypass caches, because an earlier plan named a missing segment.

        Raises:
            OffsetOutOfRangeError, RemoteResourceNotFoundError, QuotaExceededError, UnavailableError.
        """
        return await self._reads.plan_fetch(
            _read_of(request),
            deadline_s=deadline_s,
            retry=False,
            reach_bytes=reach_bytes,
            fresh=fresh,
        )

    async def find_offset(
        self,
        topic_id_partition: TopicIdPartition,
        lineage: dict[int, int],
        timestamp_ms: int,
        *,
        log_start_offset: int,
        local_log_start_offset: int,
        deadline_s: float,
    ) -> TimestampAndOffset | None:
        """Returns the first remote record at or after a time, or None if no such record is remote."""
        found = await self._reads.find_offset(
            topic_id_partition,
            lineage,
            timestamp_ms,
            log_start_offset=log_start_offset,
            local_log_start_offset=local_log_start_offset,
            deadline_s=deadline_s,
            affinity=affinity_of(topic_id_partition),
        )
        if found is None:
            return None
        return TimestampAndOffset(
            timestamp_ms=found.timestamp_ms, offset=found.offset, leader_epoch=found.leader_epoch
        )


def _read_of(request: RemoteFetch) -> RemoteRead:
    return RemoteRead(
        partition=request.topic_id_partition,
        leader_epoch=request.leader_epoch,
        fetch_offset=request.fetch_offset,
        max_bytes=request.max_bytes,
        min_one_batch=request.min_one_batch,
        isolation=request.isolation,
        lineage=dict(request.lineage),
        local_log_start_offset=request.local_log_start_offset,
    )
