"""Builds Kafka's results for the parts of a request that are denied.

Each function takes a request or one of its elements, such as a topic, and the error code to report
for it. It returns the matching response or part of a response, with that code and with empty values
in the other fields.
"""
# ruff: noqa: D103

from collections.abc import Iterable
from typing import TypedDict

from kio.schema.errors import ErrorCode

from aquifer_broker.protocol.config_resource import RequestedResource
from aquifer_broker.protocol.messages.requests import (
    AddPartitionsToTxnTopic,
    AlterClientQuotasRequest,
    AlterPartitionReassignmentsRequest,
    AlterReplicaLogDirsRequest,
    AlterShareGroupOffsetsRequestTopic,
    AlterUserScramCredentialsRequest,
    CreatableTopic,
    CreateAclsRequest,
    CreatePartitionsTopic,
    DeleteAclsRequest,
    DeleteRecordsTopic,
    DeleteShareGroupOffsetsRequestTopic,
    DeleteTopicState,
    DescribeConfigsResource,
    DescribeProducersTopicRequest,
    DescribeShareGroupOffsetsRequestGroup,
    DescribeShareGroupOffsetsRequestTopic,
    DescribeTopicPartitionsTopicRequest,
    ElectLeadersRequest,
    FindCoordinatorRequest,
    ListOffsetsTopic,
    MetadataRequestTopic,
    OffsetCommitRequestTopic,
    OffsetDeleteRequestTopic,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
    OffsetForLeaderTopic,
    ReassignablePartition,
    TxnOffsetCommitRequestTopic,
    WritableTxnMarker,
)
from aquifer_broker.protocol.messages.responses import (
    AddPartitionsToTxnTopicResult,
    AlterClientQuotasResponse,
    AlterConfigsResourceResponse,
    AlterPartitionReassignmentsResponse,
    AlterReplicaLogDirsResponse,
    AlterShareGroupOffsetsResponseTopic,
    AlterUserScramCredentialsResponse,
    ConsumerGroupDescribedGroup,
    Coordinator,
    CreatableTopicResult,
    CreateAclsResponse,
    CreatePartitionsTopicResult,
    DeletableGroupResult,
    DeletableTopicResult,
    DeleteAclsResponse,
    DeleteRecordsTopicResult,
    DeleteShareGroupOffsetsResponseTopic,
    DescribeConfigsResult,
    DescribeGroupsDescribedGroup,
    DescribeProducersTopicResponse,
    DescribeShareGroupOffsetsResponseGroup,
    DescribeShareGroupOffsetsResponseTopic,
    DescribeTopicPartitionsResponseTopic,
    DescribeTransactionsTransactionState,
    ElectLeadersResponse,
    FindCoordinatorResponse,
    ListOffsetsTopicResponse,
    MetadataResponseTopic,
    OffsetCommitResponseTopic,
    OffsetDeleteResponseTopic,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartition,
    OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
    OffsetForLeaderTopicResult,
    ReassignablePartitionResponse,
    ShareGroupDescribedGroup,
    TxnOffsetCommitResponseTopic,
    WritableTxnMarkerResult,
)


class _PartitionError(TypedDict):
    """The result of a partition, in the APIs where it has nothing but an error code."""

    partition_index: int
    error_code: ErrorCode


def _partitions(indexes: Iterable[int], code: ErrorCode) -> list[_PartitionError]:
    return [{"partition_index": index, "error_code": code} for index in indexes]


# Topics and records


def metadata_topic(topic: MetadataRequestTopic, code: ErrorCode) -> MetadataResponseTopic:
    return {"name": topic.name, "topic_id": topic.topic_id, "error_code": code, "partitions": ()}


def described_topic(
    topic: DescribeTopicPartitionsTopicRequest, code: ErrorCode
) -> DescribeTopicPartitionsResponseTopic:
    return {"name": topic.name, "topic_id": None, "error_code": code, "partitions": ()}


def created_topic(
    topic: CreatableTopic, code: ErrorCode, message: str | None = None
) -> CreatableTopicResult:
    return {
        "name": topic.name,
        "topic_id": None,
        "error_code": code,
        "error_message": message,
        "configs": (),
    }


def deleted_topic(
    topic: DeleteTopicState | str, code: ErrorCode, message: str | None = None
) -> DeletableTopicResult:
    name, topic_id = (topic, None) if isinstance(topic, str) else (topic.name, topic.topic_id)
    return {"name": name, "topic_id": topic_id, "error_code": code, "error_message": message}


def created_partitions(
    topic: CreatePartitionsTopic, code: ErrorCode, message: str | None = None
) -> CreatePartitionsTopicResult:
    return {"name": topic.name, "error_code": code, "error_message": message}


