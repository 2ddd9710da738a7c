"""Rules and denials for configuration and cluster administration."""

from dataclasses import asdict
from typing import Any, Final

from aquifer_core.cluster_metadata.access import Operation, ResourceType
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.authorization.access import Access
from aquifer_broker.handlers.authorization.rules.parts import ElementRule, Rule, failed_partitions
from aquifer_broker.protocol import config_resource
from aquifer_broker.protocol.dispatch import Answer
from aquifer_broker.protocol.entities import Sparse

_NAMED_RESOURCES: Final = {
    config_resource.ResourceType.TOPIC: ResourceType.TOPIC,
    config_resource.ResourceType.GROUP: ResourceType.GROUP,
}


def configs(operation: Operation, response_field: str) -> Rule:
    """The operation on each topic or group, and on the cluster for any other resource."""

    def check(access: Access, resource: Any) -> ErrorCode:
        if kind := _NAMED_RESOURCES.get(resource.resource_type):
            return access.check(operation, kind, resource.resource_name)
        return access.check(operation, ResourceType.CLUSTER)

    def failure(resource: Any, code: ErrorCode) -> Answer:
        return Sparse(
            resource_type=resource.resource_type,
            resource_name=resource.resource_name,
            error_code=code,
        )

    return ElementRule(check, failure, "resources", response_field)


def failed_moves(body: Any, code: ErrorCode) -> Answer:
    """The denial of AlterReplicaLogDirs."""
    return {
        "results": [
            {"topic_name": topic.name, "partitions": failed_partitions()(topic, code)["partitions"]}
            for directory in body.dirs
            for topic in directory.topics
        ]
    }


def failed_elections(body: Any, code: ErrorCode) -> Answer:
    """The denial of ElectLeaders."""
    failure = failed_partitions(response_field="partition_result", index_field="partition_id")
    results = [failure(topic, code) for topic in body.topic_partitions or ()]
    return {"error_code": code, "replica_election_results": results}


def failed_reassignments(body: Any, code: ErrorCode) -> Answer:
    """The denial of AlterPartitionReassignments."""
    return Sparse(
        error_code=code, responses=[failed_partitions()(topic, code) for topic in body.topics]
    )


def failed_credentials(body: Any, code: ErrorCode) -> Answer:
    """The denial of AlterUserScramCredentials."""
    names = sorted({change.name for change in (*body.deletions, *body.upsertions)})
    return {"results": [Sparse(user=name, error_code=code) for name in names]}


def failed_quotas(body: Any, code: ErrorCode) -> Answer:
    """The denial of AlterClientQuotas."""
    entities = dict.fromkeys(entry.entity for entry in body.entries)
    return {
        "entries": [Sparse(entity=[*map(asdict, entity)], error_code=code) for entity in entities]
    }
