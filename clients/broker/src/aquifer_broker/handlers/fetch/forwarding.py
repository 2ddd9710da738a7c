"""Forwards to a diskless partition's leader the requests that only the leader can answer.

A client can name its zone in its client id. Metadata may then show it a follower in that zone as
the partition's leader, so that follower receives such requests.
"""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from aquifer_core.errors import UnavailableError
from kio.schema.errors import ErrorCode
from kio.schema.offset_for_leader_epoch.v4 import response as kio_v4

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.cluster.zones import zone_of
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.protocol.dispatch import Call, Handler
from aquifer_broker.protocol.entities import description_of
from aquifer_broker.protocol.messages.peer_requests import (
    PeerOffsetForLeaderEpochRequest,
    PeerOffsetForLeaderPartition,
)
from aquifer_broker.protocol.messages.requests import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsTopic,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from aquifer_broker.protocol.messages.responses import (
    DeleteRecordsPartitionResult,
    DeleteRecordsResponse,
    ListOffsetsPartitionResponse,
    ListOffsetsResponse,
    OffsetForLeaderEpochEndOffset,
    OffsetForLeaderEpochResponse,
)
from aquifer_broker.protocol.versions import ApiKey

_EPOCH_TIMEOUT_S: Final = 2.0

type _Body = ListOffsetsRequest | DeleteRecordsRequest | OffsetForLeaderEpochRequest
type _Response = ListOffsetsResponse | DeleteRecordsResponse | OffsetForLeaderEpochResponse
type _Topic = ListOffsetsTopic | DeleteRecordsTopic | OffsetForLeaderTopic
type _Partition = ListOffsetsPartition | DeleteRecordsPartition | OffsetForLeaderPartition
type _Result = (
    ListOffsetsPartitionResponse | DeleteRecordsPartitionResult | OffsetForLeaderEpochEndOffset
)


class _Forwarded(NamedTuple):
    """A partition of a request, and its part of the response, which the leader's result replaces."""

    topic: _Topic
    partition: _Partition
    result: _Result

    def described(self) -> dict[str, object]:
        """Describes the topic with only this partition."""
        name_field = "topic" if isinstance(self.topic, OffsetForLeaderTopic) else "name"
        return {name_field: self.topic.topic_key, "partitions": [description_of(self.partition)]}


class LeaderForwarding[Body: _Body, Response: _Response]:
    """Wraps a handler whose response has the topics and partitions of its request, in order."""

    def __init__(self, services: BrokerServices, handler: Handler[Body, Response]) -> None:
        self._services = services
        self._handler = handler

    async def __call__(self, call: Call[Body]) -> Response:
        """Calls the handler, and forwards to their leaders the partitions that the handler refused.

        Only the requests of a client that names a zone are forwarded. The leaders' results replace
        the NOT_LEADER_OR_FOLLOWER errors in the response.
        """
        response = await self._handler(call)
        if zone_of(call.request.client_id) is not None:
            by_leader = await self._to_forward_by_leader(call, response)
            async with asyncio.TaskGroup() as group:
                for leader, forwarded in by_leader.items():
                    group.create_task(self._forward(call, leader, forwarded))
        return response

    async def _to_forward_by_leader(
        self, call: Call[_Body], response: _Response
    ) -> dict[int, list[_Forwarded]]:
        """Returns the partitions to forward, grouped by the id of their leader.

        They are the diskless partitions that this broker follows in sync and has answered with
        NOT_LEADER_OR_FOLLOWER. A repeated partition is forwarded once.
        """
        by_leader: dict[int, list[_Forwarded]] = defaultdict(list)
        seen: set[Partition] = set()
        topics: Sequence[_Topic] = call.body.topics
        for position, requested in enumerate(topics):
            await call.pace.pause()
            topic = self._services.find_topic(requested.topic_key)
            if topic is None or not kind_of(topic.configs).is_diskless:
                continue
            partitions: Sequence[_Partition] = requested.partitions
            results: Sequence[_Result] = response["topics"][position]["partitions"]
            for wanted, result in zip(partitions, results, strict=True):
                hosted = self._services.partitions.get(topic.name, _index_of(wanted))
                is_refused = result["error_code"] is ErrorCode.not_leader_or_follower
                if not is_refused or not hosted:
                    continue
                if hosted.is_in_sync_follower and hosted not in seen:
                    seen.add(hosted)
                    by_leader[hosted.info.leader].append(_Forwarded(requested, wanted, result))
        return by_leader

    async def _forward(
        self, call: Call[_Body], leader: int, forwarded: Sequence[_Forwarded]
    ) -> None:
        """Sends the request for the `forwarded` partitions to `leader`, and copies in its results.

        If the leader is unavailable, the results keep this broker's error.
        """
        api_key = call.request.api_key
        # `description_of` turns a message into a dict. Each partition gets a topic entry of its
        # own, so the response has one topic with one partition for each element of `forwarded`.
        request = description_of(call.body) | {"topics": [each.described() for each in forwarded]}
        with suppress(UnavailableError):
            peer = self._services.peers.peer(leader, f"forwarded {api_key.name}")
            response = await peer.request(api_key, call.version, request)
            for asked, topic in zip(forwarded, response.topics, strict=True):
                asked.result.update(description_of(topic.partitions[0]))


def _index_of(partition: _Partition) -> int:
    if isinstance(partition, OffsetForLeaderPartition):
        return partition.partition
    return partition.partition_index


async def is_beyond_leader(
    services: BrokerServices, follower: Partition, offset: int, epoch: int
) -> bool:
    """Asks the leader whether a consumer's position lies beyond the leader's log.

    The position is `offset` in the leader epoch `epoch`, where -1 means the current epoch. Returns
    True if that epoch ends before `offset` in the leader's log, or if the leader lacks the epoch.
    Returns False if the leader fails or does not answer.
    """
    tip, api_key = follower.topic_id_partition, ApiKey.OFFSET_FOR_LEADER_EPOCH
    wanted: PeerOffsetForLeaderPartition = {
        "partition": tip.partition,
        "current_leader_epoch": follower.leader_epoch,
        "leader_epoch": follower.leader_epoch if epoch < 0 else epoch,
    }
    request: PeerOffsetForLeaderEpochRequest = {
        "topics": [{"topic": tip.topic, "partitions": [wanted]}]
    }
    peer = services.peers.peer(follower.info.leader, f"forwarded {api_key.name}")
    try:
        async with asyncio.timeout(_EPOCH_TIMEOUT_S):
            response: kio_v4.OffsetForLeaderEpochResponse = await peer.request(
                api_key, kio_v4.OffsetForLeaderEpochResponse.__version__, request
            )
    except UnavailableError, TimeoutError:
        return False
    found = response.topics[0].partitions[0]
    return not found.error_code and (found.end_offset < offset or found.leader_epoch < epoch)
