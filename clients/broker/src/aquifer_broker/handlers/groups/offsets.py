"""OffsetCommit, OffsetFetch and OffsetDelete."""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final

import structlog
from aquifer_core.bounds.coordination import OFFSET_COMMIT, OFFSET_FETCH
from aquifer_core.cluster_metadata.topology import GroupOffset
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.assigned.values import GroupType
from aquifer_broker.coordination.classic.coordinator import limit_code
from aquifer_broker.coordination.classic.subscriptions import topics_of
from aquifer_broker.coordination.classic.values import MemberIdentity
from aquifer_broker.coordination.limits import GroupLimitError, check, in_turns
from aquifer_broker.coordination.usage import CONSUMER_PROTOCOL
from aquifer_broker.handlers.services import ApiHandler
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import millis, to_uuid
from aquifer_broker.protocol.error_codes import coordinator_error_code
from aquifer_broker.protocol.group_repeats import OffsetFetchTopic, distinct_groups, distinct_topics
from aquifer_broker.protocol.messages.requests import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetDeleteRequest,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
)
from aquifer_broker.protocol.messages.responses import (
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetDeleteResponse,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
)

logger = structlog.get_logger(__name__)

_MEMBER_EPOCH_FROM_VERSION: Final = 9
_BATCHED_GROUPS_SINCE: Final = 8
_OFFSET_BYTES: Final = 72
"""The most that an offset takes in a gRPC message, without its topic name and metadata."""
_FETCHED_OFFSET_BYTES: Final = 250
"""The memory of an offset in a response, without its metadata."""
_MAX_TOPIC_LENGTH: Final = 249
_RETRY_OFFSET_FETCH: Final = ErrorCode.coordinator_load_in_progress
"""After COORDINATOR_NOT_AVAILABLE, librdkafka leaves the partitions idle until the next rebalance."""

type _CommittedTopic = OffsetCommitRequestTopic | TxnOffsetCommitRequestTopic
type _CommittedPartition = OffsetCommitRequestPartition | TxnOffsetCommitRequestPartition


class OffsetCommitting[Body: OffsetCommitRequest | TxnOffsetCommitRequest](ApiHandler, ABC):
    """What OffsetCommit and TxnOffsetCommit have in common."""

    @abstractmethod
    async def _commit(self, call: Call[Body], offsets: Sequence[GroupOffset]) -> ErrorCode:
        """Stores the valid offsets of a request."""

    async def _results(
        self, call: Call[Body], retention_ms: int | None
    ) -> list[list[OffsetCommitResponsePartition]]:
        """Commits a request's valid offsets together, and returns the partitions' results by topic.

        An invalid offset gets its own error. The valid ones all get the outcome of the one commit.
        """
        topics: Sequence[_CommittedTopic] = call.body.topics
        # The valid offsets, by topic name and partition.
        offsets: dict[tuple[str, int], GroupOffset] = {}
        results: list[list[OffsetCommitResponsePartition]] = []
        async for topic in in_turns(topics):
            partitions: Sequence[_CommittedPartition] = topic.partitions
            results.append(
                [
                    {
                        "partition_index": partition.partition_index,
                        "error_code": self._add_if_valid(topic, partition, retention_ms, offsets),
                    }
                    async for partition in in_turns(partitions)
                ]
            )
        try:
            size_bytes = sum(
                _OFFSET_BYTES + len(offset.topic) + len(offset.metadata.encode())
                for offset in offsets.values()
            )
            check(OFFSET_COMMIT, size_bytes, ErrorCode.invalid_commit_offset_size)
            outcome = await self._commit(call, list(offsets.values()))
        except GroupLimitError as error:
            outcome = limit_code(call.body.group_id, error)
        if outcome:
            for result in chain.from_iterable(results):
                result["error_code"] = result["error_code"] or outcome
        return results

    def _add_if_valid(
        self,
        requested: _CommittedTopic,
        partition: _CommittedPartition,
        retention_ms: int | None,
        offsets: dict[tuple[str, int], GroupOffset],
    ) -> ErrorCode:
        """Adds a partition's offset to `offsets` if it is valid; returns NONE, or why it is not."""
        topic = self._services.find_topic(requested.topic_key)
        if topic is None and requested.name is None:
            return ErrorCode.unknown_topic_id
        if topic is None or topic.partition(partition.partition_index) is None:
            return ErrorCode.unknown_topic_or_partition
        metadata = partition.committed_metadata or ""
        if len(metadata) > self._services.config.offset_metadata_max_bytes:
            return ErrorCode.offset_metadata_too_large
        offsets[topic.name, partition.partition_index] = GroupOffset(
            topic=topic.name,
            partition=partition.partition_index,
            offset=partition.committed_offset,
            leader_epoch=partition.committed_leader_epoch,
            metadata=metadata,
            commit_timestamp_ms=self._services.clock.now_ms(),
            retention_ms=retention_ms,
            topic_id=topic.topic_id,
        )
        return ErrorCode.none


