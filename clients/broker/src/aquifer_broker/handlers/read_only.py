"""A read replica refuses records and changes of topics, with an error that no client retries."""

from typing import Final

from aquifer_core.cluster_metadata.read_replica import read_only_text
from aquifer_core.errors import InvalidRequestError
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization import denials
from aquifer_broker.protocol.dispatch import AnyHandler, Call
from aquifer_broker.protocol.entities import error_only
from aquifer_broker.protocol.messages import apis
from aquifer_broker.protocol.messages.produce import refused, topic_response
from aquifer_broker.protocol.messages.requests import (
    AddPartitionsToTxnRequest,
    AlterPartitionReassignmentsRequest,
    CreatePartitionsRequest,
    CreateTopicsRequest,
    DeleteRecordsRequest,
    DeleteTopicsRequest,
    ProduceRequest,
)
from aquifer_broker.protocol.messages.responses import (
    AddPartitionsToTxnResponse,
    AlterPartitionReassignmentsResponse,
    AlterShareGroupOffsetsResponse,
    CreatePartitionsResponse,
    CreateTopicsResponse,
    DeleteRecordsResponse,
    DeleteTopicsResponse,
    ProduceResponse,
    ShareFetchResponse,
    ShareGroupHeartbeatResponse,
)
from aquifer_broker.protocol.versions import ApiKey

_CODE: Final = ErrorCode.policy_violation
_NO_SHARE_GROUPS: Final = "a read replica has no share groups; use a consumer group"


def refusals(source: str) -> dict[ApiKey, AnyHandler]:
    """Returns the refusing handlers that replace the usual ones on a read replica.

    `source` is the id of the cluster whose records it serves. Changes of topic configs need no
    handler here, because the metadata service refuses them.
    """
    refuse = _Refusals(read_only_text(source))
    return dict(
        [
            apis.PRODUCE.served_by(refuse.produce),
            apis.CREATE_TOPICS.served_by(refuse.create_topics),
            apis.DELETE_TOPICS.served_by(refuse.delete_topics),
            apis.CREATE_PARTITIONS.served_by(refuse.create_partitions),
            apis.DELETE_RECORDS.served_by(refuse.delete_records),
            apis.ADD_PARTITIONS_TO_TXN.served_by(refuse.add_partitions),
            apis.ALTER_PARTITION_REASSIGNMENTS.served_by(refuse.reassign),
            apis.SHARE_GROUP_HEARTBEAT.served_by(_refuse_share_group),
            apis.SHARE_FETCH.served_by(_refuse_share_group),
            apis.ALTER_SHARE_GROUP_OFFSETS.served_by(_refuse_share_group),
        ]
    )


class _Refusals:
    """Refuses every element of a request, with `text` where the response has a place for it."""

    def __init__(self, text: str) -> None:
        self._text = text

    async def produce(self, call: Call[ProduceRequest]) -> ProduceResponse:
        if call.body.acks == 0:
            raise InvalidRequestError(
                f"{self._text}; closing the connection to notify a producer with acks=0"
            )
        return {
            "responses": [
                topic_response(
                    topic.topic_key,
                    [refused(data.index, _CODE, self._text) for data in topic.partition_data],
                )
                for topic in call.body.topic_data
            ]
        }

    async def create_topics(self, call: Call[CreateTopicsRequest]) -> CreateTopicsResponse:
        topics = call.body.topics
        return {"topics": [denials.created_topic(topic, _CODE, self._text) for topic in topics]}

    async def delete_topics(self, call: Call[DeleteTopicsRequest]) -> DeleteTopicsResponse:
        topics = call.body.topics or call.body.topic_names
        return {"responses": [denials.deleted_topic(topic, _CODE, self._text) for topic in topics]}

    async def create_partitions(
        self, call: Call[CreatePartitionsRequest]
    ) -> CreatePartitionsResponse:
        return {
            "results": [
                denials.created_partitions(topic, _CODE, self._text) for topic in call.body.topics
            ]
        }

    async def delete_records(self, call: Call[DeleteRecordsRequest]) -> DeleteRecordsResponse:
        return {"topics": [denials.deleted_records(topic, _CODE) for topic in call.body.topics]}

    async def add_partitions(
        self, call: Call[AddPartitionsToTxnRequest]
    ) -> AddPartitionsToTxnResponse:
        results = [
            denials.added_partitions(topic, _CODE) for topic in call.body.v3_and_below_topics
        ]
        return {
            "error_code": _CODE,
            "results_by_topic_v3_and_below": results,
            "results_by_transaction": (),
        }

    async def reassign(
        self, call: Call[AlterPartitionReassignmentsRequest]
    ) -> AlterPartitionReassignmentsResponse:
        return denials.reassignments(call.body, _CODE, self._text)


async def _refuse_share_group[
    Response: (ShareGroupHeartbeatResponse, ShareFetchResponse, AlterShareGroupOffsetsResponse)
](call: Call) -> Response:
    del call
    response: Response = error_only(_CODE)
    response["error_message"] = _NO_SHARE_GROUPS
    return response
