"""The RemoteStorageManager over gRPC."""

from collections.abc import AsyncGenerator, AsyncIterator, Mapping, Sequence
from contextlib import aclosing

from aquifer.storage.v1 import remote_storage_service_pb2 as pb
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import RemoteStorageManager
from aquifer_core.segment import (
    CopyResult,
    IndexType,
    LogSegmentData,
    RemoteLogSegmentMetadata,
    StoredSegment,
    VerifyProgress,
)
from aquifer_rpc import convert
from aquifer_rpc.convert import storage as storage_convert
from aquifer_rpc.large_messages import WireChunk, decode_piece

from aquifer_client.connected import Connection, configured
from aquifer_client.segment_parts import (
    CopyMessage,
    checked_pieces,
    copy_messages,
    encode_copy_message,
    read_if_small,
    whole_copy,
)
from aquifer_client.services.calls import Stream
from aquifer_client.services.storage import StorageServiceClient


class GrpcRemoteStorageManager(RemoteStorageManager):
    """A RemoteStorageManager backed by the storage service.

    Calls for one segment go to the same endpoint while it is available (rendezvous hash of the
    segment id), so replica caches do not overlap. `aquifer_rpc` retries calls; a copy is retried
    only until a replica is connected.
    """

    def __init__(self) -> None:
        self._connection = Connection()
        self._made_client: StorageServiceClient | None = None

    async def configure(self, configs: Mapping[str, str]) -> None:
        """Connects; see `RemoteRoleConfig` for the keys.

        Raises:
            InvalidConfigurationError: the properties are invalid, or it is already configured.
        """
        self._made_client = StorageServiceClient(self._connection.open(configs))

    async def copy_log_segment_data(
        self, metadata: RemoteLogSegmentMetadata, data: LogSegmentData
    ) -> CopyResult:
        """Uploads a segment's log and indexes to the storage service, and returns the result.

        A small segment is sent as one message, and any other as a stream. Bytes are read from the
        source no faster than the service takes them.
        """
        deadline_s = self._connection.config.stream_deadline_s
        copy = self._storage.copy_log_segment_data.encoded_by(encode_copy_message)
        upload = copy.within(deadline_s).routed_by(_affinity(metadata))
        async with aclosing(copy_messages(metadata, data)) as messages:

            async def followed_by_rest(first: Sequence[CopyMessage]) -> AsyncIterator[CopyMessage]:
                for message in first:
                    yield message
                async for message in messages:
                    yield message

            # `already_read` takes one of three forms:
            # - For a large segment it is empty, and all messages are streamed.
            # - For a small segment it has all messages, up to the finish message. They are joined
            #   into one.
            # - For a log that is longer than its declared size, it ends with a chunk of the log.
            #   The messages are streamed, and the service refuses the copy.
            already_read = await read_if_small(data, messages, deadline_s)
            is_complete = bool(already_read) and not isinstance(already_read[-1], WireChunk)
            first = [whole_copy(already_read)] if is_complete else already_read
            return storage_convert.copy_result_from_pb(await upload.send(followed_by_rest(first)))

    async def fetch_log_segment(
        self,
        metadata: RemoteLogSegmentMetadata,
        start_position: int,
        end_position: int | None = None,
    ) -> AsyncIterator[bytes | memoryview]:
        request = pb.FetchLogSegmentRequest(
            metadata=convert.segment_metadata_to_pb(metadata),
            start_position=start_position,
            end_position=end_position,
        )
        deadline_s = self._connection.config.stream_deadline_s
        fetch = self._storage.fetch_log_segment.within(deadline_s)
        # `_pieces` sends the request, and checks the CRC and the position of each response.
        pieces = _pieces(fetch, request, metadata, start_position)
        async with aclosing(pieces) as contents:
            async for content in contents:
                yield content

    async def fetch_records(
        self,
        metadata: RemoteLogSegmentMetadata,
        fetch_offset: int,
        max_bytes: int,
        *,
        min_one_batch: bool = True,
        next_segment: RemoteLogSegmentMetadata | None = None,
    ) -> AsyncIterator[bytes | memoryview]:
        request = pb.FetchRecordsRequest(
            metadata=convert.segment_metadata_to_pb(metadata),
            fetch_offset=fetch_offset,
            max_bytes=max_bytes,
            min_one_batch=min_one_batch,
            next_segment=None
            if next_segment is None
            else convert.segment_metadata_to_pb(next_segment),
        )
        deadline_s = self._connection.config.stream_deadline_s
        fetch = self._storage.fetch_records.within(deadline_s)
        # The service finds the byte position of `fetch_offset`, so any first position is accepted.
        async with aclosing(_pieces(fetch, request, metadata, start_position=None)) as contents:
            async for content in contents:
                yield content

    async def fetch_index(self, metadata: RemoteLogSegmentMetadata, index_type: IndexType) -> bytes:
        request = pb.FetchIndexRequest(
            metadata=convert.segment_metadata_to_pb(metadata),
            index_type=convert.index_type_to_pb(index_type),
        )
        async with aclosing(_pieces(self._storage.fetch_index, request, metadata, 0)) as contents:
            return b"".join([content async for content in contents])

    async def delete_log_segment_data(self, metadata: RemoteLogSegmentMetadata) -> None:
        await self._storage.delete_segment(metadata, _affinity(metadata))

    async def delete_remains(
        self, topic_id_partition: TopicIdPartition, *, superseded: bool = False
    ) -> None:
        """Erases the leftover objects of a partition from the store.

        By default, the partition's topic must be deleted for good, and all leftovers are erased.

        With `superseded`, the partition is live and compacted. Segment data is then erased only if
        it has no manifest and other segments hold its offsets.
        """
        request = pb.DeleteRemainsRequest(
            topic_id_partition=convert.tip_to_pb(topic_id_partition), superseded=superseded
        )
        deadline_s = self._connection.config.stream_deadline_s
        await self._storage.delete_remains.within(deadline_s).send(request)

    async def warm_segment(
        self,
        metadata: RemoteLogSegmentMetadata,
        start_position: int = 0,
        end_position: int | None = None,
    ) -> int:
        """Loads a byte range of a segment into the service's caches. Idempotent.

        If the range does not fit, only its beginning is loaded.

        Returns:
            Bytes of the log that are cached now.

        Raises:
            RemoteResourceNotFoundError: the segment is not in the store.
            CorruptSegmentError: stored bytes are corrupt.
        """
        request = pb.WarmSegmentRequest(
            metadata=convert.segment_metadata_to_pb(metadata),
            start_position=start_position,
            end_position=end_position,
        )
        deadline_s = self._connection.config.stream_deadline_s
        warm = self._storage.warm_segment.within(deadline_s).routed_by(_affinity(metadata))
        answers = warm.send(request)
        warmed_bytes = 0
        # Each answer reports the total so far, so the last answer is the result.
        async with aclosing(answers):
            async for answer in answers:
                warmed_bytes = answer.warmed_bytes
        return warmed_bytes

    async def rewrap_segment(
        self, metadata: RemoteLogSegmentMetadata
    ) -> tuple[str | None, str | None]:
        """Wraps the segment's data key with the active key of the service; no data moves. Idempotent.

        Returns:
            The previous and current key ids: equal if nothing changed, None if the segment is not
                encrypted.

        Raises:
            RemoteResourceNotFoundError: the segment is not in the store.
            PreconditionError: one of the keys is missing (ENCRYPTION_KEY_UNAVAILABLE).
        """
        answer = await self._storage.rewrap_segment.routed_by(_affinity(metadata))(
            metadata=convert.segment_metadata_to_pb(metadata)
        )
        previous = answer.previous_key_id if answer.HasField("previous_key_id") else None
        current = answer.key_id if answer.HasField("key_id") else None
        return previous, current

    async def describe_segment(self, metadata: RemoteLogSegmentMetadata) -> StoredSegment:
        return await self._storage.manifest(metadata, _affinity(metadata))

    async def verify_segment(
        self, metadata: RemoteLogSegmentMetadata
    ) -> AsyncIterator[VerifyProgress]:
        deadline_s = self._connection.config.stream_deadline_s
        verify = self._storage.verify_segment.within(deadline_s).routed_by(_affinity(metadata))
        async with verify.open(metadata=convert.segment_metadata_to_pb(metadata)) as answers:
            async for answer in answers:
                yield storage_convert.verify_progress_from_pb(answer)

    async def list_stored_segments(self, prefix: str = "") -> AsyncIterator[StoredSegment]:
        deadline_s = self._connection.config.stream_deadline_s
        async with aclosing(self._storage.stored_segments(prefix, deadline_s)) as segments:
            async for segment in segments:
                yield segment

    async def close(self) -> None:
        await self._connection.close()

    @property
    def _storage(self) -> StorageServiceClient:
        return configured(self._made_client)


def _pieces[Request, Response](
    fetch: Stream[..., Request, Response],
    request: Request,
    metadata: RemoteLogSegmentMetadata,
    start_position: int | None,
) -> AsyncGenerator[bytes | memoryview]:
    """Sends a fetch request to the segment's replica, and yields the bytes of each response.

    Each response's CRC and position are checked. The first must begin at `start_position`, unless
    that is None.
    """
    pieces = fetch.decoded_by(decode_piece).routed_by(_affinity(metadata)).send(request)
    return checked_pieces(pieces, str(metadata.segment_id.id), start_position)


def _affinity(metadata: RemoteLogSegmentMetadata) -> bytes:
    return metadata.segment_id.id.raw
