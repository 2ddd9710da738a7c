"""Tells when tiering a topic frees no disk space."""

from collections.abc import Mapping
from typing import Any

from aquifer.metadata.v1 import cluster_metadata_service_pb2 as pb
from aquifer_core.cluster_metadata.topology import STATELESS_FEATURE
from aquifer_core.config.topic import (
    DISKLESS_ENABLE,
    REMOTE_STORAGE_ENABLE,
    TOPIC_DEFINITIONS,
    is_true,
    parse_topic_defaults,
)
from aquifer_core.errors import AquiferError

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.topics.defaults import read_registered_defaults


def keeps_all_on_disk(configs: Mapping[str, str], properties: Mapping[str, str]) -> bool:
    """Whether a broker with these properties keeps the records of a tiered topic as long as the bucket does."""
    defaults = parse_topic_defaults(properties)

    def value(key: str) -> Any:
        known = TOPIC_DEFINITIONS[key]
        return known.parse(configs[key]) if key in configs else defaults.get(key, known.default)

    def keeps_all(unit: str, remote: int | None) -> bool:
        local, total = value(f"local.retention.{unit}"), value(f"retention.{unit}")
        on_disk = total if local == -2 else local
        return bool(on_disk < 0 or 0 <= (remote or total) <= on_disk)

    remote_ms = (value("remote.log.retention.minutes") or 0) * 60_000
    return keeps_all("ms", remote_ms) and keeps_all("bytes", value("remote.log.retention.bytes"))


async def read_disk_notices(
    metadata: Metadata,
    name: str,
    configs: Mapping[str, str],
    snapshot: pb.ClusterSnapshot | None = None,
) -> tuple[str, ...]:
    """One sentence if the topic is tiered and a broker will keep all of it.

    It follows a change that has succeeded, so a failed lookup is a sentence too.
    """
    is_exempt = is_true(configs, DISKLESS_ENABLE) or is_true(configs, "remote.log.copy.disable")
    if is_exempt or not is_true(configs, REMOTE_STORAGE_ENABLE):
        return ()
    try:
        brokers = await _read_properties(metadata, snapshot or await metadata.snapshot())
        if not any(keeps_all_on_disk(configs, each) for each in brokers or [{}]):
            return ()
    except AquiferError as error:
        return (f"The local.retention.ms of {name} could not be checked: {error.message}",)
    return (
        f"Every record of {name} also stays on the brokers' disks; to free them, set"
        " local.retention.ms below retention.ms.",
    )


async def _read_properties(
    metadata: Metadata, snapshot: pb.ClusterSnapshot
) -> list[dict[str, str]]:
    """Of each broker with a disk: its file, then the dynamic settings of all brokers, then its own."""
    dynamic = {name: dict(each.configs) for name, each in snapshot.broker_configs.items()}
    ids = [each.broker_id for each in snapshot.brokers if STATELESS_FEATURE not in each.features]
    files = await in_parallel(read_registered_defaults(metadata, each) for each in ids)
    return [
        dict(file or {}) | dynamic.get("", {}) | dynamic.get(str(broker_id), {})
        for broker_id, file in zip(ids, files, strict=True)
    ]
