"""gRPC adapter of SegmentWatchService, which streams changes of partitions' remote segments.

One call watches many partitions, each under an id that the caller chooses. A partition's *cursor*
says how much of it the caller has received.
"""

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
        """Streams the changes of the watched partitions, until the caller ends its stream of requests.

        Each request adds or removes partitions, and gets at least one response, which may be empty.
        """
        async with self._watches.open() as watch:
            # The task `next_request` reads one request ahead. No further request is read until the
            # responses have been sent, so a caller that does not read them cannot pile up work.
            next_request = _next_request(requests, watch)
            had_request = False
            try:
                while True:
                    await watch.wait()  # The arrival of a request also ends this wait.
                    updates: list[segment_watch.PartitionUpdate] = []
                    has_new_request = next_request.done()
                    if has_new_request:
                        request = next_request.result()
                        if request is None:  # The caller has ended its stream.
                            if had_request:
                                return
                            raise InvalidRequestError("the call has no request")
                        updates = await self._apply(request, watch)
                        next_request = _next_request(requests, watch)
                        had_request = True
                    updates += await watch.read()
                    if updates or has_new_request:
                        for response in _responses(updates, watch):
                            yield response
            finally:
                # If the task has already ended, retrieve its error, so that asyncio does not log it.
                if not next_request.cancel() and not next_request.cancelled():
                    next_request.exception()

    async def _apply(
        self, request: pb.WatchSegmentsRequest, watch: segment_watch.SegmentWatch
    ) -> list[segment_watch.PartitionUpdate]:
        """Removes and adds the partitions that a request names.

        Returns an update with an error for each partition that could not be added.
        """
        added = [partition.id for topic in request.added for partition in topic.partitions]
        # `request.added` lists topics. `max` makes topics without partitions count toward the limit.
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
                # The topic's partitions that were added before the error stay watched.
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
    """Starts a task that receives the next request, or None at the end, and then wakes the watch."""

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
    """Packs updates into responses of about `_RESPONSE_BYTES`, and yields at least one response.

    If the metadata of one segment fits no response, its partition gets an error and is removed from
    the watch.
    """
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
