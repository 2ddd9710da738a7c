"""Authorization rules for records and topics.

A rule checks a request against the ACLs, passes the allowed parts to the API's `handler`, and adds
errors for the denied parts. Where only the handler knows which topics it will touch, the rule gives
it the predicate `call.allows_topic`. Capitalised words such as Describe and Write are Kafka's ACL
operations.
"""

from collections.abc import Awaitable
from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.access import CLUSTER_NAME, Operation, ResourceType
from aquifer_core.errors import InvalidRequestError
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization import denials
from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.handlers.authorization.rules.parts import ElementRule, on_topic, split
from aquifer_broker.protocol.client import Deferred
from aquifer_broker.protocol.dispatch import Call, Handler, with_body
from aquifer_broker.protocol.messages.fetch import replica_id_of
from aquifer_broker.protocol.messages.produce import ProduceAnswer, refused, topic_response
from aquifer_broker.protocol.messages.requests import (
    CreatableTopic,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
    CreateTopicsRequest,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
    DeleteTopicsRequest,
    DeleteTopicState,
    DescribeTopicPartitionsRequest,
    FetchRequest,
    ListOffsetsRequest,
    ListOffsetsTopic,
    MetadataRequest,
    MetadataRequestTopic,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderTopic,
    ProduceRequest,
    TopicProduceData,
)
from aquifer_broker.protocol.messages.responses import (
    CreatableTopicResult,
    CreatePartitionsResponse,
    CreatePartitionsTopicResult,
    CreateTopicsResponse,
    DeletableTopicResult,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
    DeleteTopicsResponse,
    DescribeTopicPartitionsResponse,
    FetchResponse,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
    MetadataResponse,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
    ProduceResponse,
    TopicProduceResponse,
)

_ATTRIBUTES_LOW_BYTE: Final = 22
_TRANSACTIONAL: Final = 0x10
_NULLABLE_NAMES_SINCE: Final = 12
_DELETION_BY_ID_SINCE: Final = 6


async def produce(
    call: Call[ProduceRequest], access: Access, handler: Handler[ProduceRequest, ProduceAnswer]
) -> ProduceAnswer:
    """Requires Write on each topic and on the transactional id. A denied id fails all topics."""
    transaction_denial = _check_transaction(access, call.body)
    allowed, failed = [], []

    def decide(topic: TopicProduceData) -> None:
        if code := transaction_denial or access.check_topic(Operation.WRITE, topic):
            partitions = [refused(partition.index, code) for partition in topic.partition_data]
            failed.append(topic_response(topic.topic_key, partitions))
        else:
            allowed.append(topic)

    await call.pace.map(decide, call.body.topic_data)
    if transaction_denial or failed:
        return await _produce_partly(call, handler, allowed, failed)
    return await handler(call)


def _check_transaction(access: Access, body: ProduceRequest) -> ErrorCode:
    if body.transactional_id is not None:
        return access.check(Operation.WRITE, ResourceType.TRANSACTIONAL_ID, body.transactional_id)
    if has_transactional_batch(body):
        return access.record((Operation.WRITE, ResourceType.TRANSACTIONAL_ID, ""), allowed=False)
    return ErrorCode.none


def has_transactional_batch(body: ProduceRequest) -> bool:
    """Whether any batch of a Produce request has the transactional bit in its attributes."""
    for topic in body.topic_data:
        for data in topic.partition_data:
            batch = data.records or b""
            if len(batch) > _ATTRIBUTES_LOW_BYTE and batch[_ATTRIBUTES_LOW_BYTE] & _TRANSACTIONAL:
                return True
    return False


async def _produce_partly(
    call: Call[ProduceRequest],
    handler: Handler[ProduceRequest, ProduceAnswer],
    allowed: list[TopicProduceData],
    failed: list[TopicProduceResponse],
) -> ProduceAnswer:
    """Produces to the `allowed` topics, and adds the `failed` ones to the response.

    Raises:
        InvalidRequestError: The request has acks=0, so only closing the connection can tell the
            producer of the denial.
    """

    def merge(response: ProduceResponse) -> ProduceResponse:
        return {"responses": [*response["responses"], *failed]}

    result = await handler(with_body(call, replace(call.body, topic_data=tuple(allowed))))
    if result is None:  # A request with acks=0 gets no response.
        raise InvalidRequestError(
            "not authorized with acks=0: closing the connection to notify the producer"
        )
    return result.then(merge) if isinstance(result, Deferred) else merge(result)


