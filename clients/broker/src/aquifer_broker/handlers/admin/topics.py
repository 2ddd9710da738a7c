"""CreateTopics, DeleteTopics and CreatePartitions.

A coordinated topic has no real replicas. Clients are *shown* a number of replicas for it, which may
be lower than the replication factor that was declared.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from typing import Final

import structlog
from aquifer_core.bounds.stored import TOPICS_PER_REQUEST
from aquifer_core.cluster_metadata.topology import NewPartitions, NewTopic, TopicInfo, TopicResult
from aquifer_core.config.declared import configs_to_store
from aquifer_core.errors import AquiferError
from aquifer_core.ids import KafkaUuid
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.handlers.admin.config_entries import topic_entries
from aquifer_broker.handlers.admin.config_resources import dynamic_of
from aquifer_broker.handlers.admin.topic_creation import TopicCreation, creation_error_code
from aquifer_broker.handlers.services import ApiHandler, BrokerServices
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.error_codes import error_code_of, error_code_of_reason
from aquifer_broker.protocol.messages.requests import (
    CreatableTopic,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
    CreateTopicsRequest,
    DeleteTopicsRequest,
)
from aquifer_broker.protocol.messages.responses import (
    CreatableTopicConfigs,
    CreatableTopicResult,
    CreatePartitionsResponse,
    CreatePartitionsTopicResult,
    CreateTopicsResponse,
    DeletableTopicResult,
    DeleteTopicsResponse,
    DescribeConfigsResourceResult,
)

logger = structlog.get_logger(__name__)

_Named = tuple[str | None, KafkaUuid | None]
"""A topic's name or id in a DeleteTopics request."""

_TOPICS_WITH_DEFAULTS: Final = 1_000
"""A response for more topics lists only the configs that were set, not some fifty defaults for each."""
_TOPICS_PER_TURN: Final = 100
_TWICE: Final = "the topic appears twice in the request"


class CreateTopicsHandler:
    """Handles CreateTopics v2 to v7."""

    def __init__(self, services: BrokerServices, creation: TopicCreation) -> None:
        self._services = services
        self._creation = creation

    async def __call__(self, call: Call[CreateTopicsRequest]) -> CreateTopicsResponse:
        """Creates the valid topics, with one result per topic."""
        body = call.body
        counts = Counter(topic.name for topic in body.topics)
        accepted, refused = [], {}
        for topic in body.topics:
            if counts[topic.name] > 1:
                refused[topic.name] = _failed(topic.name, ErrorCode.invalid_request, _TWICE)
            elif topic.assignments and (refusal := _assignment_refusal(topic)):
                refused[topic.name] = refusal
            else:
                accepted.append(topic)
        try:
            TOPICS_PER_REQUEST.check(len(accepted))
            timeout_s = _timeout_s(self._services, body)
            new_topics = await self._creation.with_defaults(
                list(map(_new_topic, accepted)), timeout_s
            )
            results = await self._creation.create(
                new_topics, validate_only=body.validate_only, timeout_s=timeout_s
            )
        except (AquiferError, TimeoutError) as error:
            logger.warning("topics_not_created", error=str(error))
            code = creation_error_code(error)
            failed = [_failed(topic.name, code, str(error)) for topic in accepted]
            return {"topics": [*failed, *refused.values()]}
        answers = []
        lists_default_configs = len(new_topics) <= _TOPICS_WITH_DEFAULTS
        for new_topic, result in zip(new_topics, results, strict=True):
            answers.append(self._answer(new_topic, result, lists_default_configs))
            if len(answers) % _TOPICS_PER_TURN == 0:
                await asyncio.sleep(0)
        return {"topics": [*answers, *refused.values()]}

    def _answer(
        self, topic: NewTopic, result: TopicResult, with_defaults: bool
    ) -> CreatableTopicResult:
        """Returns the response entry for one topic: its error, or its id, counts and configs.

        Unless `with_defaults` is set, only the configs that the request has set are listed.
        """
        if result.reason is not None:
            return _failed(topic.name, _creation_code(topic, result, adds=True), result.message)
        partitions = len(topic.assignments) or topic.num_partitions
        if topic.assignments:
            first_replicas = next(iter(topic.assignments.values()))
            factor = len(first_replicas)
        else:
            # A factor that is still -1 stands for a default of one replica.
            factor = max(1, topic.replication_factor)
        configs = configs_to_store(topic.configs)
        # The metadata service may have made the topic coordinated, which only the configs that it
        # stored show. It leaves `result.topic` out of a large response.
        stored = configs if result.topic is None else dict(result.topic.configs)
        kind = kind_of(stored)
        if not kind.is_replicated:
            configs = stored
        return {
            "name": topic.name,
            "topic_id": result.topic_id or KafkaUuid.ZERO,
            "error_code": ErrorCode.none,
            "error_message": None,
            "num_partitions": partitions,
            "replication_factor": kind.shown_factor(self._services.view, factor),
            "configs": [
                _created_config(entry)
                for entry in topic_entries(
                    self._services.config,
                    dynamic_of(self._services),
                    configs,
                    None if with_defaults else topic.configs,
                    as_given=True,
                )
            ],
        }


