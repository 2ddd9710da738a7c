"""The settings of a read replica, and those that it implies."""

import re
from collections.abc import Mapping
from typing import Final

from aquifer_core.cluster_metadata.read_replica import READ_REPLICA_OF
from aquifer_core.config.definitions import refusal

from aquifer_broker.config.keys.remote_keys import GRPC_METADATA_MANAGER, GRPC_STORAGE_MANAGER
from aquifer_broker.config.stateless import STATELESS

REPLICA_TOPICS: Final = "aquifer.read.replica.topics"
ONLY_CLUSTER: Final = "auto"
"""Stands for the only cluster that uses the source's metadata service."""

_SOURCE_METADATA: Final = "remote.log.metadata.endpoints"
_REQUIRED: Final = {
    STATELESS: "true",
    "remote.log.storage.enable": "true",
    "remote.log.metadata.manager.class.name": GRPC_METADATA_MANAGER,
    "auto.create.topics.enable": "false",
}


def with_read_replica_settings(properties: Mapping[str, str]) -> Mapping[str, str]:
    """Adds the settings that a read replica implies. The properties of any other broker are returned unchanged.

    Raises:
        InvalidConfigurationError: A setting contradicts the implied ones, or a required one is missing.
    """
    source, pattern = properties.get(READ_REPLICA_OF), properties.get(REPLICA_TOPICS)
    if source is None:
        if pattern is not None:
            raise refusal(REPLICA_TOPICS, pattern, f"also set {READ_REPLICA_OF}")
        return properties
    if not source:
        raise refusal(READ_REPLICA_OF, "", f"give the source's cluster id, or {ONLY_CLUSTER}")
    for key, value in _REQUIRED.items():
        if properties.get(key, value).lower() != value.lower():
            raise refusal(key, properties[key], f"a read replica needs {value}; remove the line")
    endpoints = properties.get(_SOURCE_METADATA, "")
    if endpoints in ("", properties.get("aquifer.metadata.endpoints")):
        remedy = (
            "a read replica has two metadata services; name the source's here,"
            " and the replica's own in aquifer.metadata.endpoints"
        )
        raise refusal(_SOURCE_METADATA, endpoints, remedy)
    if pattern is not None:
        _check_pattern(pattern)
    return {
        "remote.log.storage.manager.class.name": GRPC_STORAGE_MANAGER,
        **_REQUIRED,
        **properties,
    }


def _check_pattern(pattern: str) -> None:
    """Refuses a topic pattern that is empty or invalid, or that looks like a list of names."""
    example = "give a regular expression for whole names, such as orders|logs-.*"
    try:
        re.compile(pattern)
    except re.error as error:
        raise refusal(REPLICA_TOPICS, pattern, f"{error}; {example}") from None
    # No topic name has a comma or a space, so a list would silently match nothing. The comma of a
    # repetition such as {1,3} is allowed.
    if not pattern or re.search(r"[,\s]", re.sub(r"\{\d*,\d*\}", "", pattern)):
        raise refusal(REPLICA_TOPICS, pattern, example)