def deleted_records(topic: DeleteRecordsTopic, code: ErrorCode) -> DeleteRecordsTopicResult:
    return {
        "name": topic.name,
        "partitions": [
            {"partition_index": partition.partition_index, "low_watermark": -1, "error_code": code}
            for partition in topic.partitions
        ],
    }


def listed_offsets(topic: ListOffsetsTopic, code: ErrorCode) -> ListOffsetsTopicResponse:
    return {
        "name": topic.name,
        "partitions": [
            {"partition_index": partition.partition_index, "error_code": code}
            for partition in topic.partitions
        ],
    }


def epoch_ends(topic: OffsetForLeaderTopic, code: ErrorCode) -> OffsetForLeaderTopicResult:
    return {
        "topic": topic.topic,
        "partitions": [
            {"partition": partition.partition, "error_code": code} for partition in topic.partitions
        ],
    }


# Groups


def coordinator(key: str, code: ErrorCode) -> Coordinator:
    return {
        "key": key,
        "node_id": -1,
        "host": "",
        "port": -1,
        "error_code": code,
        "error_message": None,
    }


def single_coordinator(_body: FindCoordinatorRequest, code: ErrorCode) -> FindCoordinatorResponse:
    return {"node_id": -1, "host": "", "port": -1, "error_code": code, "error_message": None}


def classic_group(group_id: str, code: ErrorCode) -> DescribeGroupsDescribedGroup:
    return {
        "group_id": group_id,
        "error_code": code,
        "group_state": "",
        "protocol_type": "",
        "protocol_data": "",
        "members": (),
    }


def consumer_group(group_id: str, code: ErrorCode) -> ConsumerGroupDescribedGroup:
    return {**share_group(group_id, code), "members": ()}


def share_group(group_id: str, code: ErrorCode) -> ShareGroupDescribedGroup:
    return {
        "group_id": group_id,
        "error_code": code,
        "group_state": "",
        "group_epoch": 0,
        "assignment_epoch": 0,
        "assignor_name": "",
        "members": (),
    }


def deleted_group(group_id: str, code: ErrorCode) -> DeletableGroupResult:
    return {"group_id": group_id, "error_code": code}


# Offsets of groups


def committed_offsets(
    topic: OffsetCommitRequestTopic, code: ErrorCode
) -> OffsetCommitResponseTopic:
    indexes = (partition.partition_index for partition in topic.partitions)
    partitions = _partitions(indexes, code)
    return {"name": topic.name or "", "topic_id": topic.topic_id, "partitions": partitions}


def fetched_offsets(topic: OffsetFetchRequestTopic, code: ErrorCode) -> OffsetFetchResponseTopic:
    return {"name": topic.name, "partitions": _no_offsets(topic.partition_indexes, code)}


def fetched_offsets_in_group(
    topic: OffsetFetchRequestTopics, code: ErrorCode
) -> OffsetFetchResponseTopics:
    partitions = _no_offsets(topic.partition_indexes, code)
    return {"name": topic.name or "", "topic_id": topic.topic_id, "partitions": partitions}


def _no_offsets(indexes: Iterable[int], code: ErrorCode) -> list[OffsetFetchResponsePartition]:
    return [
        {"partition_index": index, "committed_offset": -1, "metadata": "", "error_code": code}
        for index in indexes
    ]


def fetched_group(group: OffsetFetchRequestGroup, code: ErrorCode) -> OffsetFetchResponseGroup:
    return {"group_id": group.group_id, "error_code": code, "topics": ()}


def deleted_offsets(topic: OffsetDeleteRequestTopic, code: ErrorCode) -> OffsetDeleteResponseTopic:
    indexes = (partition.partition_index for partition in topic.partitions)
    return {"name": topic.name, "partitions": _partitions(indexes, code)}


def described_share_offsets(
    topic: DescribeShareGroupOffsetsRequestTopic, code: ErrorCode
) -> DescribeShareGroupOffsetsResponseTopic:
    return {
        "topic_name": topic.topic_name,
        "topic_id": None,
        "partitions": [
            {"partition_index": index, "start_offset": -1, "leader_epoch": 0, "error_code": code}
            for index in topic.partitions
        ],
    }


def share_offsets_group(
    group: DescribeShareGroupOffsetsRequestGroup, code: ErrorCode
) -> DescribeShareGroupOffsetsResponseGroup:
    return {"group_id": group.group_id, "error_code": code, "topics": ()}


def altered_share_offsets(
    topic: AlterShareGroupOffsetsRequestTopic, code: ErrorCode
) -> AlterShareGroupOffsetsResponseTopic:
    return {
        "topic_name": topic.topic_name,
        "topic_id": None,
        "partitions": [
            {"partition_index": partition.partition_index, "error_code": code}
            for partition in topic.partitions
        ],
    }


