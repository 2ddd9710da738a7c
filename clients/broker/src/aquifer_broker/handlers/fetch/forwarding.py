"""A replica that stands in for a diskless partition's leader forwards what only the leader can answer."""

import asyncio
import dataclasses
import datetime
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from aquifer_core.errors import UnavailableError
from kio.schema.errors import ErrorCode
from kio.schema.offset_for_leader_epoch.v4.response import OffsetForLeaderEpochResponse

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.cluster.zones import zone_of
from aquifer_broker.handlers.services import BrokerServices, topic_key
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.protocol.dispatch import Answer, Call
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.versions import ApiKey

_EPOCH_TIMEOUT_S: Final = 2.0

_Forwarded = tuple[Answer, Answer]
"""A request's topic element with one partition, and that partition's part of the response."""


class LeaderForwarding[Response: Mapping[str, Any]]:
    """Wraps a handler whose response has the topics and partitions of its request, in order."""

    def __init__(
        self, services: BrokerServices, handler: Callable[[Call], Awaitable[Response]]
    ) -> None:
        self._services = services
        self._handler = handler

    async def __call__(self, call: Call) -> Response:
        """Replaces NOT_LEADER_OR_FOLLOWER by the leader's response for clients that name a zone."""
        response = await self._handler(call)
        if zone_of(call.request.client_id) is None:
            return response
        by_leader: dict[int, list[_Forwarded]] = defaultdict(list)
        seen: set[Partition] = set()
        for requested, answered in zip(call.body.topics, response["topics"], strict=True):
            await call.pace.pause()
            topic = self._services.topic_of(requested)
            if topic is None or not kind_of(topic.configs).is_diskless:
                continue
            for wanted, result in zip(requested.partitions, answered["partitions"], strict=True):
                index = result.get("partition_index", result.get("partition"))
                hosted = self._services.partitions.get(topic.name, index)
                is_refused = result["error_code"] is ErrorCode.not_leader_or_follower
                if is_refused and hosted and hosted.is_in_sync_follower and hosted not in seen:
                    seen.add(hosted)
                    element = {**topic_key(requested), "partitions": [_values(wanted)]}
                    by_leader[hosted.info.leader].append((element, result))
        async with asyncio.TaskGroup() as group:
            for leader, forwarded in by_leader.items():
                group.create_task(self._forward(call, leader, forwarded))
        return response

    async def _forward(self, call: Call, leader: int, forwarded: Sequence[_Forwarded]) -> None:
        api_key = call.request.api_key
        request = {**_values(call.body), "topics": [element for element, _ in forwarded]}
        with suppress(UnavailableError):
            peer = self._services.peers.peer(leader, f"forwarded {api_key.name}")
            response = await peer.request(api_key, call.version, request)
            for (_, result), topic in zip(forwarded, response.topics, strict=True):
                result.update(_values(topic.partitions[0]))


async def is_beyond_leader(
    services: BrokerServices, follower: Partition, offset: int, epoch: int
) -> bool:
    """Whether the leader confirms that an offset lies after the end of an epoch (-1: the current one)."""
    tip, api_key = follower.topic_id_partition, ApiKey.OFFSET_FOR_LEADER_EPOCH
    wanted = {
        "partition": tip.partition,
        "current_leader_epoch": follower.leader_epoch,
        "leader_epoch": follower.leader_epoch if epoch < 0 else epoch,
    }
    request = {"topics": [{"topic": tip.topic, "partitions": [wanted]}]}
    peer = services.peers.peer(follower.info.leader, f"forwarded {api_key.name}")
    try:
        async with asyncio.timeout(_EPOCH_TIMEOUT_S):
            response: OffsetForLeaderEpochResponse = await peer.request(
                api_key, OffsetForLeaderEpochResponse.__version__, request
            )
    except UnavailableError, TimeoutError:
        return False
    found = response.topics[0].partitions[0]
    return not found.error_code and (found.end_offset < offset or found.leader_epoch < epoch)


def _values(entity: Any) -> Any:
    """The description of a kio entity, as in `protocol.entities`."""
    if dataclasses.is_dataclass(entity):
        return {
            field.name: _values(getattr(entity, field.name)) for field in dataclasses.fields(entity)
        }
    if isinstance(entity, tuple):
        return [_values(element) for element in entity]
    return millis(entity) if isinstance(entity, datetime.timedelta) else entity
