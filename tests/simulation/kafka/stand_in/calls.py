"""The plugin's connections to the storage and metadata services."""

import asyncio
import struct
from contextlib import suppress

import grpc.aio
from aquifer.common.v1 import segment_pb2
from aquifer.metadata.v1 import remote_log_metadata_service_pb2 as metadata_pb
from aquifer.metadata.v1.kafka_cluster_service_pb2 import (
    ClaimKafkaTopicsRequest,
    RecordEmptyTransactionIndexesRequest,
)
from aquifer.metadata.v1.kafka_cluster_service_pb2_grpc import KafkaClusterServiceStub
from aquifer.metadata.v1.remote_log_metadata_service_pb2_grpc import RemoteLogMetadataServiceStub
from aquifer.metadata.v1.segment_watch_service_pb2_grpc import SegmentWatchServiceStub
from aquifer.storage.v1 import remote_storage_service_pb2 as storage_pb
from aquifer.storage.v1.remote_storage_service_pb2_grpc import RemoteStorageServiceStub
from aquifer_core.formats.batches.checksum import crc32c
from aquifer_core.formats.log_dir.checkpoint import format_checkpoint
from aquifer_core.formats.log_dir.producer_snapshot import encode_snapshot
from grpc import StatusCode
from grpc.aio import EOF, AioRpcError

from simulation.kafka.stand_in.log import now_ms

COPYING = segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_STARTED
COPIED = segment_pb2.REMOTE_LOG_SEGMENT_STATE_COPY_SEGMENT_FINISHED
DELETING = segment_pb2.REMOTE_LOG_SEGMENT_STATE_DELETE_SEGMENT_STARTED
DELETED = segment_pb2.REMOTE_LOG_SEGMENT_STATE_DELETE_SEGMENT_FINISHED
FAILURES = (AioRpcError, TimeoutError)
DEADLINE_S = 30
_BACKOFFS_S = (0.05, 0.1, 0.2, 0.4)
_POSITION = "aquifer-database-position"


async def _responses(call):
    found = []
    while (response := await call.read()) is not EOF:
        found.append(response)
    return found


