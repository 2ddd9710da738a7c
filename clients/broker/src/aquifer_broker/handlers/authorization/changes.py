"""What each administrative request has changed, from the request and its response.

Fields are picked one by one, so that no password or salt can reach the audit log.
"""

from collections.abc import Callable, Iterator, Mapping
from enum import Enum
from functools import partial
from typing import Any, Final

from aquifer_core.cluster_metadata.access import Operation, PatternType, Permission, ResourceType
from aquifer_core.cluster_metadata.topology import ConfigOperation
from aquifer_rpc.auth.changes import Change, config_entry

from aquifer_broker.protocol import config_resource
from aquifer_broker.protocol.dispatch import Answer
from aquifer_broker.protocol.versions import ApiKey

Outcomes = Iterator[tuple[Answer, Change]]
"""The part of a response that has an error code, and the change that it answers."""
Describe = Callable[[Any, Answer], Outcomes]

SCRAM_MECHANISMS: Final = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}


def _created_topics(body: Any, response: Answer) -> Outcomes:
    requested = {topic.name: topic for topic in body.topics}
    for result in response.get("topics", ()):
        topic = requested[result["name"]]
        partitions = result.get("num_partitions", topic.num_partitions)
        configs = [config_entry(config.name, config.value) for config in topic.configs]
        yield result, _topic(result) | {"partitions": partitions, "configs": configs}


def _deleted_topics(_body: Any, response: Answer) -> Outcomes:
    return ((result, _topic(result)) for result in response.get("responses", ()))


def _topic(result: Answer) -> Change:
    topic_id = result.get("topic_id")
    return {"topic": result.get("name"), "topic_id": topic_id and str(topic_id)}


def _added_partitions(body: Any, response: Answer) -> Outcomes:
    counts = {topic.name: topic.count for topic in body.topics}
    for result in response.get("results", ()):
        yield result, {"topic": result["name"], "partitions": counts[result["name"]]}


def _partitions(
    response: Answer,
    topics: str,
    name: str = "name",
    partitions: str = "partitions",
    index: str = "partition_index",
) -> Outcomes:
    """Yields the result of each partition in a response. The other arguments are the names of that API's fields."""
    for topic in response.get(topics, ()):
        for partition in topic[partitions]:
            yield partition, {"topic": topic[name], "partition": partition[index]}


def _with_requested(body: Any, field: str, outcomes: Outcomes) -> Outcomes:
    """Adds a field of each partition in the request."""
    values = {
        (topic.name, partition.partition_index): getattr(partition, field)
        for topic in body.topics
        for partition in topic.partitions
    }
    for result, change in outcomes:
        yield result, change | {field: values[change["topic"], change["partition"]]}


def _deleted_records(body: Any, response: Answer) -> Outcomes:
    for result, change in _with_requested(body, "offset", _partitions(response, "topics")):
        yield result, change | {"log_start_offset": result.get("low_watermark", -1)}


def _reassigned(body: Any, response: Answer) -> Outcomes:
    for result, change in _with_requested(body, "replicas", _partitions(response, "responses")):
        yield result, change | {"replicas": list(change["replicas"] or ())}


def _elected(body: Any, response: Answer) -> Outcomes:
    fields = ("replica_election_results", "topic", "partition_result", "partition_id")
    for result, change in _partitions(response, *fields):
        yield result, change | {"unclean": bool(getattr(body, "election_type", 0))}


def _moved(body: Any, response: Answer) -> Outcomes:
    paths = {
        (topic.name, partition): directory.path
        for directory in body.dirs
        for topic in directory.topics
        for partition in topic.partitions
    }
    for result, change in _partitions(response, "results", "topic_name"):
        yield result, change | {"path": paths[change["topic"], change["partition"]]}


def _unregistered(body: Any, response: Answer) -> Outcomes:
    yield response, {"broker_id": body.broker_id}


