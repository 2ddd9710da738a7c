"""OffsetCommit, OffsetFetch and OffsetDelete."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, Final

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
from aquifer_broker.handlers.services import ApiHandler, topic_key
from aquifer_broker.protocol.dispatch import Answer, Call
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.error_codes import coordinator_error_code
from aquifer_broker.protocol.group_repeats import distinct_groups, distinct_topics

logger = structlog.get_logger(__name__)

_MEMBER_EPOCH_FROM_VERSION: Final = 9
_OFFSET_BYTES: Final = 72
"""The most that an offset takes in a gRPC message, without its topic name and metadata."""
_FETCHED_OFFSET_BYTES: Final = 250
"""The memory of an offset in a response, without its metadata."""
_MAX_TOPIC_LENGTH: Final = 249
_RETRY_OFFSET_FETCH: Final = ErrorCode.coordinator_load_in_progress
"""After COORDINATOR_NOT_AVAILABLE, librdkafka leaves the partitions idle until the next rebalance."""


class OffsetCommitHandler(ApiHandler):
    """Handles OffsetCommit v2 to v10."""

    async def __call__(self, call: Call) -> Answer:
        """Commits the valid offsets, with one shared result."""
        body = call.body
        offsets: dict[tuple[str, int], GroupOffset] = {}
        retention_ms = _retention_ms(body)
        codes = [
            [
                self._take(requested, partition, retention_ms, offsets)
                async for partition in in_turns(requested.partitions)
            ]
            async for requested in in_turns(body.topics)
        ]
        try:
            size_bytes = sum(
                _OFFSET_BYTES + len(offset.topic) + len(offset.metadata.encode())
                for offset in offsets.values()
            )
            check(OFFSET_COMMIT, size_bytes, ErrorCode.invalid_commit_offset_size)
            outcome = await self._commit(body, list(offsets.values()))
        except GroupLimitError as error:
            outcome = limit_code(body.group_id, error)
        return {
            "topics": [
                {
                    **topic_key(requested),
                    "partitions": [
                        {
                            "partition_index": partition.partition_index,
                            "error_code": code or outcome,
                        }
                        for partition, code in zip(requested.partitions, own_codes, strict=True)
                    ],
                }
                for requested, own_codes in zip(body.topics, codes, strict=True)
            ]
        }

    def _take(
        self,
        requested: Any,
        partition: Any,
        retention_ms: int | None,
        offsets: dict[tuple[str, int], GroupOffset],
    ) -> ErrorCode:
        topic = self._services.topic_of(requested)
        if topic is None and hasattr(requested, "topic_id"):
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
            leader_epoch=getattr(partition, "committed_leader_epoch", -1),
            metadata=metadata,
            commit_timestamp_ms=self._services.clock.now_ms(),
            retention_ms=retention_ms,
            topic_id=topic.topic_id,
        )
        return ErrorCode.none

    async def _commit(self, body: Any, offsets: Sequence[GroupOffset]) -> ErrorCode:
        identity = MemberIdentity(
            member_id=body.member_id, group_instance_id=getattr(body, "group_instance_id", None)
        )
        if body.__version__ < _MEMBER_EPOCH_FROM_VERSION and self._uses_member_epochs(body):
            return ErrorCode.unsupported_version
        try:
            return await self._services.groups.commit(
                body.group_id, identity, body.generation_id_or_member_epoch, offsets
            )
        except GroupLimitError:
            raise
        except Exception as error:
            logger.warning(
                "offsets_not_committed", group=body.group_id, error=str(error) or "timed out"
            )
            return coordinator_error_code(error, ErrorCode.coordinator_not_available)

    def _uses_member_epochs(self, body: Any) -> bool:
        group = self._services.groups.loaded(body.group_id)
        if group is None or group.kind is not GroupType.CONSUMER:
            return False
        member = group.members.get(body.member_id)
        return member is not None and not member.classic_session_timeout_ms


class OffsetFetchHandler(ApiHandler):
    """Handles OffsetFetch v1 to v10."""

    async def __call__(self, call: Call) -> Answer:
        """Offsets of one group, or from v8 on of several; -1 where none is committed."""
        body = call.body
        stable = getattr(body, "require_stable", False)
        if hasattr(body, "groups"):
            return {"groups": await self._groups(distinct_groups(body.groups), stable=stable)}
        answer = await self._group(body, stable=stable)
        error = answer["error_code"]
        # v1 has no top-level error code.
        if call.version == 1 and error is not ErrorCode.none:
            for topic in answer["topics"]:
                for partition in topic["partitions"]:
                    partition["error_code"] = error
        topics = [
            {"name": topic["name"], "partitions": topic["partitions"]} for topic in answer["topics"]
        ]
        return {"error_code": error, "topics": topics}

    async def _groups(self, asked: Sequence[Any], *, stable: bool) -> list[dict[str, Any]]:
        """Answers for each group. Once the response is full, the remaining groups are refused."""
        answers, size_bytes, full = [], 0, ErrorCode.none
        async for group in in_turns(asked):
            try:
                if not full:
                    check(OFFSET_FETCH, size_bytes, ErrorCode.invalid_request)
            except GroupLimitError as error:
                full = limit_code(group.group_id, error)
            if full:
                answers.append({"group_id": group.group_id, "topics": (), "error_code": full})
                continue
            answers.append(await self._group(group, stable=stable))
            size_bytes += sum(
                _FETCHED_OFFSET_BYTES + len(partition["metadata"])
                for topic in answers[-1]["topics"]
                for partition in topic["partitions"]
            )
        return answers

    async def _group(self, asked: Any, *, stable: bool) -> dict[str, Any]:
        if asked.topics is not None:
            asked = replace(asked, topics=tuple(distinct_topics(asked.topics)))
        error = self._services.placement.refusal(asked.group_id) or await self._check_member(asked)
        if error is ErrorCode.coordinator_not_available:
            error = _RETRY_OFFSET_FETCH
        found: list[GroupOffset] = []
        pending: set[tuple[str, int]] = set()
        if error is ErrorCode.none:
            try:
                await self._services.groups.check_id(asked.group_id)
                if stable:
                    pending = await self._services.transactions.offsets.pending(asked.group_id)
                found = await self._fetch(asked)
            except GroupLimitError as failure:
                error = limit_code(asked.group_id, failure)
            except Exception as failure:
                logger.warning("offsets_not_fetched", group=asked.group_id, error=str(failure))
                error = coordinator_error_code(failure, _RETRY_OFFSET_FETCH)
        topics = self._asked_topics(asked, found) if asked.topics is not None else self._all(found)
        if pending:
            self._mark_unstable(topics, pending)
        return {"group_id": asked.group_id, "topics": topics, "error_code": error}

    def _mark_unstable(self, topics: list[dict[str, Any]], pending: set[tuple[str, int]]) -> None:
        for entry in topics:
            topic = (
                self._services.view.topic(entry["name"])
                if "name" in entry
                else self._services.topic_of(SimpleNamespace(**entry))
            )
            for partition in entry["partitions"]:
                index = partition["partition_index"]
                if topic is not None and (topic.name, index) in pending:
                    partition.update(_partition(index, None, ErrorCode.unstable_offset_commit))

    async def _check_member(self, requested: Any) -> ErrorCode:
        """Checks the member epoch. From v9, members of a consumer group identify themselves."""
        if not getattr(requested, "member_id", None) or requested.member_epoch < 0:
            return ErrorCode.none
        groups = self._services.groups
        error = await groups.load(requested.group_id)
        if error or (group := groups.loaded(requested.group_id)) is None:
            return error
        return group.check_offsets(requested.member_id, requested.member_epoch)

    async def _fetch(self, asked: Any) -> list[GroupOffset]:
        if asked.topics is None:
            return await self._services.groups.offsets.fetch_offsets(asked.group_id, None)
        partitions = [
            (topic.name, partition)
            for requested in asked.topics
            if (topic := self._services.topic_of(requested)) is not None
            for partition in requested.partition_indexes
        ]
        if not partitions:
            return []
        return await self._services.groups.offsets.fetch_offsets(asked.group_id, partitions)

    def _asked_topics(self, asked: Any, found: Sequence[GroupOffset]) -> list[dict[str, Any]]:
        by_partition = {(offset.topic, offset.partition): offset for offset in found}
        topics = []
        for requested in asked.topics:
            topic = self._services.topic_of(requested)
            unknown_id = topic is None and hasattr(requested, "topic_id")
            code = ErrorCode.unknown_topic_id if unknown_id else ErrorCode.none
            name = topic.name if topic is not None else ""
            topics.append(
                {
                    **topic_key(requested),
                    "partitions": [
                        _partition(index, by_partition.get((name, index)), code)
                        for index in requested.partition_indexes
                    ],
                }
            )
        return topics

    def _all(self, found: Sequence[GroupOffset]) -> list[dict[str, Any]]:
        by_topic: dict[str, list[dict[str, Any]]] = {}
        for offset in found:
            by_topic.setdefault(offset.topic, []).append(
                _partition(offset.partition, offset, ErrorCode.none)
            )
        topics = []
        for name, partitions in by_topic.items():
            topic = self._services.view.topic(name)
            # Offsets of a deleted topic are useless.
            if topic is not None:
                topics.append({"name": name, "topic_id": topic.topic_id, "partitions": partitions})
        return topics


class OffsetDeleteHandler(ApiHandler):
    """Handles OffsetDelete v0 (KIP-496)."""

    async def __call__(self, call: Call) -> Answer:
        """Deletes offsets of topics that no member consumes."""
        body = call.body
        names = {topic.name for topic in body.topics}
        codes = {name: ErrorCode.unknown_topic_or_partition for name in names if _is_no_topic(name)}
        try:
            groups = self._services.groups
            async with groups.writing(body.group_id):
                coordination = self._services.placement.coordination(body.group_id)
                error, subscribed = await self._refusal(body.group_id, names)
                codes |= dict.fromkeys(subscribed, ErrorCode.group_subscribed_to_topic)
                free = {
                    (topic.name, partition.partition_index): None
                    for topic in body.topics
                    if topic.name not in codes
                    for partition in topic.partitions
                }
                if error is ErrorCode.none:
                    await groups.delete_offsets(body.group_id, list(free), coordination)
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
                            "error_code": codes.get(topic.name, ErrorCode.none),
                        }
                        for partition in topic.partitions
                    ],
                }
                for topic in body.topics
            ],
        }

    async def _refusal(self, group_id: str, names: set[str]) -> tuple[ErrorCode, set[str]]:
        """The group's error, and which of the topics its members subscribe to; all if that is unknown."""
        groups = self._services.groups
        has_offsets = await groups.offsets.has_offsets(group_id)
        usage, classic = await groups.usage(group_id), groups.get(group_id)
        if usage is None:
            is_known = has_offsets or classic is not None
            return ErrorCode.none if is_known else ErrorCode.group_id_not_found, set()
        if usage.kind == GroupType.SHARE:
            return ErrorCode.group_id_not_found, set()
        if not usage.is_empty and usage.protocol_type != CONSUMER_PROTOCOL:
            return ErrorCode.non_empty_group, set()
        topics = usage.topics
        if topics is None and classic is not None:
            # A rebalance suspends expiry, but not deletion on request.
            subscriptions = {member.metadata(classic.protocol_name) for member in classic.members}
            topics = await asyncio.to_thread(topics_of, subscriptions)
        return ErrorCode.none, names if topics is None else names & topics


def _retention_ms(body: Any) -> int | None:
    """The retention in OffsetCommit v2 to v4, where -1 asks for the broker's."""
    asked_ms = millis(body.retention_time) if hasattr(body, "retention_time") else -1
    return None if asked_ms == -1 else max(asked_ms, 0)


def _is_no_topic(name: str) -> bool:
    """Whether no topic can have the name. Offsets of a topic that no longer exists may be deleted."""
    return len(name) > _MAX_TOPIC_LENGTH or not (name.isascii() and name.isprintable())


def _partition(index: int, found: GroupOffset | None, code: ErrorCode) -> dict[str, Any]:
    return {
        "partition_index": index,
        "committed_offset": found.offset if found else -1,
        "committed_leader_epoch": found.leader_epoch if found else -1,
        "metadata": found.metadata if found else "",
        "error_code": code,
    }
