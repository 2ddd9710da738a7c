"""Previews and resumes the expiration of topics that a recovery has paused."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from aquifer_client.services.metadata import ConfigResource
from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import (
    ConfigChange,
    ConfigOperation,
    PartitionInfo,
    TopicInfo,
)
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE, is_coordinated, is_true
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.remote_log.replacement import REPLACED_BROKER_ID
from aquifer_core.text.amounts import as_duration

from aquifer_admin.cluster.lookup import in_parallel, is_expiration_paused, topic_in
from aquifer_admin.cluster.managed import find_manager
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.trash.losses import records_keep_ms

_RESUME: Final = ConfigChange(key=EXPIRATION_PAUSED, value=None, operation=ConfigOperation.DELETE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Expiring:
    """What retention would delete from a partition now, through `end_offset`. With an `error`, nothing is known."""

    topic: str
    partition: int
    error: str | None = None
    retention_ms: int | None = None
    retention_bytes: int | None = None
    segments: int | None = None
    bytes: int | None = None
    end_offset: int | None = None
    records: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Confirmation:
    """The result of `confirm`. `partitions` previews the paused topics, and `frees_wal_files` says
    that one of them is coordinated.
    """

    paused: Sequence[str]
    resumed: Sequence[str]
    partitions: Sequence[Expiring]
    frees_wal_files: bool = False


async def confirm(
    session: Session, topic: str | None, *, write: bool, ask: Callable[[str], None] | None = None
) -> Confirmation:
    """Previews what retention would delete from the topics whose expiration is paused.

    `topic` limits that to one topic. With `write`, it also resumes the expiration of each topic
    whose partitions could all be previewed.

    Args:
        ask: Is called with a warning before records are deleted, and raises to prevent the
            deletion.
    """
    snapshot = await session.metadata.snapshot()
    named = snapshot.topics if topic is None else [topic_in(snapshot, topic)]
    paused = [candidate for candidate in named if is_expiration_paused(candidate)]
    partitions = await in_parallel(
        _preview(session, snapshot, paused_topic, partition)
        for paused_topic in paused
        for partition in paused_topic.partitions
    )
    failed = {partition.topic for partition in partitions if partition.error}
    resumed = [info.name for info in paused if write and info.name not in failed]
    losing_partitions = [
        partition for partition in partitions if partition.topic in resumed and partition.records
    ]
    # Warn of how many records retention will delete, and say whether the trash will keep them.
    if ask and losing_partitions:
        record_count, losing_names = (
            sum(partition.records or 0 for partition in losing_partitions),
            {partition.topic for partition in losing_partitions},
        )
        losing_topics = [info for info in paused if info.name in losing_names]
        trash_periods_ms = await in_parallel(
            records_keep_ms(session, info) for info in losing_topics
        )
        without_trash = [
            info.name
            for info, keep_ms in zip(losing_topics, trash_periods_ms, strict=True)
            if not keep_ms
        ]
        ask(
            (
                f"Retention deletes {counted(record_count, 'record')} of "
                f"{counted(len(losing_names), 'topic')} now, such as {min(losing_names)}. "
            )
            + (
                f"That cannot be undone in {counted(len(without_trash), 'topic')}, such as {min(without_trash)}."
                if without_trash
                else f"They stay in the trash for {as_duration(min(trash_periods_ms))}."
            )
        )
    for name in resumed:
        await session.metadata.alter_configs(ConfigResource.TOPIC, name, [_RESUME])
    return Confirmation(
        paused=[info.name for info in paused],
        resumed=resumed,
        partitions=partitions,
        frees_wal_files=any(is_coordinated(info.configs) for info in paused),
    )


async def _preview(
    session: Session, snapshot: Snapshot, topic: TopicInfo, partition: PartitionInfo
) -> Expiring:
    """Returns what retention would delete from a partition now, locally and in the bucket.

    It asks the partition's leader and manager. A failure is returned in `error`.
    """
    where = topic.id_of(partition.partition)
    addresses = {broker.broker_id: broker.broker_log_address for broker in snapshot.brokers}
    try:
        if not (address := addresses.get(partition.leader)):
            raise UnavailableError("no leader with remote storage enabled; see `aquifer status`")
        local, log_start_offset = await session.broker(address).preview_retention(where)
        remote = []
        if is_true(topic.configs, REMOTE_STORAGE_ENABLE):
            manager, _ = await find_manager(session, where)
            expired = await manager.preview_expiration(where)
            # `REPLACED_BROKER_ID` marks a segment that a rewrite has replaced. It is left out,
            # because it is deleted only once its records are found in other segments.
            remote = [segment for segment in expired if segment.broker_id != REPLACED_BROKER_ID]
    except AquiferError as error:
        return Expiring(topic=topic.name, partition=partition.partition, error=error.message)
    # Retention deletes all offsets from the log start through the highest of these last offsets.
    ends = [segment.end_offset for segment in remote]
    ends += [local.end_offset] if local.segments else []
    return Expiring(
        topic=topic.name,
        partition=partition.partition,
        retention_ms=local.retention_ms,
        retention_bytes=local.retention_bytes,
        segments=local.segments + len(remote),
        bytes=local.size_bytes + sum(segment.segment_size_bytes for segment in remote),
        end_offset=max(ends, default=None),
        records=max(0, max(ends, default=-1) + 1 - log_start_offset),
    )
