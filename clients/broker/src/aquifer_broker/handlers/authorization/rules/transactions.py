"""Authorization rules for producer ids and transactions.

A rule checks a request against the ACLs, passes the allowed parts to the API's `handler`, and adds
errors for the denied parts. Capitalised words such as Describe and Write are Kafka's ACL
operations.
"""

from dataclasses import replace
from typing import Final

from aquifer_core.cluster_metadata.access import CLUSTER_NAME, Operation, ResourceType
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization import denials
from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.handlers.authorization.rules.parts import (
    ElementRule,
    on_topic,
    on_transaction,
    split,
)
from aquifer_broker.protocol.dispatch import Call, Handler
from aquifer_broker.protocol.messages.requests import (
    AddPartitionsToTxnRequest,
    DescribeProducersRequest,
    DescribeProducersTopicRequest,
    DescribeTransactionsRequest,
    InitProducerIdRequest,
    ListTransactionsRequest,
    WritableTxnMarker,
    WriteTxnMarkersRequest,
)
from aquifer_broker.protocol.messages.responses import (
    AddPartitionsToTxnResponse,
    DescribeProducersResponse,
    DescribeProducersTopicResponse,
    DescribeTransactionsResponse,
    DescribeTransactionsTransactionState,
    ListTransactionsResponse,
    WritableTxnMarkerResult,
    WriteTxnMarkersResponse,
)

_FOR_BROKERS_SINCE: Final = 4


def check_producer(access: Access, body: InitProducerIdRequest) -> ErrorCode:
    """Requires Write on the transactional id of an InitProducerId request.

    Without such an id, it requires Write on any topic, or IdempotentWrite on the cluster.
    """
    if body.transactional_id is not None:
        return access.check(Operation.WRITE, ResourceType.TRANSACTIONAL_ID, body.transactional_id)
    if access.allows_some_topic(Operation.WRITE):
        return ErrorCode.none
    return access.check(Operation.IDEMPOTENT_WRITE, ResourceType.CLUSTER)


async def add_partitions(
    call: Call[AddPartitionsToTxnRequest],
    access: Access,
    handler: Handler[AddPartitionsToTxnRequest, AddPartitionsToTxnResponse],
) -> AddPartitionsToTxnResponse:
    """Requires Write on the transactional id and on all topics of an AddPartitionsToTxn request.

    If one topic is denied, no partition is added. From v4 the API is for brokers, and requires
    ClusterAction instead.
    """
    body = call.body
    if call.version >= _FOR_BROKERS_SINCE:
        if code := access.check(Operation.CLUSTER_ACTION, ResourceType.CLUSTER):
            return {"error_code": code, "results_by_transaction": ()}
        return await handler(call)
    topics, transactional_id = body.v3_and_below_topics, body.v3_and_below_transactional_id
    if code := access.check(Operation.WRITE, ResourceType.TRANSACTIONAL_ID, transactional_id):
        failed = [denials.added_partitions(topic, code) for topic in topics]
        return {"results_by_topic_v3_and_below": failed}
    allowed, failed = await split(
        call, access, topics, on_topic(Operation.WRITE), denials.added_partitions
    )
    if not failed:
        return await handler(call)
    not_attempted = ErrorCode.operation_not_attempted
    skipped = [denials.added_partitions(topic, not_attempted) for topic in allowed]
    return {"results_by_topic_v3_and_below": skipped + failed}


def _check_marker(access: Access, marker: WritableTxnMarker) -> ErrorCode:
    """Checks a transaction marker that a client wants to write.

    A commit marker is always denied. An abort marker, which ends a hanging transaction (KIP-664),
    requires Alter or ClusterAction on the cluster.
    """
    is_commit = marker.transaction_result
    if is_commit:
        return access.record(
            (Operation.CLUSTER_ACTION, ResourceType.CLUSTER, CLUSTER_NAME), allowed=False
        )
    # Only `check` records a decision for the audit log, so one of the two operations is chosen
    # first.
    has_cluster_action = access.allows(Operation.CLUSTER_ACTION, ResourceType.CLUSTER)
    return access.check(
        Operation.CLUSTER_ACTION if has_cluster_action else Operation.ALTER, ResourceType.CLUSTER
    )


async def describe_transactions(
    call: Call[DescribeTransactionsRequest],
    access: Access,
    handler: Handler[DescribeTransactionsRequest, DescribeTransactionsResponse],
) -> DescribeTransactionsResponse:
    """Requires Describe on each transactional id, and omits topics that may not be described."""
    response = await _DESCRIBE_TRANSACTIONS(call, access, handler)
    for state in response["transaction_states"]:
        state["topics"] = [
            topic for topic in state["topics"] if access.can_describe(topic["topic"])
        ]
    return response


async def list_transactions(
    call: Call[ListTransactionsRequest],
    access: Access,
    handler: Handler[ListTransactionsRequest, ListTransactionsResponse],
) -> ListTransactionsResponse:
    """Lists only the transactional ids on which the client has Describe."""
    response = await handler(call)
    response["transaction_states"] = [
        state
        for state in response["transaction_states"]
        if access.allows(
            Operation.DESCRIBE, ResourceType.TRANSACTIONAL_ID, state["transactional_id"]
        )
    ]
    return response


WRITE_MARKERS: Final = ElementRule[
    WriteTxnMarkersRequest, WriteTxnMarkersResponse, WritableTxnMarker, WritableTxnMarkerResult
](
    check=_check_marker,
    failure=denials.written_marker,
    elements=lambda body: body.markers,
    with_elements=lambda body, allowed: replace(body, markers=allowed),
    results=lambda response: response["markers"],
    response=lambda results: {"markers": results},
)

DESCRIBE_PRODUCERS: Final = ElementRule[
    DescribeProducersRequest,
    DescribeProducersResponse,
    DescribeProducersTopicRequest,
    DescribeProducersTopicResponse,
](
    check=on_topic(Operation.READ),
    failure=denials.described_producers,
    elements=lambda body: body.topics,
    with_elements=lambda body, allowed: replace(body, topics=allowed),
    results=lambda response: response["topics"],
    response=lambda results: {"topics": results},
)

_DESCRIBE_TRANSACTIONS: Final = ElementRule[
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    str,
    DescribeTransactionsTransactionState,
](
    check=on_transaction(Operation.DESCRIBE),
    failure=denials.described_transaction,
    elements=lambda body: body.transactional_ids,
    with_elements=lambda body, allowed: replace(body, transactional_ids=allowed),
    results=lambda response: response["transaction_states"],
    response=lambda results: {"transaction_states": results},
)
