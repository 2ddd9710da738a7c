"""Tells when tiering a topic frees no disk space."""

from collections.abc import Mapping

from aquifer_core.config.topic import DISKLESS_ENABLE, REMOTE_STORAGE_ENABLE, is_true
from aquifer_core.errors import AquiferError

from aquifer_admin.cluster.retention import read_topic_defaults, retention_of
from aquifer_admin.services.metadata import Metadata, Snapshot


async def read_disk_notices(
    metadata: Metadata, name: str, configs: Mapping[str, str], snapshot: Snapshot | None = None
) -> tuple[str, ...]:
    """Returns a notice if a topic is tiered, but the brokers will keep all of it on their disks.

    The caller has already changed the topic, so a failed lookup is returned as a notice too, and is
    not raised.
    """
    if is_true(configs, DISKLESS_ENABLE) or not is_true(configs, REMOTE_STORAGE_ENABLE):
        return ()
    try:
        defaults = await read_topic_defaults(metadata, snapshot or await metadata.snapshot())
    except AquiferError as error:
        return (f"The local.retention.ms of {name} could not be checked: {error.message}",)
    retention = retention_of(configs, defaults)
    # There is advice for any topic that keeps all its records on disk. That is a surprise only if
    # the topic's segments are also copied to the store.
    advice = retention.advice(name)
    return (advice,) if advice and retention.is_copied else ()
