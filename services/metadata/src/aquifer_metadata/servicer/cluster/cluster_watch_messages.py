"""The messages of the cluster watch, which are encoded once for all watchers."""

import asyncio
import weakref
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import aclosing
from dataclasses import asdict, dataclass, field
from typing import Final

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.topology import ClusterUpdate, TopicInfo
from aquifer_core.concurrency.time_slices import TimeSlices
from aquifer_rpc.convert.cluster import topic_to_pb

from aquifer_metadata.domain.ports import ClusterWatch
from aquifer_metadata.servicer.cluster.cluster_change_parts import (
    change_parts,
    change_to_pb,
    partial_topic_to_pb,
)

_LOADING_S: Final = 7.0
"""Longer than the interval of heartbeats, and half of the silence after which a broker restarts its watch."""


class _ByIdentity[K, V]:
    """Computes a value once for each object, and keeps it for as long as the object exists."""

    def __init__(self, compute: Callable[[K], V]) -> None:
        self._compute = compute
        self._values: dict[int, tuple[weakref.ref[K], V]] = {}

    def of(self, owner: K) -> V:
        key, values = id(owner), self._values
        if key not in values:
            values[key] = weakref.ref(owner, lambda _: values.pop(key)), self._compute(owner)
        _, value = values[key]
        return value


@dataclass(slots=True)
class _Encodings:
    """The encoded messages of one change, by whether the caller accepts parts, fragments and hidden topics."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    messages: dict[tuple[bool, bool, bool], list[bytes]] = field(default_factory=dict)


class ClusterWatchMessages:
    """Serves the streams of `WatchClusterMetadata`. A slow watcher holds only the change that it is being sent."""

    def __init__(self, watch: ClusterWatch) -> None:
        self._watch = watch
        self._changes = _ByIdentity[ClusterUpdate, _Encodings](lambda _: _Encodings())
        # Successive snapshots share the topics that have not changed.
        self._topics = _ByIdentity[TopicInfo, bytes](
            lambda topic: topic_to_pb(topic).SerializeToString()
        )

    async def stream(
        self, request: pb.WatchClusterMetadataRequest
    ) -> AsyncGenerator[pb.WatchClusterMetadataResponse]:
        """Yields the responses to a watch request, without end. The caller may modify each response.

        While the next change takes long to load, a watcher that accepts partial changes gets an
        empty part every `_LOADING_S`, so that it does not restart its watch.
        """
        accepts_partial = request.accepts_parts and request.accepts_partial
        changes = self._watch.changes(request.from_version, accepts_partial=accepts_partial)

        async def next_messages() -> list[bytes]:
            return await self._encoded(await anext(changes), request)

        async with aclosing(changes):
            while True:
                loading = asyncio.create_task(next_messages())
                try:
                    while not loading.done():
                        await asyncio.wait([loading], timeout=_LOADING_S)
                        if accepts_partial and not loading.done():
                            yield pb.WatchClusterMetadataResponse(continues=True)
                finally:
                    if loading.cancel():  # It was still running, so wait until it has stopped.
                        await asyncio.gather(loading, return_exceptions=True)
                for message in loading.result():
                    yield pb.WatchClusterMetadataResponse.FromString(message)

    async def _encoded(
        self, change: ClusterUpdate, request: pb.WatchClusterMetadataRequest
    ) -> list[bytes]:
        """Returns a change's encoded messages in the form that the watcher accepts.

        The first watcher of each form encodes them, and the others reuse the result.
        """
        encodings = self._changes.of(change)
        form = request.accepts_parts, request.accepts_fragments, request.accepts_hidden
        async with encodings.lock:
            if form not in encodings.messages:
                encodings.messages[form] = await self._encode(change, *form)
            return encodings.messages[form]

    async def _encode(
        self,
        change: ClusterUpdate,
        accepts_parts: bool,
        accepts_fragments: bool,
        accepts_hidden: bool,
    ) -> list[bytes]:
        """Encodes a change as the messages for one kind of watcher.

        The work runs in time slices, so that a large change does not block the event loop.

        Args:
            change: The snapshot or delta.
            accepts_parts: The change may be split over several messages.
            accepts_fragments: An item that is too large for a message may be sent in slices.
            accepts_hidden: The watcher also gets the topics in the trash, and the trash's rules.
        """
        slices = TimeSlices()
        visible_topics = change.hosted_topics if accepts_hidden else change.topics
        # Each topic's encoding is cached between changes, and is parsed back into a message here.
        encoded_topics = await slices.map(self._topics.of, visible_topics)
        topics = await slices.map(pb.Topic.FromString, encoded_topics)
        topics += await slices.map(
            lambda changed: partial_topic_to_pb(*changed), change.changed_partitions.items()
        )
        messages: Iterable[pb.WatchClusterMetadataResponse] = (
            change_parts(change, fragments=accepts_fragments, topics=topics)
            if accepts_parts
            else [change_to_pb(change, topics)]
        )
        parts = await slices.map(lambda message: message.SerializeToString(), messages)
        if accepts_hidden and change.trash is not None:
            rules = pb.TrashRules(**asdict(change.trash))
            # Protobuf reads concatenated encodings as one message, so this adds the rules to the
            # first part.
            parts[0] += pb.WatchClusterMetadataResponse(trash_rules=rules).SerializeToString()
        return parts
