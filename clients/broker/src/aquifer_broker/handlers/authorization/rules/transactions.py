"""Rules for producer ids and transactions."""

from typing import Any, Final

from aquifer_core.cluster_metadata.access import CLUSTER_NAME, Operation, ResourceType
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.handlers.authorization.rules.parts import (
    ElementRule,
    NextHandler,
    failed_partitions,
    on_cluster,
    on_topic,
    on_transaction,
    requires,
)
from aquifer_broker.protocol.dispatch import Answer, Call
from aquifer_broker.protocol.entities import Sparse

_ADDED: Final = ElementRule(
    on_topic(Operation.WRITE),
    failed_partitions(response_field="results_by_partition", error_field="partition_error_code"),
    "v3_and_below_topics",
    "results_by_topic_v3_and_below",
)


def check_producer(access: Access, body: Any) -> ErrorCode:
    """Write on the transactional id; without one, Write on any topic or IdempotentWrite on the cluster."""
    if body.transactional_id is not None:
        return access.check(Operation.WRITE, ResourceType.TRANSACTIONAL_ID, body.transactional_id)
    if access.allows_some_topic(Operation.WRITE):
        return ErrorCode.none
    return access.check(Operation.IDEMPOTENT_WRITE, ResourceType.CLUSTER)


async def add_partitions(call: Call, access: Access, handler: NextHandler) -> Any:
    """Write on the transactional id and on all topics. From v4 the API is for brokers."""
    body = call.body
    if call.version >= 4:
        return await requires(on_cluster(Operation.CLUSTER_ACTION))(call, access, handler)
    if code := on_transaction(Operation.WRITE)(access, body.v3_and_below_transactional_id):
        return _ADDED.fail_all(body, code)
    allowed, failed = await _ADDED.split(call, access, body.v3_and_below_topics)
    if not failed:
        return await handler(call)
    skipped = [_ADDED.failure(topic, ErrorCode.operation_not_attempted) for topic in allowed]
    return {_ADDED.response_field: skipped + failed}


def check_marker(access: Access, marker: Any) -> ErrorCode:
    """A client can never commit. It needs Alter or ClusterAction to abort a hanging transaction (KIP-664)."""
    if marker.transaction_result:
        return access.record(
            (Operation.CLUSTER_ACTION, ResourceType.CLUSTER, CLUSTER_NAME), allowed=False
        )
    can_act = access.allows(Operation.CLUSTER_ACTION, ResourceType.CLUSTER)
    return access.check(
        Operation.CLUSTER_ACTION if can_act else Operation.ALTER, ResourceType.CLUSTER
    )


def failed_marker(marker: Any, code: ErrorCode) -> Answer:
    """A marker with the error on each partition."""
    failure = failed_partitions("partition_indexes")
    return {
        "producer_id": marker.producer_id,
        "topics": [failure(topic, code) for topic in marker.topics],
    }


async def describe_transactions(call: Call, access: Access, handler: NextHandler) -> Any:
    """Describe on each transactional id. Topics without Describe are omitted."""
    response = await ElementRule(
        on_transaction(Operation.DESCRIBE),
        lambda key, code: Sparse(transactional_id=key, error_code=code, topics=()),
        "transactional_ids",
        "transaction_states",
    )(call, access, handler)
    for state in response["transaction_states"]:
        state["topics"] = [
            topic for topic in state["topics"] if access.can_describe(topic["topic"])
        ]
    return response


async def list_transactions(call: Call, access: Access, handler: NextHandler) -> Any:
    """Lists the transactional ids with Describe."""
    response = await handler(call)
    response["transaction_states"] = [
        state
        for state in response["transaction_states"]
        if access.allows(
            Operation.DESCRIBE, ResourceType.TRANSACTIONAL_ID, state["transactional_id"]
        )
    ]
    return response