def deleted_share_offsets(
    topic: DeleteShareGroupOffsetsRequestTopic, code: ErrorCode
) -> DeleteShareGroupOffsetsResponseTopic:
    return {"topic_name": topic.topic_name, "topic_id": None, "error_code": code}


# Transactions


def added_partitions(
    topic: AddPartitionsToTxnTopic, code: ErrorCode
) -> AddPartitionsToTxnTopicResult:
    return {
        "name": topic.name,
        "results_by_partition": [
            {"partition_index": index, "partition_error_code": code} for index in topic.partitions
        ],
    }


def transactional_offsets(
    topic: TxnOffsetCommitRequestTopic, code: ErrorCode
) -> TxnOffsetCommitResponseTopic:
    indexes = (partition.partition_index for partition in topic.partitions)
    return {"name": topic.name, "partitions": _partitions(indexes, code)}


def written_marker(marker: WritableTxnMarker, code: ErrorCode) -> WritableTxnMarkerResult:
    return {
        "producer_id": marker.producer_id,
        "topics": [
            {"name": topic.name, "partitions": _partitions(topic.partition_indexes, code)}
            for topic in marker.topics
        ],
    }


def described_producers(
    topic: DescribeProducersTopicRequest, code: ErrorCode
) -> DescribeProducersTopicResponse:
    return {
        "name": topic.name,
        "partitions": [
            {"partition_index": index, "error_code": code, "active_producers": ()}
            for index in topic.partition_indexes
        ],
    }


def described_transaction(key: str, code: ErrorCode) -> DescribeTransactionsTransactionState:
    return {
        "error_code": code,
        "transactional_id": key,
        "transaction_state": "",
        "transaction_timeout": 0,
        "transaction_start_time": 0,
        "producer_id": 0,
        "producer_epoch": 0,
        "topics": (),
    }


# The cluster


def altered_configs(resource: RequestedResource, code: ErrorCode) -> AlterConfigsResourceResponse:
    return {
        "resource_type": resource.resource_type,
        "resource_name": resource.resource_name,
        "error_code": code,
        "error_message": None,
    }


def described_configs(resource: DescribeConfigsResource, code: ErrorCode) -> DescribeConfigsResult:
    return {**altered_configs(resource, code), "configs": ()}


def moves(body: AlterReplicaLogDirsRequest, code: ErrorCode) -> AlterReplicaLogDirsResponse:
    return {
        "results": [
            {"topic_name": topic.name, "partitions": _partitions(topic.partitions, code)}
            for directory in body.dirs
            for topic in directory.topics
        ]
    }


def elections(body: ElectLeadersRequest, code: ErrorCode) -> ElectLeadersResponse:
    return {
        "error_code": code,
        "replica_election_results": [
            {
                "topic": topic.topic,
                "partition_result": [
                    {"partition_id": index, "error_code": code, "error_message": None}
                    for index in topic.partitions
                ],
            }
            for topic in body.topic_partitions or ()
        ],
    }


def reassignments(
    body: AlterPartitionReassignmentsRequest, code: ErrorCode, message: str | None = None
) -> AlterPartitionReassignmentsResponse:
    def denied(partition: ReassignablePartition) -> ReassignablePartitionResponse:
        index = partition.partition_index
        return {"partition_index": index, "error_code": code, "error_message": None}

    return {
        "error_code": code,
        "error_message": message,
        "responses": [
            {"name": topic.name, "partitions": list(map(denied, topic.partitions))}
            for topic in body.topics
        ],
    }


def created_acls(body: CreateAclsRequest, code: ErrorCode) -> CreateAclsResponse:
    return {"results": [{"error_code": code, "error_message": None} for _ in body.creations]}


def deleted_acls(body: DeleteAclsRequest, code: ErrorCode) -> DeleteAclsResponse:
    return {
        "filter_results": [
            {"error_code": code, "error_message": None, "matching_acls": ()} for _ in body.filters
        ]
    }


def credentials(
    body: AlterUserScramCredentialsRequest, code: ErrorCode
) -> AlterUserScramCredentialsResponse:
    names = {each.name for each in body.deletions} | {each.name for each in body.upsertions}
    return {
        "results": [
            {"user": name, "error_code": code, "error_message": None} for name in sorted(names)
        ]
    }


def quotas(body: AlterClientQuotasRequest, code: ErrorCode) -> AlterClientQuotasResponse:
    return {
        "entries": [
            {
                "entity": [
                    {"entity_type": part.entity_type, "entity_name": part.entity_name}
                    for part in entity
                ],
                "error_code": code,
                "error_message": None,
            }
            for entity in dict.fromkeys(entry.entity for entry in body.entries)
        ]
    }
