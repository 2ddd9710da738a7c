"""gRPC adapter of SegmentWatchService."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Iterator
from typing import Final

from aquifer.metadata.v1 import segment_watch_service_pb2 as pb
from aquifer.metadata.v1.segment_watch_service_pb2_grpc import SegmentWatchServiceServicer
from aquifer_core.bounds.services import WATCH_REQUEST, check_topic_names
from aquifer_core.errors import InvalidRequestError, PreconditionError
from aquifer_core.ids import TopicIdPartition
from aquifer_rpc import convert
from aquifer_rpc.server.response_size import DEFAULT_MESSAGE_BYTES

from aquifer_metadata.domain import segment_watch
from aquifer_metadata.domain.metadata_topic import SegmentOwnership

_RESPONSE_BYTES: Final = 1 << 20
_MAX_UPDATE_BYTES: Final = DEFAULT_MESSAGE_BYTES - 1024
_MAX_ERROR_LENGTH: Final = 500


class SegmentWatchServicer(SegmentWatchServiceServicer):
    """Serves `SegmentWatches`. `DatabaseGuard` adds the history to each response, once it has checked the database."""

    def __init__(self, watches: segment_watch.SegmentWatches, ownership: SegmentOwnership) -> None:
        self._watches = watches
        self._ownership = ownership

    async def WatchSegments(
        self, requests: AsyncIterator[pb.WatchSegmentsRequest], context: object
    ) -> AsyncIterator[pb.WatchSegmentsResponse]:
        async with self._watches.open() as watch:
            # One request is read ahead, and none while a response waits, so a caller that does not
            # read cannot pile up work.
            incoming, has_begun = _next_request(requests, watch), False
            try:
                while True:
                    await watch.wait()
                    updates, is_asked = [], incoming.done()
                    if is_asked:
                        if (request := incoming.result()) is None:
                            if has_begun:
                                return
                            raise InvalidRequestError("the call has no request")
                        updates = await self._apply(request, watch)
                        incoming, has_begun = _next_request(requests, watch), True
                    updates += await watch.read()
                    if updates or is_asked:
                        for response in _responses(updates, watch):
                            yield response
            finally:
                if not incoming.cancel() and not incoming.cancelled():
                    incoming.exception()

    async def _apply(
        self, request: pb.WatchSegmentsRequest, watch: segment_watch.SegmentWatch
    ) -> list[segment_watch.PartitionUpdate]:
        """Changes the set of partitions, and returns the errors of those that are refused."""
        added = [partition.id for topic in request.added for partition in topic.partitions]
        WATCH_REQUEST.check(max(len(added), len(request.added)) + len(request.removed))
        for watch_id in request.removed:
            watch.remove(watch_id)
        if len(set(added)) < len(added) or any(watch_id in watch for watch_id in added):
            raise InvalidRequestError("the id of an added partition is in use; choose a new one")
        refused = []
        for topic in request.added:
            try:
                await self._add(topic, watch)
            except (InvalidRequestError, PreconditionError) as error:
                refused += [
                    segment_watch.PartitionUpdate(partition.id, error=error.message)
                    for partition in topic.partitions
                    if partition.id not in watch
                ]
        return refused

    async def _add(self, topic: pb.WatchedTopic, watch: segment_watch.SegmentWatch) -> None:
        check_topic_names(topic.name)
        topic_id, name = convert.uuid_from_pb(topic.topic_id, "topic_id"), topic.name
        await self._ownership.check([TopicIdPartition(topic_id, name, 0)], write=False)
        for partition in topic.partitions:
            tip = TopicIdPartition(topic_id, name, partition.partition)
            watch.add(partition.id, tip, _cursor(partition))


def _next_request(
    requests: AsyncIterator[pb.WatchSegmentsRequest], watch: segment_watch.SegmentWatch
) -> asyncio.Task[pb.WatchSegmentsRequest | None]:
    async def receive() -> pb.WatchSegmentsRequest | None:
        return await anext(requests, None)

    task = asyncio.create_task(receive())
    task.add_done_callback(lambda _: watch.wake())
    return task


def _cursor(partition: pb.WatchedPartition) -> segment_watch.Cursor | None:
    if not partition.HasField("cursor"):
        return None
    cursor = partition.cursor
    is_loading = cursor.HasField("loaded_version")
    return segment_watch.Cursor(cursor.version, cursor.loaded_version if is_loading else None)


def _responses(
    updates: Iterable[segment_watch.PartitionUpdate], watch: segment_watch.SegmentWatch
) -> Iterator[pb.WatchSegmentsResponse]:
    """Packs updates into at least one response. A partition with a segment that fits no response is removed."""
    response, size_bytes = pb.WatchSegmentsResponse(), 0
    for update in updates:
        for part in _parts(update):
            if (part_bytes := part.ByteSize()) > _MAX_UPDATE_BYTES:
                watch.remove(update.id)
                error = f"the metadata of a segment has {part_bytes} bytes, and fits no response"
                response.updates.add(id=update.id, error=error)
                break
            if size_bytes and size_bytes + part_bytes > _RESPONSE_BYTES:
                yield response
                response, size_bytes = pb.WatchSegmentsResponse(), 0
            response.updates.append(part)
            size_bytes += part_bytes
    yield response


def _parts(update: segment_watch.PartitionUpdate) -> Iterator[pb.PartitionUpdate]:
    """Converts an update, in several messages if it is large. Only the last one moves the cursor."""
    part, size_bytes = pb.PartitionUpdate(id=update.id, reset=update.reset), 0
    for change in map(convert.partition_change_to_pb, update.changes):
        change_bytes = change.ByteSize()
        if size_bytes and size_bytes + change_bytes > _RESPONSE_BYTES:
            yield part
            part, size_bytes = pb.PartitionUpdate(id=update.id), 0
        part.changes.append(change)
        size_bytes += change_bytes
    for leader_epoch, offset in update.highest_offsets:
        part.highest_offsets.add(leader_epoch=leader_epoch, offset=offset)
    if update.cursor is not None:
        part.cursor.SetInParent()
        part.cursor.version = update.cursor.version
        if update.cursor.loaded_version is not None:
            part.cursor.loaded_version = update.cursor.loaded_version
    part.caught_up, part.error = update.caught_up, update.error[:_MAX_ERROR_LENGTH]
    yield part
