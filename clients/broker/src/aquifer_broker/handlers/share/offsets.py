"""Start offsets of share groups: the initial one, and the APIs that describe, alter and delete them."""

import asyncio
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import Final, TypedDict

from aquifer_core.cluster_metadata.groups import ShareState
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.ids import KafkaUuid
from kio.schema.errors import ErrorCode
from kio.schema.list_offsets.v7 import response as kio_v7

from aquifer_broker.config.keys.group_keys import reset_duration_ms
from aquifer_broker.coordination.assigned.assignors import PartitionKey
from aquifer_broker.coordination.assigned.values import GroupType
from aquifer_broker.coordination.limits import in_turns
from aquifer_broker.handlers.groups.heartbeats import error_fields
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import no_error
from aquifer_broker.protocol.group_repeats import distinct_groups
from aquifer_broker.protocol.messages.peer_requests import (
    PeerListOffsetsPartition,
    PeerListOffsetsRequest,
)
from aquifer_broker.protocol.messages.requests import (
    AlterShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
)
from aquifer_broker.protocol.messages.responses import (
    AlterShareGroupOffsetsResponse,
    AlterShareGroupOffsetsResponsePartition,
    AlterShareGroupOffsetsResponseTopic,
    DeleteShareGroupOffsetsResponse,
    DescribeShareGroupOffsetsResponse,
    DescribeShareGroupOffsetsResponseGroup,
    DescribeShareGroupOffsetsResponsePartition,
    DescribeShareGroupOffsetsResponseTopic,
)
from aquifer_broker.protocol.versions import ApiKey

_LATEST: Final = -1
_LAG_TIMEOUT_S: Final = 5.0


async def initial_offset(services: BrokerServices, group_id: str, hosted: Partition) -> int:
    """Returns the offset at which a share group starts a partition, by `share.auto.offset.reset`.

    With a setting such as `by_duration:PT1H`, it is the offset of the first record of the last
    hour, or the high watermark if there is no such record.
    """
    strategy = services.groups.configs.value(group_id, "share.auto.offset.reset")
    latest = hosted.log.high_watermark
    if (duration_ms := reset_duration_ms(strategy)) is None:
        return hosted.log.log_start_offset if strategy == "earliest" else latest
    partition = hosted.topic_id_partition
    since_ms = max(0, services.clock.now_ms() - duration_ms)
    # The broker sends ListOffsets to itself, whose handler also searches remote segments.
    offsets = await _list_offsets(
        services, services.config.node_id, partition.topic, [partition.partition], since_ms
    )
    if not offsets:
        raise UnavailableError(f"the offset for {strategy} is not available; retry")
    return latest if offsets[partition.partition] < 0 else offsets[partition.partition]


async def _list_offsets(
    services: BrokerServices, leader: int, topic: str, numbers: Collection[int], timestamp: int
) -> dict[int, int]:
    """Sends ListOffsets to broker `leader`, and returns the offset of each partition in `numbers`.

    Partitions that failed are left out.
    """
    partitions: list[PeerListOffsetsPartition] = [
        {"partition_index": number, "timestamp": timestamp} for number in numbers
    ]
    request: PeerListOffsetsRequest = {
        "replica_id": -1,
        "isolation_level": 0,
        "topics": [{"name": topic, "partitions": partitions}],
    }
    peer = services.peers.peer(leader, "share offsets")
    response: kio_v7.ListOffsetsResponse = await peer.request(
        ApiKey.LIST_OFFSETS, kio_v7.ListOffsetsResponse.__version__, request
    )
    [found] = response.topics
    return {part.partition_index: part.offset for part in found.partitions if not part.error_code}


