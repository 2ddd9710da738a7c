"""Describes for the audit log what each administrative request has changed.

There is one function for each API. It takes the request and its response, and yields each requested
change as a pair of the error code that it got and its audit fields. Fields are picked one by one,
so that no password or salt can reach the audit log.
"""

from collections.abc import Callable, Iterator
from enum import Enum
from typing import Any, Final

from aquifer_core.cluster_metadata.access import (
    Acl,
    Operation,
    PatternType,
    Permission,
    ResourceType,
)
from aquifer_core.cluster_metadata.topology import ConfigOperation
from aquifer_rpc.auth.changes import Change, config_entry
from kio.schema.errors import ErrorCode

from aquifer_broker.protocol import config_resource
from aquifer_broker.protocol.dispatch import Api
from aquifer_broker.protocol.messages import apis
from aquifer_broker.protocol.messages.requests import (
    AclCreation,
    AlterClientQuotasRequest,
    AlterConfigsRequest,
    AlterConfigsResource,
    AlterPartitionReassignmentsRequest,
    AlterReplicaLogDirsRequest,
    AlterUserScramCredentialsRequest,
    CreateAclsRequest,
    CreatePartitionsRequest,
    CreateTopicsRequest,
    DeleteAclsRequest,
    DeleteRecordsRequest,
    DeleteTopicsRequest,
    ElectLeadersRequest,
    IncrementalAlterConfigsRequest,
    UnregisterBrokerRequest,
)
from aquifer_broker.protocol.messages.responses import (
    AlterClientQuotasResponse,
    AlterConfigsResponse,
    AlterPartitionReassignmentsResponse,
    AlterReplicaLogDirsResponse,
    AlterUserScramCredentialsResponse,
    CreatableTopicResult,
    CreateAclsResponse,
    CreatePartitionsResponse,
    CreateTopicsResponse,
    DeletableTopicResult,
    DeleteAclsResponse,
    DeleteRecordsResponse,
    DeleteTopicsResponse,
    ElectLeadersResponse,
    IncrementalAlterConfigsResponse,
    UnregisterBrokerResponse,
)
from aquifer_broker.protocol.versions import ApiKey

Outcomes = Iterator[tuple[ErrorCode, Change]]
"""Each change that a request has asked for, after the error code with which it was answered."""
type _Describe[Body, Response] = Callable[[Body, Response], Outcomes]

SCRAM_MECHANISMS: Final = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}


def _created_topics(body: CreateTopicsRequest, response: CreateTopicsResponse) -> Outcomes:
    requested = {topic.name: topic for topic in body.topics}
    for result in response["topics"]:
        topic = requested[result["name"]]
        partitions = result.get("num_partitions", topic.num_partitions)
        configs = [config_entry(config.name, config.value) for config in topic.configs]
        yield result["error_code"], _topic(result) | {"partitions": partitions, "configs": configs}


def _deleted_topics(_body: DeleteTopicsRequest, response: DeleteTopicsResponse) -> Outcomes:
    return ((result["error_code"], _topic(result)) for result in response["responses"])


def _topic(result: CreatableTopicResult | DeletableTopicResult) -> Change:
    topic_id = result["topic_id"]
    return {"topic": result["name"], "topic_id": topic_id and str(topic_id)}


def _added_partitions(
    body: CreatePartitionsRequest, response: CreatePartitionsResponse
) -> Outcomes:
    counts = {topic.name: topic.count for topic in body.topics}
    for result in response["results"]:
        yield result["error_code"], {"topic": result["name"], "partitions": counts[result["name"]]}


def _deleted_records(body: DeleteRecordsRequest, response: DeleteRecordsResponse) -> Outcomes:
    offsets = {
        (topic.name, partition.partition_index): partition.offset
        for topic in body.topics
        for partition in topic.partitions
    }
    for topic in response["topics"]:
        for result in topic["partitions"]:
            key = topic["name"], result["partition_index"]
            fields = {"offset": offsets[key], "log_start_offset": result["low_watermark"]}
            yield result["error_code"], _partition(*key) | fields


def _reassigned(
    body: AlterPartitionReassignmentsRequest, response: AlterPartitionReassignmentsResponse
) -> Outcomes:
    replicas = {
        (topic.name, partition.partition_index): partition.replicas or ()
        for topic in body.topics
        for partition in topic.partitions
    }
    for topic in response["responses"]:
        for result in topic["partitions"]:
            key = topic["name"], result["partition_index"]
            yield result["error_code"], _partition(*key) | {"replicas": list(replicas[key])}


def _elected(body: ElectLeadersRequest, response: ElectLeadersResponse) -> Outcomes:
    for topic in response["replica_election_results"]:
        for result in topic["partition_result"]:
            change = _partition(topic["topic"], result["partition_id"])
            yield result["error_code"], change | {"unclean": bool(body.election_type)}


def _moved(body: AlterReplicaLogDirsRequest, response: AlterReplicaLogDirsResponse) -> Outcomes:
    paths = {
        (topic.name, partition): directory.path
        for directory in body.dirs
        for topic in directory.topics
        for partition in topic.partitions
    }
    for topic in response["results"]:
        for result in topic["partitions"]:
            key = topic["topic_name"], result["partition_index"]
            yield result["error_code"], _partition(*key) | {"path": paths[key]}


def _partition(topic: str, index: int) -> Change:
    return {"topic": topic, "partition": index}