class OffsetCommitHandler(OffsetCommitting[OffsetCommitRequest]):
    """Handles OffsetCommit v2 to v10."""

    async def __call__(self, call: Call[OffsetCommitRequest]) -> OffsetCommitResponse:
        """Commits the valid offsets, with one shared result."""
        results = await self._results(call, _retention_ms(call.body))
        return {
            "topics": [
                {"name": topic.name or "", "topic_id": topic.topic_id, "partitions": partitions}
                for topic, partitions in zip(call.body.topics, results, strict=True)
            ]
        }

    async def _commit(
        self, call: Call[OffsetCommitRequest], offsets: Sequence[GroupOffset]
    ) -> ErrorCode:
        """Commits the offsets for the request's member, and returns the error code.

        A member of the consumer protocol (KIP-848) needs v9 or later, which carries its member
        epoch.
        """
        body = call.body
        identity = MemberIdentity(
            member_id=body.member_id, group_instance_id=body.group_instance_id
        )
        if call.version < _MEMBER_EPOCH_FROM_VERSION and self._uses_member_epochs(body):
            return ErrorCode.unsupported_version
        try:
            return await self._services.groups.commit(
                body.group_id, identity, body.generation_id_or_member_epoch, offsets
            )
        except GroupLimitError:
            raise  # `_results` logs the limit and turns it into an error code.
        except Exception as error:
            logger.warning(
                "offsets_not_committed", group=body.group_id, error=str(error) or "timed out"
            )
            return coordinator_error_code(error, ErrorCode.coordinator_not_available)

    def _uses_member_epochs(self, body: OffsetCommitRequest) -> bool:
        group = self._services.groups.loaded(body.group_id)
        if group is None or group.kind is not GroupType.CONSUMER:
            return False
        member = group.members.get(body.member_id)
        return member is not None and not member.classic_session_timeout_ms


