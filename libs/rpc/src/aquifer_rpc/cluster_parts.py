"""Reassembles cluster changes that were split to fit gRPC's message size limit."""

from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from itertools import groupby

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.topology import ClusterUpdate, TopicInfo
from aquifer_core.concurrency.time_slices import TimeSlices

from aquifer_rpc.convert.cluster import topic_from_pb, update_from_pb


def watch_request(
    from_version: int = 0, *, with_hidden: bool = False
) -> pb.WatchClusterMetadataRequest:
    """The request for a watch that is read with `whole_changes`. Its deltas may have partial topics."""
    return pb.WatchClusterMetadataRequest(
        from_version=from_version,
        accepts_parts=True,
        accepts_fragments=True,
        accepts_partial=True,
        accepts_hidden=with_hidden,
    )


async def decoded_update(
    change: pb.WatchClusterMetadataResponse, on_step: Callable[[], None] | None = None
) -> ClusterUpdate:
    """Converts a whole change with pauses, because 100,000 partitions take a second.

    `on_step` is called as it proceeds.
    """

    def convert(topic: pb.Topic) -> TopicInfo:
        if on_step is not None:
            on_step()
        return topic_from_pb(topic)

    content = change.snapshot if change.HasField("snapshot") else change.delta
    return update_from_pb(change, await TimeSlices().map(convert, content.topics))


async def whole_changes(
    parts: AsyncGenerator[pb.WatchClusterMetadataResponse],
    on_part: Callable[[], None] | None = None,
) -> AsyncGenerator[pb.WatchClusterMetadataResponse]:
    """Reassembles multi-part changes from a `watch_request`. Closing it closes the watch.

    An incomplete change is dropped if the stream fails; the caller resumes from the previous
    version. `on_part` is called for each part that does not end its change.
    """
    whole: pb.WatchClusterMetadataResponse | None = None
    fragments: list[bytes] = []
    async with aclosing(parts):
        async for part in parts:
            if whole is None:
                whole = part
            elif fragment := part.fragment:
                fragments.append(fragment)
            else:
                whole.MergeFromString(b"".join(fragments))
                fragments.clear()
                whole.MergeFrom(part)
            if not part.continues:
                yield _joined(whole)
                whole = None
            elif on_part is not None:
                on_part()


def _joined(whole: pb.WatchClusterMetadataResponse) -> pb.WatchClusterMetadataResponse:
    if whole.continues:
        whole.continues = False
        change = whole.snapshot if whole.HasField("snapshot") else whole.delta
        topics = list(_joined_topics(change.topics))
        if len(topics) < len(change.topics):
            del change.topics[:]
            change.topics.extend(topics)
    return whole


def _joined_topics(pieces: Iterable[pb.Topic]) -> Iterable[pb.Topic]:
    """Joins the pieces of topics that were split. The pieces of one topic are consecutive."""
    for _, (topic, *rest) in groupby(pieces, lambda piece: piece.topic_id):
        for piece in rest:
            topic.partitions.extend(piece.partitions)
        yield topic