class DeleteTopicsHandler(ApiHandler):
    """Handles DeleteTopics v1 to v6."""

    async def __call__(self, call: Call[DeleteTopicsRequest]) -> DeleteTopicsResponse:
        """Deletes topics by name or, from v6 on, by id.

        An entry that is repeated, or does not have exactly one of a name and an id, is refused.
        """
        asked = _asked(call.body)
        counts = Counter(asked)
        answers: dict[_Named, DeletableTopicResult] = {}
        for name, topic_id in asked:
            has_both_or_neither = (name is None) == (topic_id is None)
            if counts[name, topic_id] > 1 or has_both_or_neither:
                message = "specify each topic once, by name or by id"
                answers[name, topic_id] = _deletion_result(
                    name, topic_id, ErrorCode.invalid_request, message
                )
        valid = [name_and_id for name_and_id in asked if name_and_id not in answers]
        if valid:
            answers.update(zip(valid, await self._delete_topics(call.body, valid), strict=True))
        return {"responses": [answers[name_and_id] for name_and_id in counts]}

    async def _delete_topics(
        self, body: DeleteTopicsRequest, asked: Sequence[_Named]
    ) -> list[DeletableTopicResult]:
        """Deletes the topics in the metadata service, and returns their results in the order asked."""
        if not self._services.config.delete_topics_allowed:
            disabled = ErrorCode.topic_deletion_disabled
            return [
                _deletion_result(*named, disabled, "delete.topic.enable is false")
                for named in asked
            ]
        names = [name for name, _ in asked if name is not None]
        ids = [topic_id for _, topic_id in asked if topic_id is not None]
        timeout_s = _timeout_s(self._services, body)
        try:
            TOPICS_PER_REQUEST.check(len(asked))
            async with asyncio.timeout(timeout_s):
                results = await self._services.metadata.delete_topics(names, ids)
        except (AquiferError, TimeoutError) as error:
            logger.warning("topics_not_deleted", error=str(error))
            return [_deletion_result(*named, error_code_of(error), str(error)) for named in asked]
        await self._await_view(results, timeout_s)
        # The metadata service returns the results for names first, and then those for ids.
        by_name, by_id = iter(results[: len(names)]), iter(results[len(names) :])
        return [
            self._answer(topic_id, next(by_name if topic_id is None else by_id))
            for _, topic_id in asked
        ]

    def _answer(self, asked_id: KafkaUuid | None, result: TopicResult) -> DeletableTopicResult:
        if result.reason is None:
            return _deletion_result(result.name, result.topic_id, ErrorCode.none, None)
        code = error_code_of_reason(result.reason)
        if asked_id is not None and code is ErrorCode.unknown_topic_or_partition:
            return _deletion_result(None, asked_id, ErrorCode.unknown_topic_id, result.message)
        return _deletion_result(result.name, result.topic_id, code, result.message)

    async def _await_view(self, results: Sequence[TopicResult], timeout_s: float) -> None:
        view = self._services.view
        gone = [result.topic_id for result in results if result.reason is None and result.topic_id]
        await view.wait_until(
            lambda: all(view.topic_by_id(topic_id) is None for topic_id in gone),
            min(timeout_s, 2.0),
        )


class CreatePartitionsHandler(ApiHandler):
    """Handles CreatePartitions v0 to v3."""

    async def __call__(self, call: Call[CreatePartitionsRequest]) -> CreatePartitionsResponse:
        """Raises each topic's partition count, and returns a result for each topic."""
        body = call.body
        counts = Counter(topic.name for topic in body.topics)
        refused = {}
        for topic in body.topics:
            if counts[topic.name] > 1:
                refused[topic.name] = _partitions_result(
                    topic.name, ErrorCode.invalid_request, _TWICE
                )
            elif topic.assignments and (problem := self._assignment_problem(topic)):
                code = ErrorCode.invalid_replica_assignment
                refused[topic.name] = _partitions_result(topic.name, code, problem)
        wanted = [_new_partitions(topic) for topic in body.topics if topic.name not in refused]
        try:
            TOPICS_PER_REQUEST.check(len(wanted))
            async with asyncio.timeout(_timeout_s(self._services, body)):
                results = await self._services.metadata.create_partitions(
                    wanted, validate_only=body.validate_only
                )
        except (AquiferError, TimeoutError) as error:
            logger.warning("partitions_not_created", error=str(error))
            code = creation_error_code(error)
            failed = [_partitions_result(topic.name, code, str(error)) for topic in wanted]
            return {"results": [*failed, *refused.values()]}
        return {"results": [*map(self._answer, wanted, results, strict=True), *refused.values()]}

    def _assignment_problem(self, requested: CreatePartitionsTopic) -> str | None:
        """Returns why the new partitions' assignments have the wrong number of replicas, or None.

        A coordinated topic accepts either its declared or its shown number of replicas. A topic
        that is unknown or would not grow is left for the metadata service to refuse.
        """
        view = self._services.view
        if (topic := self._grown(requested.name, requested.count)) is None:
            return None
        kind = kind_of(topic.configs)
        if (factor := kind.replication_factor(topic)) is None:
            return None
        shown = kind.shown_factor(view, factor)
        sizes = {len(assignment.broker_ids) for assignment in requested.assignments or ()}
        if wrong := sizes - {factor, shown}:
            return (
                f"a new partition has {min(wrong)} replicas, but the replication factor is "
                f"{shown}; assign as many brokers"
            )
        return None

    def _grown(self, name: str, count: int) -> TopicInfo | None:
        """Returns the topic, if it has fewer partitions than `count`."""
        topic = self._services.view.topic(name)
        return topic if topic is not None and len(topic.partitions) < count else None

    def _answer(self, topic: NewPartitions, result: TopicResult) -> CreatePartitionsTopicResult:
        adds = self._grown(topic.name, topic.total_count) is not None
        return _partitions_result(
            topic.name, _creation_code(topic, result, adds=adds), result.message
        )