def _altered_configs(body: Any, response: Answer) -> Outcomes:
    requested = {
        (resource.resource_type, resource.resource_name): resource for resource in body.resources
    }
    for result in response.get("responses", ()):
        kind, name = result["resource_type"], result["resource_name"]
        configs = [
            config_entry(
                config.name,
                config.value,
                _name(ConfigOperation, getattr(config, "config_operation", ConfigOperation.SET)),
            )
            for config in requested[kind, name].configs
        ]
        resource_type = _name(config_resource.ResourceType, kind)
        yield result, {"resource_type": resource_type, "resource_name": name, "configs": configs}


def _created_acls(body: Any, response: Answer) -> Outcomes:
    for acl, result in dict(zip(body.creations, response.get("results", ()), strict=False)).items():
        yield result, _acl(partial(getattr, acl), "resource_pattern_type")


def _deleted_acls(body: Any, response: Answer) -> Outcomes:
    seen = set()
    for wanted, result in zip(body.filters, response.get("filter_results", ()), strict=False):
        if result.get("error_code"):
            names = {"resource_name": wanted.resource_name_filter}
            yield result, names | {"principal": wanted.principal_filter}
        for acl in result.get("matching_acls", ()):
            change = _acl(acl.__getitem__, "pattern_type")
            if (key := tuple(change.values())) not in seen:
                seen.add(key)
                yield result, change


def _acl(field: Callable[[str], Any], pattern_field: str) -> Change:
    return {
        "permission_type": _name(Permission, field("permission_type")),
        "principal": field("principal"),
        "host": field("host"),
        "operation": _name(Operation, field("operation")),
        "resource_type": _name(ResourceType, field("resource_type")),
        "pattern_type": _name(PatternType, field(pattern_field)),
        "resource_name": field("resource_name"),
    }


def _altered_users(body: Any, response: Answer) -> Outcomes:
    requested = {
        credential.name: {
            "mechanism": SCRAM_MECHANISMS.get(credential.mechanism),
            "operation": operation,
        }
        for operation, credentials in (("DELETE", body.deletions), ("SET", body.upsertions))
        for credential in credentials
    }
    for result in response.get("results", ()):
        yield result, {"user": result["user"], **requested[result["user"]]}


def _altered_quotas(body: Any, response: Answer) -> Outcomes:
    requested = {
        frozenset((part.entity_type, part.entity_name) for part in entry.entity): entry.ops
        for entry in body.entries
    }
    for result in response.get("entries", ()):
        entity = [(part["entity_type"], part["entity_name"]) for part in result["entity"]]
        for op in requested.get(frozenset(entity), ()):
            value = None if op.remove else op.value
            yield result, {"entity": dict(entity), "key": op.key, "value": value}


def _name(kind: type[Enum], number: object) -> str:
    try:
        return kind(number).name
    except ValueError:
        return str(number)


CHANGES: Final[Mapping[ApiKey, Describe]] = {
    ApiKey.CREATE_TOPICS: _created_topics,
    ApiKey.DELETE_TOPICS: _deleted_topics,
    ApiKey.CREATE_PARTITIONS: _added_partitions,
    ApiKey.DELETE_RECORDS: _deleted_records,
    ApiKey.ALTER_PARTITION_REASSIGNMENTS: _reassigned,
    ApiKey.ELECT_LEADERS: _elected,
    ApiKey.ALTER_REPLICA_LOG_DIRS: _moved,
    ApiKey.UNREGISTER_BROKER: _unregistered,
    ApiKey.ALTER_CONFIGS: _altered_configs,
    ApiKey.INCREMENTAL_ALTER_CONFIGS: _altered_configs,
    ApiKey.CREATE_ACLS: _created_acls,
    ApiKey.DELETE_ACLS: _deleted_acls,
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: _altered_users,
    ApiKey.ALTER_CLIENT_QUOTAS: _altered_quotas,
}