class OffsetFetchHandler(ApiHandler):
    """Handles OffsetFetch v1 to v10."""

    async def __call__(self, call: Call[OffsetFetchRequest]) -> OffsetFetchResponse:
        """Offsets of one group, or from v8 on of several; -1 where none is committed."""
        body, stable = call.body, call.body.require_stable
        if call.version >= _BATCHED_GROUPS_SINCE:
            return {"groups": await self._groups(distinct_groups(body.groups), stable=stable)}
        answer = await self._group(body, stable=stable)
        error = answer["error_code"]
        # v1 has no top-level error code.
        if call.version == 1 and error is not ErrorCode.none:
            for topic in answer["topics"]:
                for partition in topic["partitions"]:
                    partition["error_code"] = error
        topics: list[OffsetFetchResponseTopic] = [
            {"name": topic["name"], "partitions": topic["partitions"]} for topic in answer["topics"]
        ]
        return {"error_code": error, "topics": topics}

    async def _groups(
        self, asked: Sequence[OffsetFetchRequestGroup], *, stable: bool
    ) -> list[OffsetFetchResponseGroup]:
        """Returns the offsets of each group, until the response reaches the limit `OFFSET_FETCH`.

        Once the estimated size of the response exceeds the limit, each remaining group gets an
        error.
        """
        answers: list[OffsetFetchResponseGroup] = []
        size_bytes, limit_error = 0, ErrorCode.none
        async for group in in_turns(asked):
            try:
                if not limit_error:
                    check(OFFSET_FETCH, size_bytes, ErrorCode.invalid_request)
            except GroupLimitError as error:
                limit_error = limit_code(group.group_id, error)
            if limit_error:
                answers.append(
                    {"group_id": group.group_id, "topics": (), "error_code": limit_error}
                )
                continue
            answers.append(await self._group(group, stable=stable))
            size_bytes += sum(
                _FETCHED_OFFSET_BYTES + len(partition["metadata"] or "")
                for topic in answers[-1]["topics"]
                for partition in topic["partitions"]
            )
        return answers

    async def _group(
        self, asked: OffsetFetchRequest | OffsetFetchRequestGroup, *, stable: bool
    ) -> OffsetFetchResponseGroup:
        """Returns one group's committed offsets, for the requested topics or for all.

        Up to v7 the request itself names the group. With `stable`, a partition that has offsets
        pending in a transaction gets UNSTABLE_OFFSET_COMMIT.
        """
        requested_topics = None if asked.topics is None else distinct_topics(asked.topics)
        error = self._services.placement.refusal(asked.group_id) or await self._check_member(asked)
        if error is ErrorCode.coordinator_not_available:
            # After that code, librdkafka would leave the partitions idle until the next rebalance.
            error = _RETRY_OFFSET_FETCH
        committed: list[GroupOffset] = []
        pending: set[tuple[str, int]] = set()
        if error is ErrorCode.none:
            try:
                await self._services.groups.check_id(asked.group_id)
                if stable:
                    pending = await self._services.transactions.offsets.pending(asked.group_id)
                committed = await self._fetch(asked.group_id, requested_topics)
            except GroupLimitError as failure:
                error = limit_code(asked.group_id, failure)
            except Exception as failure:
                logger.warning("offsets_not_fetched", group=asked.group_id, error=str(failure))
                error = coordinator_error_code(failure, _RETRY_OFFSET_FETCH)
        topics = (
            self._all(committed)
            if requested_topics is None
            else self._named_topics(requested_topics, committed)
        )
        if pending:
            self._mark_unstable(topics, pending)
        return {"group_id": asked.group_id, "topics": topics, "error_code": error}

    def _mark_unstable(
        self, topics: Iterable[OffsetFetchResponseTopics], pending: set[tuple[str, int]]
    ) -> None:
        """Replaces the offsets of the `pending` partitions in `topics` by UNSTABLE_OFFSET_COMMIT."""
        for entry in topics:
            key = entry["name"] if "name" in entry else to_uuid(entry["topic_id"])
            topic = self._services.find_topic(key)
            for partition in entry["partitions"]:
                index = partition["partition_index"]
                if topic is not None and (topic.name, index) in pending:
                    partition.update(_partition(index, None, ErrorCode.unstable_offset_commit))

    async def _check_member(
        self, requested: OffsetFetchRequest | OffsetFetchRequestGroup
    ) -> ErrorCode:
        """Returns the error for a request whose member id or member epoch is stale, or else NONE.

        Members of consumer groups send both from v9 on. A request that names no member, or is not
        for a consumer or share group, needs no check.
        """
        if isinstance(requested, OffsetFetchRequest):  # Up to v7, which names no member.
            return ErrorCode.none
        if not requested.member_id or requested.member_epoch < 0:
            return ErrorCode.none
        groups = self._services.groups
        error = await groups.load(requested.group_id)
        if error or (group := groups.loaded(requested.group_id)) is None:
            return error
        return group.check_offsets(requested.member_id, requested.member_epoch)

    async def _fetch(
        self, group_id: str, named: Iterable[OffsetFetchTopic] | None
    ) -> list[GroupOffset]:
        """Reads a group's committed offsets for the known topics in `named`, or all if it is None."""
        if named is None:
            return await self._services.groups.offsets.fetch_offsets(group_id, None)
        partitions: list[tuple[str, int]] = []
        for requested in named:
            topic = self._services.find_topic(requested.topic_key)
            if topic is not None:
                partitions += [(topic.name, index) for index in requested.partition_indexes]
        if not partitions:
            return []
        return await self._services.groups.offsets.fetch_offsets(group_id, partitions)

    def _named_topics(
        self, named: Iterable[OffsetFetchTopic], found: Sequence[GroupOffset]
    ) -> list[OffsetFetchResponseTopics]:
        """Returns a result for every requested partition: its offset in `found`, or -1.

        An unknown topic is an error only if it was requested by id.
        """
        by_partition = {(offset.topic, offset.partition): offset for offset in found}
        topics: list[OffsetFetchResponseTopics] = []
        for requested in named:
            key = requested.topic_key  # The topic's name or its id.
            topic = self._services.find_topic(key)
            unknown_id = topic is None and not isinstance(key, str)
            code = ErrorCode.unknown_topic_id if unknown_id else ErrorCode.none
            name = topic.name if topic is not None else ""
            partitions = [
                _partition(index, by_partition.get((name, index)), code)
                for index in requested.partition_indexes
            ]
            if isinstance(key, str):
                topics.append({"name": key, "partitions": partitions})
            else:
                topics.append({"topic_id": key, "partitions": partitions})
        return topics

    def _all(self, found: Sequence[GroupOffset]) -> list[OffsetFetchResponseTopics]:
        """Groups all of a group's committed offsets by topic, leaving out deleted topics."""
        by_topic: dict[str, list[OffsetFetchResponsePartitions]] = {}
        for offset in found:
            by_topic.setdefault(offset.topic, []).append(
                _partition(offset.partition, offset, ErrorCode.none)
            )
        topics: list[OffsetFetchResponseTopics] = []
        for name, partitions in by_topic.items():
            topic = self._services.view.topic(name)
            # Offsets of a deleted topic are useless.
            if topic is not None:
                topics.append({"name": name, "topic_id": topic.topic_id, "partitions": partitions})
        return topics


