"""A read replica refuses records and changes of topics, with an error that no client retries."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from aquifer_core.cluster_metadata.read_replica import read_only_text
from aquifer_core.errors import InvalidRequestError
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization.rules.cluster import failed_reassignments
from aquifer_broker.handlers.authorization.rules.parts import failed_partitions, failed_topic
from aquifer_broker.protocol.dispatch import Answer, Call, Handler
from aquifer_broker.protocol.entities import Sparse
from aquifer_broker.protocol.messages.produce import key_of, refused, topic_response
from aquifer_broker.protocol.versions import ApiKey

_CODE: Final = ErrorCode.policy_violation
_Refusal = Callable[[Call, str], Any]


def refusals(source: str) -> dict[ApiKey, Handler]:
    """The handlers that replace the usual ones. The metadata service refuses changes of topic configs."""

    async def refuse(refusal: _Refusal, call: Call) -> Any:
        return refusal(call, read_only_text(source))

    return {api_key: partial(refuse, refusal) for api_key, refusal in _REFUSALS.items()}


def _produce(call: Call, text: str) -> Answer:
    if call.body.acks == 0:
        raise InvalidRequestError(
            f"{text}; closing the connection to notify a producer with acks=0"
        )
    return {
        "responses": [
            topic_response(
                key_of(topic, call.version),
                [refused(partition.index, _CODE, text) for partition in topic.partition_data],
            )
            for topic in call.body.topic_data
        ]
    }


def _each_topic(response_field: str) -> _Refusal:
    def refusal(call: Call, text: str) -> Answer:
        if (requested := getattr(call.body, "topics", None)) is not None:
            failed = [failed_topic(topic, _CODE) for topic in requested]
        else:
            failed = [Sparse(name=name, error_code=_CODE) for name in call.body.topic_names]
        return Sparse({response_field: [Sparse(topic, error_message=text) for topic in failed]})

    return refusal


def _delete_records(call: Call, _: str) -> Answer:
    failure = failed_partitions(low_watermark=-1)
    return Sparse(topics=[failure(topic, _CODE) for topic in call.body.topics])


def _add_partitions(call: Call, _: str) -> Answer:
    failure = failed_partitions(
        response_field="results_by_partition", error_field="partition_error_code"
    )
    topics = getattr(call.body, "v3_and_below_topics", ())
    results = [failure(topic, _CODE) for topic in topics]
    return Sparse(error_code=_CODE, results_by_topic_v3_and_below=results)


def _reassign(call: Call, text: str) -> Answer:
    return Sparse(failed_reassignments(call.body, _CODE), error_message=text)


def _share_group(_call: Call, _text: str) -> Answer:
    text = "a read replica has no share groups; use a consumer group"
    return Sparse(error_code=_CODE, error_message=text)


_REFUSALS: Final[Mapping[ApiKey, _Refusal]] = {
    ApiKey.PRODUCE: _produce,
    ApiKey.CREATE_TOPICS: _each_topic("topics"),
    ApiKey.DELETE_TOPICS: _each_topic("responses"),
    ApiKey.CREATE_PARTITIONS: _each_topic("results"),
    ApiKey.DELETE_RECORDS: _delete_records,
    ApiKey.ADD_PARTITIONS_TO_TXN: _add_partitions,
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: _reassign,
    ApiKey.SHARE_GROUP_HEARTBEAT: _share_group,
    ApiKey.SHARE_FETCH: _share_group,
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: _share_group,
}