def _unregistered(body: UnregisterBrokerRequest, response: UnregisterBrokerResponse) -> Outcomes:
    yield response["error_code"], {"broker_id": body.broker_id}


def _altered_configs(
    body: AlterConfigsRequest | IncrementalAlterConfigsRequest,
    response: AlterConfigsResponse | IncrementalAlterConfigsResponse,
) -> Outcomes:
    requested = {
        (resource.resource_type, resource.resource_name): resource for resource in body.resources
    }
    for result in response["responses"]:
        kind, name = result["resource_type"], result["resource_name"]
        change = {
            "resource_type": _name(config_resource.ResourceType, kind),
            "resource_name": name,
            "configs": _config_entries(requested[kind, name]),
        }
        yield result["error_code"], change


def _config_entries(resource: config_resource.AlteredResource) -> list[Change]:
    if isinstance(resource, AlterConfigsResource):
        return [config_entry(config.name, config.value) for config in resource.configs]
    return [
        config_entry(config.name, config.value, _name(ConfigOperation, config.config_operation))
        for config in resource.configs
    ]


def _created_acls(body: CreateAclsRequest, response: CreateAclsResponse) -> Outcomes:
    for creation, result in dict(zip(body.creations, response["results"], strict=False)).items():
        yield result["error_code"], _acl(acl_of(creation))


def acl_of(creation: AclCreation) -> Acl:
    """Returns the ACL that an element of CreateAcls describes."""
    return Acl(
        creation.resource_type,
        creation.resource_name,
        creation.resource_pattern_type,
        creation.principal,
        creation.host,
        creation.operation,
        creation.permission_type,
    )


def _deleted_acls(body: DeleteAclsRequest, response: DeleteAclsResponse) -> Outcomes:
    """Yields each deleted ACL once, even if several filters matched it, and each failed filter."""
    seen = set()
    for acl_filter, result in zip(body.filters, response["filter_results"], strict=False):
        if code := result["error_code"]:
            names = {"resource_name": acl_filter.resource_name_filter}
            yield code, names | {"principal": acl_filter.principal_filter}
        for match in result["matching_acls"]:
            acl = Acl(
                match["resource_type"],
                match["resource_name"],
                match["pattern_type"],
                match["principal"],
                match["host"],
                match["operation"],
                match["permission_type"],
            )
            if acl not in seen:
                seen.add(acl)
                yield code, _acl(acl)


def _acl(acl: Acl) -> Change:
    return {
        "permission_type": _name(Permission, acl.permission_type),
        "principal": acl.principal,
        "host": acl.host,
        "operation": _name(Operation, acl.operation),
        "resource_type": _name(ResourceType, acl.resource_type),
        "pattern_type": _name(PatternType, acl.pattern_type),
        "resource_name": acl.resource_name,
    }


def _altered_users(
    body: AlterUserScramCredentialsRequest, response: AlterUserScramCredentialsResponse
) -> Outcomes:
    requested = {each.name: (each.mechanism, "DELETE") for each in body.deletions}
    requested |= {each.name: (each.mechanism, "SET") for each in body.upsertions}
    for result in response["results"]:
        mechanism, operation = requested[result["user"]]
        change = {"user": result["user"], "mechanism": SCRAM_MECHANISMS.get(mechanism)}
        yield result["error_code"], change | {"operation": operation}


def _altered_quotas(
    body: AlterClientQuotasRequest, response: AlterClientQuotasResponse
) -> Outcomes:
    """Yields one change for each quota operation, with the error code of its entity."""
    requested = {
        frozenset((part.entity_type, part.entity_name) for part in entry.entity): entry.ops
        for entry in body.entries
    }
    for result in response["entries"]:
        entity = [(part["entity_type"], part["entity_name"]) for part in result["entity"]]
        for op in requested.get(frozenset(entity), ()):
            value = None if op.remove else op.value
            yield result["error_code"], {"entity": dict(entity), "key": op.key, "value": value}


def _name(kind: type[Enum], number: object) -> str:
    try:
        return kind(number).name
    except ValueError:
        return str(number)


def _entry[Body, Response](
    api: Api[Body, Response], describe: _Describe[Body, Response]
) -> tuple[ApiKey, _Describe[Any, Any]]:
    return api.key, describe


CHANGES: Final = dict(
    [
        _entry(apis.CREATE_TOPICS, _created_topics),
        _entry(apis.DELETE_TOPICS, _deleted_topics),
        _entry(apis.CREATE_PARTITIONS, _added_partitions),
        _entry(apis.DELETE_RECORDS, _deleted_records),
        _entry(apis.ALTER_PARTITION_REASSIGNMENTS, _reassigned),
        _entry(apis.ELECT_LEADERS, _elected),
        _entry(apis.ALTER_REPLICA_LOG_DIRS, _moved),
        _entry(apis.UNREGISTER_BROKER, _unregistered),
        _entry(apis.ALTER_CONFIGS, _altered_configs),
        _entry(apis.INCREMENTAL_ALTER_CONFIGS, _altered_configs),
        _entry(apis.CREATE_ACLS, _created_acls),
        _entry(apis.DELETE_ACLS, _deleted_acls),
        _entry(apis.ALTER_USER_SCRAM_CREDENTIALS, _altered_users),
        _entry(apis.ALTER_CLIENT_QUOTAS, _altered_quotas),
    ]
)