class OffsetDeleteHandler(ApiHandler):
    """Handles OffsetDelete v0 (KIP-496)."""

    async def __call__(self, call: Call[OffsetDeleteRequest]) -> OffsetDeleteResponse:
        """Deletes the requested offsets of a group, except in topics that a member consumes.

        The offsets of a topic that has been deleted can be deleted too. Only a name that no topic
        could have gets UNKNOWN_TOPIC_OR_PARTITION.
        """
        body = call.body
        names = {topic.name for topic in body.topics}
        topic_errors = {
            name: ErrorCode.unknown_topic_or_partition for name in names if _is_illegal_name(name)
        }
        try:
            groups = self._services.groups
            async with groups.writing(body.group_id):
                # This token makes the deletion fail if another broker takes the group over.
                coordination = self._services.placement.coordination(body.group_id)
                error, subscribed = await self._refusal(body.group_id, names)
                topic_errors |= dict.fromkeys(subscribed, ErrorCode.group_subscribed_to_topic)
                # The dict drops repeated partitions and keeps their order.
                deletable = {
                    (topic.name, partition.partition_index): None
                    for topic in body.topics
                    if topic.name not in topic_errors
                    for partition in topic.partitions
                }
                if error is ErrorCode.none:
                    await groups.delete_offsets(body.group_id, list(deletable), coordination)
        except GroupLimitError as failure:
            error = limit_code(body.group_id, failure)
        except Exception as failure:
            logger.warning("offsets_not_deleted", group=body.group_id, error=str(failure))
            error = coordinator_error_code(failure, ErrorCode.coordinator_not_available)
        if error is not ErrorCode.none:
            return {"error_code": error, "topics": ()}
        return {
            "error_code": ErrorCode.none,
            "topics": [
                {
                    "name": topic.name,
                    "partitions": [
                        {
                            "partition_index": partition.partition_index,
                            "error_code": topic_errors.get(topic.name, ErrorCode.none),
                        }
                        for partition in topic.partitions
                    ],
                }
                for topic in body.topics
            ],
        }

    async def _refusal(self, group_id: str, names: set[str]) -> tuple[ErrorCode, set[str]]:
        """Returns the error for the whole group, and the topics whose offsets must not be deleted.

        A topic in `names` is protected if a member subscribes to it. If the subscriptions are
        unknown, all topics in `names` are protected.
        """
        groups = self._services.groups
        has_offsets = await groups.offsets.has_offsets(group_id)
        usage, classic_group = await groups.usage(group_id), groups.get(group_id)
        if usage is None:
            is_known = has_offsets or classic_group is not None
            return ErrorCode.none if is_known else ErrorCode.group_id_not_found, set()
        if usage.kind == GroupType.SHARE:
            return ErrorCode.group_id_not_found, set()
        if not usage.is_empty and usage.protocol_type != CONSUMER_PROTOCOL:
            return ErrorCode.non_empty_group, set()
        topics = usage.topics
        if topics is None and classic_group is not None:
            # During a rebalance `usage` has no topics, which suspends the expiry of offsets. A
            # requested deletion should still work, so the members' subscriptions are read here.
            subscriptions = {
                member.metadata(classic_group.protocol_name) for member in classic_group.members
            }
            topics = await asyncio.to_thread(topics_of, subscriptions)
        return ErrorCode.none, names if topics is None else names & topics


def _retention_ms(body: OffsetCommitRequest) -> int | None:
    """The retention in OffsetCommit v2 to v4, where -1 asks for the broker's."""
    asked_ms = millis(body.retention_time)
    return None if asked_ms == -1 else max(asked_ms, 0)


def _is_illegal_name(name: str) -> bool:
    """Whether no topic can have the name. Offsets of a topic that no longer exists may be deleted."""
    return len(name) > _MAX_TOPIC_LENGTH or not (name.isascii() and name.isprintable())


def _partition(
    index: int, found: GroupOffset | None, code: ErrorCode
) -> OffsetFetchResponsePartitions:
    return {
        "partition_index": index,
        "committed_offset": found.offset if found else -1,
        "committed_leader_epoch": found.leader_epoch if found else -1,
        "metadata": found.metadata if found else "",
        "error_code": code,
    }
