"""Fits responses into one gRPC message, so that a committed change is never reported as failed."""

from collections.abc import Mapping
from typing import Final

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.bounds.stored import size_of

MESSAGE_BYTES: Final = 4 * 1024 * 1024
"""gRPC's default limit."""

_KEPT_CONFIG_BYTES: Final = 1024 * 1024
_ENTRY_BYTES: Final = 12
"""The tags and lengths of a map entry, at most."""
_TOPIC_NAME_BYTES: Final = 249
_ERROR_BYTES: Final = (300, 80, 30)
"""The lengths to which error texts are cut, in turn. The last fits any request within the limits on
topics and partitions.
"""


def fit_configs[Configs: (pb.AlterConfigsResponse, pb.DescribeConfigsResponse)](
    response: Configs, configs: Mapping[str, str]
) -> Configs:
    """Adds the configs to a response, and returns the response.

    If they do not all fit a message, it keeps the smallest ones, up to `_KEPT_CONFIG_BYTES`, and
    counts the rest in `omitted_configs`.
    """
    response.configs.update(configs)
    if response.ByteSize() <= MESSAGE_BYTES:
        return response
    response.ClearField("configs")
    left_bytes = _KEPT_CONFIG_BYTES
    smallest_first = sorted((size_of(key) + size_of(value), key) for key, value in configs.items())
    for size_bytes, key in smallest_first:
        left_bytes -= size_bytes + _ENTRY_BYTES
        if left_bytes < 0:
            break
        response.configs[key] = configs[key]
    response.omitted_configs = len(configs) - len(response.configs)
    return response


def fit_results[
    Results: pb.CreateTopicsResponse
    | pb.DeleteTopicsResponse
    | pb.CreatePartitionsResponse
    | pb.AlterPartitionsResponse
    | pb.ElectLeadersResponse
    | pb.ReassignPartitionsResponse
](response: Results) -> Results:
    """Shrinks a response until it fits a message, and returns it. Every result keeps its outcome.

    Each pass cuts the error texts further. From the second pass on, the results also lose the new
    state of their topic or partition.
    """
    for pass_index, error_bytes in enumerate(_ERROR_BYTES):
        if response.ByteSize() <= MESSAGE_BYTES:
            break
        drops_state = pass_index > 0
        for result in response.results:
            result.error_message = _cut(result.error_message, error_bytes)
            if isinstance(result, pb.TopicResult):
                # A legal topic name is never long enough to be cut.
                result.name = _cut(result.name, _TOPIC_NAME_BYTES)
                if drops_state:
                    result.ClearField("topic")
            elif drops_state:
                result.ClearField("partition")
    return response


def _cut(text: str, max_bytes: int) -> str:
    return text.encode()[:max_bytes].decode(errors="ignore")