class ShareOffsetsHandlers:
    """Serves DescribeShareGroupOffsets v0 and v1, AlterShareGroupOffsets and DeleteShareGroupOffsets."""

    def __init__(self, services: BrokerServices) -> None:
        self._services = services
        self._groups = services.groups
        self._view = services.view

    async def describe(
        self, call: Call[DescribeShareGroupOffsetsRequest]
    ) -> DescribeShareGroupOffsetsResponse:
        """Returns the start offsets and lags of each group's partitions, with -1 where unknown."""
        groups: list[DescribeShareGroupOffsetsResponseGroup] = []
        async for group in in_turns(distinct_groups(call.body.groups)):
            try:
                topics = await self._describe_group(group)
                groups.append({"group_id": group.group_id, **no_error(), "topics": topics})
            except Exception as error:
                groups.append({"group_id": group.group_id, **error_fields(error), "topics": ()})
        return {"groups": groups}

    async def alter(
        self, call: Call[AlterShareGroupOffsetsRequest]
    ) -> AlterShareGroupOffsetsResponse:
        """Sets start offsets of an empty group and clears their delivery history."""
        states: dict[PartitionKey, ShareState] = {}
        responses: list[AlterShareGroupOffsetsResponseTopic] = []
        for requested in call.body.topics:
            topic = self._view.topic(requested.topic_name)
            partitions: list[AlterShareGroupOffsetsResponsePartition] = []
            for partition in requested.partitions:
                number, code = partition.partition_index, ErrorCode.none
                if topic is None or topic.partition(number) is None:
                    code = ErrorCode.unknown_topic_or_partition
                else:
                    states[topic.topic_id, number] = ShareState(
                        topic_id=topic.topic_id,
                        partition=number,
                        start_offset=partition.start_offset,
                    )
                partitions.append({"partition_index": number, "error_code": code})
            responses.append({**_named(requested.topic_name, topic), "partitions": partitions})
        try:
            await self._groups.reset_shares(call.body.group_id, list(states.values()))
        except Exception as error:
            return {**error_fields(error), "responses": ()}
        return {"error_code": ErrorCode.none, "responses": responses}

    async def delete(
        self, call: Call[DeleteShareGroupOffsetsRequest]
    ) -> DeleteShareGroupOffsetsResponse:
        """Deletes an empty group's state for all partitions of the named topics.

        A topic for which the group has no state gets UNKNOWN_TOPIC_OR_PARTITION.
        """
        group_id = call.body.group_id
        topics = {
            topic.topic_name: self._view.topic(topic.topic_name) for topic in call.body.topics
        }
        wanted = {topic.topic_id for topic in topics.values() if topic}
        try:
            await self._groups.require(group_id, GroupType.SHARE)
            # A state without a start offset resets its partition.
            states = [
                ShareState(topic_id=state.topic_id, partition=state.partition)
                for state in await self._groups.states.shares(group_id)
                if state.topic_id in wanted
            ]
            await self._groups.reset_shares(group_id, states)
        except Exception as error:
            return {**error_fields(error), "responses": ()}
        deleted = {state.topic_id for state in states}
        unknown = ErrorCode.unknown_topic_or_partition
        return {
            "error_code": ErrorCode.none,
            "responses": [
                {
                    **_named(name, topic),
                    "error_code": ErrorCode.none
                    if topic and topic.topic_id in deleted
                    else unknown,
                    "error_message": None,
                }
                for name, topic in topics.items()
            ],
        }

    async def _describe_group(
        self, requested: DescribeShareGroupOffsetsRequestGroup
    ) -> list[DescribeShareGroupOffsetsResponseTopic]:
        """Describes the start offsets and lags of one group's requested partitions.

        If the request has no list of topics, it describes all partitions that have a start offset.
        """
        # The result is not needed. The call raises if this broker is not the group's coordinator.
        self._services.placement.coordination(requested.group_id)
        await self._groups.check_id(requested.group_id)
        states_by_topic: dict[str, dict[int, ShareState]] = {}
        for state in await self._groups.states.shares(requested.group_id):
            if state.start_offset >= 0 and (topic := self._view.topic_by_id(state.topic_id)):
                states_by_topic.setdefault(topic.name, {})[state.partition] = state
        # Topic name -> the numbers of the partitions to describe, as an ordered set.
        partitions_by_topic: dict[str, dict[int, None]] = {}
        if requested.topics is None:
            partitions_by_topic = {
                name: dict.fromkeys(sorted(states)) for name, states in states_by_topic.items()
            }
        for requested_topic in requested.topics or ():
            partitions_by_topic.setdefault(requested_topic.topic_name, {}).update(
                dict.fromkeys(requested_topic.partitions)
            )
        # For a topic with state, the lag needs requests to the leaders, so those topics are
        # described concurrently. The other topics need no I/O, and are described one by one at the
        # end.
        with_state = [name for name in partitions_by_topic if name in states_by_topic]
        described = await asyncio.gather(
            *(
                self._describe_topic(name, partitions_by_topic[name], states_by_topic[name])
                for name in with_state
            )
        )
        by_name = dict(zip(with_state, described, strict=True))
        return [
            by_name.get(name) or await self._describe_topic(name, numbers, {})
            async for name, numbers in in_turns(partitions_by_topic.items())
        ]

    async def _describe_topic(
        self, name: str, numbers: Collection[int], states: Mapping[int, ShareState]
    ) -> DescribeShareGroupOffsetsResponseTopic:
        """Returns the start offset and lag of a topic's partitions `numbers`, with -1 where unknown.

        `states` has the group's state by partition number. The lag needs each partition's end
        offset, which is requested from its leader.
        """
        topic = self._view.topic(name)
        # The metadata of the partitions that have state and still exist.
        infos = {number: info for number in states if topic and (info := topic.partition(number))}
        end_offsets: dict[int, int] = {}
        for leader in {info.leader for info in infos.values() if info.leader >= 0}:
            leader_partitions = [number for number, info in infos.items() if info.leader == leader]
            with suppress(AquiferError, TimeoutError):
                async with asyncio.timeout(_LAG_TIMEOUT_S):
                    end_offsets |= await _list_offsets(
                        self._services, leader, name, leader_partitions, _LATEST
                    )
        partitions: list[DescribeShareGroupOffsetsResponsePartition] = [
            {
                "partition_index": number,
                "start_offset": states[number].start_offset if number in states else -1,
                "leader_epoch": infos[number].leader_epoch if number in infos else 0,
                "lag": _lag(states[number], end_offsets[number]) if number in end_offsets else -1,
                "error_code": ErrorCode.none,
            }
            for number in numbers
        ]
        return {**_named(name, topic), "partitions": partitions}


class _TopicFields(TypedDict):
    topic_name: str
    topic_id: KafkaUuid | None


def _named(name: str, topic: TopicInfo | None) -> _TopicFields:
    return {"topic_name": name, "topic_id": topic.topic_id if topic else None}


def _lag(state: ShareState, end_offset: int) -> int:
    done = sum(run.last_offset - run.first_offset + 1 for run in state.ranges if run.complete)
    return max(0, end_offset - state.start_offset - done)