class Calls:
    """The calls of one broker. `claimed` has the ids of the topics that it has claimed for its cluster."""

    def __init__(self, controller, broker_id, metadata, storage):
        self.cluster_id, self.broker_id, self.claimed = controller.cluster_id, broker_id, set()
        self.is_outdated = broker_id in controller.outdated
        self._files = controller.files[broker_id]
        self._channels = [grpc.aio.insecure_channel(each) for each in (metadata, storage)]
        self.clusters = KafkaClusterServiceStub(self._channels[0])
        self._segments = RemoteLogMetadataServiceStub(self._channels[0])
        self._watches = SegmentWatchServiceStub(self._channels[0])
        self._storage = RemoteStorageServiceStub(self._channels[1])

    async def close(self):
        for channel in self._channels:
            await channel.close()

    def watch(self):
        return self._watches.WatchSegments(metadata=self._headers())

    async def ask(self, method, request):
        """Makes a unary call of the metadata service, and repeats it while that is unavailable."""
        for backoff_s in _BACKOFFS_S:
            try:
                return await self._attempt(method, request)
            except AioRpcError as error:
                if error.code() not in (StatusCode.UNAVAILABLE, StatusCode.ABORTED):
                    raise
            await asyncio.sleep(backoff_s)
        return await self._attempt(method, request)

    async def claim(self, topic_ids):
        if missing := sorted(set(topic_ids) - self.claimed):
            request = ClaimKafkaTopicsRequest(cluster_id=self.cluster_id, topic_ids=missing)
            assert not (await self.ask(self.clusters.ClaimKafkaTopics, request)).other_owners
            self.claimed.update(missing)

    async def add(self, segment):
        await self.claim([segment.segment_id.topic_id_partition.topic_id])
        request = metadata_pb.AddRemoteLogSegmentMetadataRequest(metadata=segment)
        await self.ask(self._segments.AddRemoteLogSegmentMetadata, request)

    async def update(self, segment, state, reason=""):
        await self.claim([segment.segment_id.topic_id_partition.topic_id])
        update = self._event(state, reason) | {"segment_id": segment.segment_id}
        if segment.HasField("custom_metadata"):
            update["custom_metadata"] = segment.custom_metadata
        request = metadata_pb.UpdateRemoteLogSegmentMetadataRequest(update=update)
        await self.ask(self._segments.UpdateRemoteLogSegmentMetadata, request)

    async def record_empty_index(self, segment):
        """The plugin does not repeat this after a failure."""
        ids = [segment.segment_id.id]
        request = RecordEmptyTransactionIndexesRequest(cluster_id=self.cluster_id, segment_ids=ids)
        with suppress(*FAILURES):
            await self.ask(self.clusters.RecordEmptyTransactionIndexes, request)

    async def update_all(self, segments, state, reason, leader_epoch=None):
        """Records a step of a partition's deletion in one call, or one by one if the service declines that."""
        if segments[1:] or leader_epoch is not None:
            request = metadata_pb.RecordSegmentDeletionsRequest(
                topic_id_partition=segments[0].segment_id.topic_id_partition,
                segment_ids=[each.segment_id.id for each in segments],
                kafka_leader_epoch=leader_epoch,
                **self._event(state, reason),
            )
            if (await self.ask(self._segments.RecordSegmentDeletions, request)).is_recorded:
                return
        for segment in segments:
            await self.update(segment, state, reason)

    async def list(self, partition):
        await self.claim([partition.id.topic_id])
        request = metadata_pb.ListRemoteLogSegmentsRequest(topic_id_partition=partition.id)
        call = self._segments.ListRemoteLogSegments(
            request, timeout=DEADLINE_S, metadata=self._headers()
        )
        return [each for page in await _responses(call) for each in page.segments]

    async def upload(self, segment, data, epochs):
        """Copies a segment, and gives it the custom metadata of the response.

        It is too small for an entry in the offset index.
        """
        last = segment.end_offset - segment.start_offset
        lines = (f"{epoch} {start}" for epoch, start in epochs.items())
        parts = {
            "SEGMENT_PART_OFFSET_INDEX": b"",
            "SEGMENT_PART_TIME_INDEX": struct.pack(">qi", segment.max_timestamp_ms, last),
            "SEGMENT_PART_PRODUCER_SNAPSHOT": encode_snapshot([]),
            "SEGMENT_PART_LEADER_EPOCHS": format_checkpoint(lines),
            "SEGMENT_PART_SEGMENT": data,
        }
        sizes = [{"part": name, "size_bytes": len(part)} for name, part in parts.items()]
        request = storage_pb.CopyLogSegmentDataRequest
        call = self._storage.CopyLogSegmentData(timeout=DEADLINE_S)
        with suppress(asyncio.InvalidStateError):  # The call's status says why it has ended.
            await call.write(request(spec={"metadata": segment, "parts": sizes}))
            for name, part in parts.items():
                if part:
                    chunk = {"part": name, "data": part, "crc32c": crc32c(part)}
                    await call.write(request(chunk=chunk))
            await call.write(request(finish={}))
            await call.done_writing()
        if (response := await call).HasField("custom_metadata"):
            segment.custom_metadata = response.custom_metadata

    async def download(self, segment):
        request = storage_pb.FetchLogSegmentRequest(metadata=segment)
        pieces = await _responses(self._storage.FetchLogSegment(request, timeout=DEADLINE_S))
        return b"".join(each.data for each in pieces)

    async def delete(self, segment):
        request = storage_pb.DeleteLogSegmentDataRequest(metadata=segment)
        try:
            await self._storage.DeleteLogSegmentData(request, timeout=DEADLINE_S)
        except AioRpcError as error:
            if error.code() is not StatusCode.NOT_FOUND:
                raise

    def _event(self, state, reason):
        who = {"broker_id": self.broker_id, "event_timestamp_ms": now_ms()}
        return who | {"state": state, "reason": reason}

    def _headers(self):
        position = self._files.database_position
        return ((_POSITION, position),) if position else ()

    async def _attempt(self, method, request):
        call = method(request, timeout=DEADLINE_S, metadata=self._headers())
        response = await call
        seen = (await call.trailing_metadata()).get(_POSITION) or ""
        self._files.database_position = max(self._files.database_position, seen)
        return response