def fetch(
    call: Call[FetchRequest], access: Access, handler: Handler[FetchRequest, FetchResponse]
) -> Awaitable[FetchResponse]:
    """Requires Read on each topic of a consumer's fetch.

    The handler applies the check, because a session includes topics that the request does not name.

    Requests of brokers never reach the rules, so a fetch with a replica id comes from a client that
    poses as a follower. This rule records a denial for the audit log, and the handler refuses the
    fetch.
    """
    if replica_id_of(call.body) < 0:

        def may_read(name: str) -> bool:
            return access.check(Operation.READ, ResourceType.TOPIC, name) is ErrorCode.none

        return handler(replace(call, allows_topic=may_read))
    access.record((Operation.CLUSTER_ACTION, ResourceType.CLUSTER, CLUSTER_NAME), allowed=False)
    return handler(call)


def _check_epoch_lookup(access: Access, requested: OffsetForLeaderTopic) -> ErrorCode:
    """Requires ClusterAction on the cluster, or Describe on the topic."""
    if access.allows(Operation.CLUSTER_ACTION, ResourceType.CLUSTER):
        return ErrorCode.none
    return access.check_topic(Operation.DESCRIBE, requested)


async def metadata(
    call: Call[MetadataRequest], access: Access, handler: Handler[MetadataRequest, MetadataResponse]
) -> MetadataResponse:
    """Requires Describe on each topic, and Create on one that would be created automatically.

    The error for a denied topic does not reveal whether the topic exists. A request for all topics
    gets those that the client may describe.
    """
    body, services = call.body, access.services
    if body.topics is None or (call.version == 0 and not body.topics):
        return await handler(replace(call, allows_topic=access.can_describe))
    auto_creates = services.config.auto_create_topics and body.allow_auto_topic_creation

    def check(access: Access, requested: MetadataRequestTopic) -> ErrorCode:
        code = access.check_topic(Operation.DESCRIBE, requested)
        if not code and auto_creates and services.find_topic(requested.topic_key) is None:
            return _check_topic_or_cluster(access, Operation.CREATE, requested.name or "")
        return code

    allowed, failed = await split(call, access, body.topics, check, denials.metadata_topic)
    if call.version < _NULLABLE_NAMES_SINCE:
        for topic in failed:
            topic["name"] = topic["name"] or ""

    def may_create(name: str) -> bool:
        return not _check_topic_or_cluster(access, Operation.CREATE, name)

    # The handler gets a predicate for two cases. If a topic is deleted after the check above, the
    # handler would create it again, which needs Create. If every topic was denied, v0 takes the
    # empty list to mean all topics, so the predicate must reject them all.
    allows_topic = may_create if allowed else lambda _: False
    narrowed = with_body(call, replace(body, topics=allowed))
    response = await handler(replace(narrowed, allows_topic=allows_topic))
    response["topics"] = [*response["topics"], *failed]
    return response


async def describe_topic_partitions(
    call: Call[DescribeTopicPartitionsRequest],
    access: Access,
    handler: Handler[DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse],
) -> DescribeTopicPartitionsResponse:
    """Requires Describe on each topic, and appends an error for each denied topic that was named.

    The handler itself skips the denied topics, so that its cursor never names one.
    """
    response = await handler(replace(call, allows_topic=access.can_describe))
    _, failed = await split(
        call, access, call.body.topics, on_topic(Operation.DESCRIBE), denials.described_topic
    )
    response["topics"] = [*response["topics"], *failed]
    return response


async def create_topics(
    call: Call[CreateTopicsRequest],
    access: Access,
    handler: Handler[CreateTopicsRequest, CreateTopicsResponse],
) -> CreateTopicsResponse:
    """Requires Create on the cluster or on each topic.

    The response shows a new topic's counts and configs only to a client with DescribeConfigs on it.
    """
    response = await _CREATE_TOPICS(call, access, handler)
    for topic in response["topics"]:
        if not topic["error_code"] and not access.allows(
            Operation.DESCRIBE_CONFIGS, ResourceType.TOPIC, topic["name"]
        ):
            topic["topic_config_error_code"] = ErrorCode.topic_authorization_failed
            topic["num_partitions"] = topic["replication_factor"] = -1
            topic["configs"] = ()
    return response