def _created_config(entry: DescribeConfigsResourceResult) -> CreatableTopicConfigs:
    return {
        "name": entry["name"],
        "value": entry["value"],
        "read_only": entry["read_only"],
        "config_source": entry["config_source"],
        "is_sensitive": entry["is_sensitive"],
    }


def _assignment_refusal(requested: CreatableTopic) -> CreatableTopicResult | None:
    """Returns the error for a new topic whose assignments are inconsistent, or else None.

    No partition may be assigned twice, and the partition count and the replication factor must be
    -1 or agree with the assignments. Kafka is stricter: it accepts only -1.
    """
    assignments = requested.assignments
    if len({assignment.partition_index for assignment in assignments}) < len(assignments):
        text = "a partition is assigned twice"
        return _failed(requested.name, ErrorCode.invalid_replica_assignment, text)
    counts_agree = requested.num_partitions in (-1, len(assignments))
    if not counts_agree or requested.replication_factor not in (-1, len(assignments[0].broker_ids)):
        text = "with assignments, set the partition count and the replication factor to -1"
        return _failed(requested.name, ErrorCode.invalid_request, text)
    return None


def _partitions_result(
    name: str, code: ErrorCode, message: str | None
) -> CreatePartitionsTopicResult:
    return {"name": name, "error_code": code, "error_message": message}


def _creation_code(
    topic: NewTopic | NewPartitions, result: TopicResult, *, adds: bool
) -> ErrorCode:
    """Returns Kafka's error code for the result of creating a topic or partitions.

    If the request has assignments, Kafka reports a wrong replication factor as
    INVALID_REPLICA_ASSIGNMENT. It does the same for a wrong partition count, but only if the
    request `adds` partitions, which means that it asks for more than the topic has.
    """
    code = ErrorCode.none if result.reason is None else error_code_of_reason(result.reason)
    misnumbered = code is ErrorCode.invalid_partitions and adds
    if topic.assignments and (misnumbered or code is ErrorCode.invalid_replication_factor):
        return ErrorCode.invalid_replica_assignment
    return code


def _new_topic(requested: CreatableTopic) -> NewTopic:
    return NewTopic(
        name=requested.name,
        num_partitions=requested.num_partitions,
        replication_factor=requested.replication_factor,
        assignments={
            assignment.partition_index: tuple(assignment.broker_ids)
            for assignment in requested.assignments
        },
        configs={
            config.name: config.value for config in requested.configs if config.value is not None
        },
    )


def _new_partitions(requested: CreatePartitionsTopic) -> NewPartitions:
    """Converts a topic of CreatePartitions. Its assignments are for the topic's last partitions."""
    assignments = requested.assignments or ()
    first_new_partition = requested.count - len(assignments)
    return NewPartitions(
        name=requested.name,
        total_count=requested.count,
        assignments={
            partition: tuple(assignment.broker_ids)
            for partition, assignment in enumerate(assignments, first_new_partition)
        },
    )


def _asked(body: DeleteTopicsRequest) -> list[_Named]:
    if body.topic_names:
        return [(name, None) for name in body.topic_names]
    return [
        (topic.name, KafkaUuid(topic.topic_id.bytes) if topic.topic_id else None)
        for topic in body.topics
    ]


def _timeout_s(
    services: BrokerServices,
    body: CreateTopicsRequest | DeleteTopicsRequest | CreatePartitionsRequest,
) -> float:
    """The client's timeout, capped at `request.timeout.ms`, which also replaces a non-positive one."""
    ours_ms = services.config.request_timeout_ms
    asked_ms = millis(body.timeout)
    return (min(asked_ms, ours_ms) if asked_ms > 0 else ours_ms) / 1000


def _failed(name: str, code: ErrorCode, message: str | None) -> CreatableTopicResult:
    return {
        "name": name,
        "topic_id": KafkaUuid.ZERO,
        "error_code": code,
        "error_message": message,
        "configs": None,
    }


def _deletion_result(
    name: str | None, topic_id: KafkaUuid | None, code: ErrorCode, message: str | None
) -> DeletableTopicResult:
    return {"name": name, "topic_id": topic_id, "error_code": code, "error_message": message}
