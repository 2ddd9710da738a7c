"""Rules for records and topics."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any, Final

from aquifer_core.cluster_metadata.access import CLUSTER_NAME, Operation, ResourceType
from aquifer_core.errors import InvalidRequestError
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.handlers.authorization.rules.parts import (
    ElementRule,
    NextHandler,
    failed_topic,
    on_topic,
    with_body,
)
from aquifer_broker.protocol.client import Deferred
from aquifer_broker.protocol.dispatch import Answer, Call
from aquifer_broker.protocol.entities import Sparse
from aquifer_broker.protocol.messages.fetch import FetchRequest, FetchResponse, replica_id_of
from aquifer_broker.protocol.messages.produce import (
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
    TopicResponse,
    key_of,
    refused,
    topic_response,
)

_ATTRIBUTES_LOW_BYTE: Final = 22
_TRANSACTIONAL: Final = 0x10
_OPTIONAL_AUTO_CREATION_SINCE: Final = 4

ProduceAnswer = ProduceResponse | Deferred[ProduceResponse] | None
NextProduce = Callable[[Call[ProduceRequest]], Awaitable[ProduceAnswer]]


async def produce(
    call: Call[ProduceRequest], access: Access, handler: NextProduce
) -> ProduceAnswer:
    """Write on each topic, and on the transactional id."""
    denial = _check_transaction(access, call.body)
    allowed, failed = [], []

    def decide(topic: TopicProduceData) -> None:
        if code := denial or access.check_topic(Operation.WRITE, topic):
            partitions = [refused(partition.index, code) for partition in topic.partition_data]
            failed.append(topic_response(key_of(topic, call.version), partitions))
        else:
            allowed.append(topic)

    await call.pace.map(decide, call.body.topic_data)
    if denial or failed:
        return await _produce_partly(call, handler, allowed, failed)
    return await handler(call)


def _check_transaction(access: Access, body: ProduceRequest) -> ErrorCode:
    if body.transactional_id is not None:
        return access.check(Operation.WRITE, ResourceType.TRANSACTIONAL_ID, body.transactional_id)
    if has_transactional_batch(body):
        return access.record((Operation.WRITE, ResourceType.TRANSACTIONAL_ID, ""), allowed=False)
    return ErrorCode.none


def has_transactional_batch(body: ProduceRequest) -> bool:
    """Whether a batch of a Produce request is marked as transactional."""
    for topic in body.topic_data:
        for data in topic.partition_data:
            batch = data.records or b""
            if len(batch) > _ATTRIBUTES_LOW_BYTE and batch[_ATTRIBUTES_LOW_BYTE] & _TRANSACTIONAL:
                return True
    return False


async def _produce_partly(
    call: Call[ProduceRequest],
    handler: NextProduce,
    allowed: list[TopicProduceData],
    failed: list[TopicResponse],
) -> ProduceAnswer:
    def merge(response: ProduceResponse) -> ProduceResponse:
        return {"responses": [*response["responses"], *failed]}

    result = await handler(with_body(call, topic_data=allowed))
    if result is None:
        raise InvalidRequestError(
            "not authorized with acks=0: closing the connection to notify the producer"
        )
    return result.then(merge) if isinstance(result, Deferred) else merge(result)


def fetch(
    call: Call[FetchRequest], access: Access, handler: NextHandler
) -> Awaitable[FetchResponse]:
    """Read on each topic, which in a session the request need not name.

    The handler itself refuses a replica id from anyone but that broker.
    """
    if replica_id_of(call.body, call.version) < 0:

        def may_read(name: str) -> bool:
            return not access.check(Operation.READ, ResourceType.TOPIC, name)

        return handler(replace(call, allows_topic=may_read))
    access.record((Operation.CLUSTER_ACTION, ResourceType.CLUSTER, CLUSTER_NAME), allowed=False)
    return handler(call)


def check_epoch_lookup(access: Access, requested: Any) -> ErrorCode:
    """ClusterAction on the cluster, or Describe on the topic."""
    if access.allows(Operation.CLUSTER_ACTION, ResourceType.CLUSTER):
        return ErrorCode.none
    return access.check_topic(Operation.DESCRIBE, requested)


async def metadata(call: Call, access: Access, handler: NextHandler) -> Any:
    """Describe on each topic, and Create to create it. A denied topic does not reveal whether it exists."""
    body, services = call.body, access.services
    if body.topics is None or (call.version == 0 and not body.topics):
        return await handler(replace(call, allows_topic=access.can_describe))
    creates = services.config.auto_create_topics and (
        call.version < _OPTIONAL_AUTO_CREATION_SINCE or body.allow_auto_topic_creation
    )

    def check(access: Access, requested: Any) -> ErrorCode:
        code = access.check_topic(Operation.DESCRIBE, requested)
        if not code and creates and services.topic_of(requested) is None:
            return _check_create(access, requested)
        return code

    allowed, failed = await ElementRule(check, failed_topic).split(call, access, body.topics)
    if call.version < 12:
        for topic in failed:
            topic["name"] = topic["name"] or ""

    def may_create(name: str) -> bool:
        return not _check_topic_or_cluster(access, Operation.CREATE, name)

    # A topic may be deleted after its check. In v0 an empty list selects all topics.
    allows_topic = may_create if allowed else lambda _: False
    response = await handler(replace(with_body(call, topics=allowed), allows_topic=allows_topic))
    response["topics"] = [*response["topics"], *failed]
    return response


async def describe_topic_partitions(call: Call, access: Access, handler: NextHandler) -> Any:
    """Describe on each topic. The handler filters, so that its cursor names no topic that ACLs deny."""
    response = await handler(replace(call, allows_topic=access.can_describe))
    _, failed = await ElementRule(on_topic(Operation.DESCRIBE), failed_topic).split(
        call, access, call.body.topics
    )
    response["topics"] = [*response["topics"], *failed]
    return response


async def create_topics(call: Call, access: Access, handler: NextHandler) -> Any:
    """Create on the cluster or the topic; DescribeConfigs to see the resulting configuration."""
    response = await ElementRule(_check_create, failed_topic)(call, access, handler)
    for topic in response["topics"]:
        if not topic["error_code"] and not access.allows(
            Operation.DESCRIBE_CONFIGS, ResourceType.TOPIC, topic["name"]
        ):
            topic.update(
                topic_config_error_code=ErrorCode.topic_authorization_failed,
                num_partitions=-1,
                replication_factor=-1,
                configs=(),
            )
    return response


def delete_topics(call: Call, access: Access, handler: NextHandler) -> Awaitable[Any]:
    """Delete on the cluster, or Describe and Delete on the topic."""

    def failure(requested: Any, code: ErrorCode) -> Answer:
        if isinstance(requested, str):
            return Sparse(name=requested, error_code=code)
        name = access.topic_name(requested)
        is_visible = name is not None and access.can_describe(name)
        return Sparse(failed_topic(requested, code), name=name if is_visible else requested.name)

    request_field = "topics" if call.version >= 6 else "topic_names"
    return ElementRule(_check_delete, failure, request_field, "responses")(call, access, handler)


def _check_create(access: Access, requested: Any) -> ErrorCode:
    return _check_topic_or_cluster(access, Operation.CREATE, requested.name)


def _check_delete(access: Access, requested: Any) -> ErrorCode:
    name, topic_id = getattr(requested, "name", requested), getattr(requested, "topic_id", None)
    if (name is None) == (topic_id is None):
        return ErrorCode.invalid_request
    if name is None:
        if (name := access.topic_name(requested)) is None:
            return ErrorCode.unknown_topic_id
    elif not access.allows(Operation.DELETE, ResourceType.CLUSTER) and not access.can_describe(
        name
    ):
        return access.record((Operation.DELETE, ResourceType.TOPIC, name), allowed=False)
    code = _check_topic_or_cluster(access, Operation.DELETE, name)
    if code and access.services.view.topic(name) is None:
        return ErrorCode.unknown_topic_or_partition
    return code


def _check_topic_or_cluster(access: Access, operation: Operation, name: str) -> ErrorCode:
    if not access.is_protected(name) and access.allows(operation, ResourceType.CLUSTER):
        return access.record((operation, ResourceType.TOPIC, name), allowed=True)
    return access.check(operation, ResourceType.TOPIC, name)