def delete_topics(
    call: Call[DeleteTopicsRequest],
    access: Access,
    handler: Handler[DeleteTopicsRequest, DeleteTopicsResponse],
) -> Awaitable[DeleteTopicsResponse]:
    """Requires Delete on the cluster or on each topic.

    Without Delete on the cluster, a deletion by name also requires Describe on the topic. If a
    deletion by id is denied, the response reveals the topic's name only to a client with Describe.
    """
    if call.version < _DELETION_BY_ID_SINCE:
        return _DELETE_TOPICS_BY_NAME(call, access, handler)

    def failure(requested: DeleteTopicState, code: ErrorCode) -> DeletableTopicResult:
        result = denials.deleted_topic(requested, code)
        name = access.topic_name(requested)
        if name is not None and access.can_describe(name):
            result["name"] = name
        return result

    rule = ElementRule[
        DeleteTopicsRequest, DeleteTopicsResponse, DeleteTopicState, DeletableTopicResult
    ](
        check=_check_requested_deletion,
        failure=failure,
        elements=lambda body: body.topics,
        with_elements=lambda body, allowed: replace(body, topics=allowed),
        results=lambda response: response["responses"],
        response=lambda results: {"responses": results},
    )
    return rule(call, access, handler)


def _check_create(access: Access, requested: CreatableTopic) -> ErrorCode:
    return _check_topic_or_cluster(access, Operation.CREATE, requested.name)


def _check_requested_deletion(access: Access, requested: DeleteTopicState) -> ErrorCode:
    """Checks a topic of DeleteTopics v6, which must have either a name or an id."""
    if (requested.name is None) == (requested.topic_id is None):
        return ErrorCode.invalid_request
    if requested.name is not None:
        return _check_deletion_by_name(access, requested.name)
    name = access.topic_name(requested)
    return ErrorCode.unknown_topic_id if name is None else _check_deletion(access, name)


def _check_deletion_by_name(access: Access, name: str) -> ErrorCode:
    """Checks a deletion by name, without revealing whether a topic that is hidden by ACLs exists."""
    if access.allows(Operation.DELETE, ResourceType.CLUSTER) or access.can_describe(name):
        return _check_deletion(access, name)
    return access.record((Operation.DELETE, ResourceType.TOPIC, name), allowed=False)


def _check_deletion(access: Access, name: str) -> ErrorCode:
    code = _check_topic_or_cluster(access, Operation.DELETE, name)
    if code and access.services.view.topic(name) is None:
        return ErrorCode.unknown_topic_or_partition
    return code


def _check_topic_or_cluster(access: Access, operation: Operation, name: str) -> ErrorCode:
    if not access.is_protected(name) and access.allows(operation, ResourceType.CLUSTER):
        return access.record((operation, ResourceType.TOPIC, name), allowed=True)
    return access.check(operation, ResourceType.TOPIC, name)


_CREATE_TOPICS: Final = ElementRule[
    CreateTopicsRequest, CreateTopicsResponse, CreatableTopic, CreatableTopicResult
](
    check=_check_create,
    failure=denials.created_topic,
    elements=lambda body: body.topics,
    with_elements=lambda body, allowed: replace(body, topics=allowed),
    results=lambda response: response["topics"],
    response=lambda results: {"topics": results},
)

_DELETE_TOPICS_BY_NAME: Final = ElementRule[
    DeleteTopicsRequest, DeleteTopicsResponse, str, DeletableTopicResult
](
    check=_check_deletion_by_name,
    failure=denials.deleted_topic,
    elements=lambda body: body.topic_names,
    with_elements=lambda body, allowed: replace(body, topic_names=allowed),
    results=lambda response: response["responses"],
    response=lambda results: {"responses": results},
)

CREATE_PARTITIONS: Final = ElementRule[
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
    CreatePartitionsTopicResult,
](
    check=on_topic(Operation.ALTER),
    failure=denials.created_partitions,
    elements=lambda body: body.topics,
    with_elements=lambda body, allowed: replace(body, topics=allowed),
    results=lambda response: response["results"],
    response=lambda results: {"results": results},
)

DELETE_RECORDS: Final = ElementRule[
    DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic, DeleteRecordsTopicResult
](
    check=on_topic(Operation.DELETE),
    failure=denials.deleted_records,
    elements=lambda body: body.topics,
    with_elements=lambda body, allowed: replace(body, topics=allowed),
    results=lambda response: response["topics"],
    response=lambda results: {"topics": results},
)

LIST_OFFSETS: Final = ElementRule[
    ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic, ListOffsetsTopicResponse
](
    check=on_topic(Operation.DESCRIBE),
    failure=denials.listed_offsets,
    elements=lambda body: body.topics,
    with_elements=lambda body, allowed: replace(body, topics=allowed),
    results=lambda response: response["topics"],
    response=lambda results: {"topics": results},
)

OFFSET_FOR_LEADER_EPOCH: Final = ElementRule[
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderTopic,
    OffsetForLeaderTopicResult,
](
    check=_check_epoch_lookup,
    failure=denials.epoch_ends,
    elements=lambda body: body.topics,
    with_elements=lambda body, allowed: replace(body, topics=allowed),
    results=lambda response: response["topics"],
    response=lambda results: {"topics": results},
)
