"""Reassembles changes of the cluster metadata that were split to fit gRPC's message size limit.

A *change* is one snapshot or delta of a watch. It arrives in *parts*, all but the last of which
have `continues` set. A part that is itself too large arrives as *fragments* of its serialized
bytes.
"""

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
    """Returns the request for a watch whose responses are read with `whole_changes`.

    The watch's deltas may have partial topics, which list only the partitions that changed.
    `with_hidden` also asks for the topics in the trash.
    """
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
    """Converts a reassembled change to a `ClusterUpdate`, yielding to the event loop in between.

    The conversion of 100,000 partitions takes a second. `on_step` is called for each topic.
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
    """Yields whole changes from the responses to a `watch_request`.

    Closing this generator closes the watch. If the stream fails, an incomplete change is dropped,
    and the caller resumes from the previous version. `on_part` is called for each part that does
    not end its change.
    """
    whole: pb.WatchClusterMetadataResponse | None = None
    fragments: list[bytes] = []
    async with aclosing(parts):
        async for part in parts:
            if whole is None:  # The part begins a change.
                whole = part
            elif fragment := part.fragment:
                fragments.append(fragment)
            else:
                # The fragments collected so far are the serialized bytes of one oversized part,
                # which precedes this part. Merging no bytes changes nothing.
                whole.MergeFromString(b"".join(fragments))
                fragments.clear()
                whole.MergeFrom(part)
            if not part.continues:
                yield _joined(whole)
                whole = None
            elif on_part is not None:
                on_part()


def _joined(whole: pb.WatchClusterMetadataResponse) -> pb.WatchClusterMetadataResponse:
    """Returns the change with one entry for each topic.

    A topic whose partitions were split among several parts has several entries after the parts are
    merged. Those entries are joined in place.
    """
    # A change that came in several parts still has `continues` set from its first part.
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
