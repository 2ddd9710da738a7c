"""Brings topics back from the trash: hides saved topics, and reveals hidden ones.

A topic in the trash has one of two forms. A *hidden* topic's partitions keep their rows, and
brokers go on hosting them. A *saved* topic has only its row in `deleted_topic`, which describes the
partitions; that is the form that a rebuild leaves. To *reveal* a hidden topic is to make it an
ordinary topic again.
"""

import uuid
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from aquifer_core.cluster_metadata.recovery import EXPIRATION_PAUSED
from aquifer_core.cluster_metadata.topology import NO_LEADER, NewTopic, PartitionInfo, TopicInfo
from aquifer_core.config.conversion import CONVERSION
from aquifer_core.config.declared import configs_to_store
from aquifer_core.config.definitions import refusal
from aquifer_core.config.linked import is_being_copied
from aquifer_core.config.topic import (
    DISKLESS_ENABLE,
    DISKLESS_MODE,
    REMOTE_STORAGE_ENABLE,
    is_coordinated,
    is_true,
)
from aquifer_core.errors import ErrorReason, InvalidRequestError
from sqlalchemy import select, text, union
from sqlalchemy.dialects.postgresql import insert
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres import tables
from aquifer_metadata.adapters.postgres.cluster import deleted_topics, known_topics
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.new_partitions import PartitionFactory
from aquifer_metadata.adapters.postgres.cluster.partitions import apply_transition
from aquifer_metadata.adapters.postgres.cluster.rows import (
    from_uuid,
    insert_partitions,
    load_hosted_topics,
    load_topics,
)
from aquifer_metadata.adapters.postgres.coordination.group_rewind import (
    ResumedLog,
    rewind_saved_groups,
)
from aquifer_metadata.adapters.postgres.journal.new_logs import start_logs
from aquifer_metadata.adapters.postgres.remote_log.deletions import mark_topic
from aquifer_metadata.domain.partitions import leadership
from aquifer_metadata.domain.topic_names import collision_name

# With the known bounds, the audit notices records that have not returned.
_UNPACK: Final = text("""
WITH bounds AS (
  INSERT INTO partition_bounds
  SELECT b.*
  FROM deleted_topic d,
    jsonb_array_elements(partitions) p,
    jsonb_populate_record(NULL::partition_bounds, nullif(p -> 'bounds', 'null')) b
  WHERE d.topic_id = :topic_id AND b.topic_id IS NOT NULL
  ON CONFLICT DO NOTHING)
UPDATE deleted_topic
SET partitions = '[]'
WHERE topic_id = :topic_id
""")
# The retention of the offsets starts anew, since their groups could not commit meanwhile.
_TAKE_BACK: Final = text("""
WITH taken AS (
  DELETE FROM deleted_topic
  WHERE topic_id = :topic_id
  RETURNING group_offsets, share_states),
shares AS (
  INSERT INTO share_state (group_id, topic_id, partition, start_offset, ranges)
  SELECT group_id, topic_id, partition, start_offset, ranges
  FROM taken, jsonb_populate_recordset(NULL::share_state, share_states)
  ON CONFLICT DO NOTHING)
INSERT INTO group_offset AS o (
  group_id, topic, partition, "offset", leader_epoch, metadata, commit_timestamp_ms, retention_ms,
  topic_id)
SELECT group_id, topic, partition, "offset", leader_epoch, metadata, commit_timestamp_ms,
  retention_ms, topic_id
FROM taken, jsonb_populate_recordset(NULL::group_offset, group_offsets)
ON CONFLICT (group_id, topic, partition) DO UPDATE SET
  ("offset", leader_epoch, metadata, commit_timestamp_ms, retention_ms, topic_id)
  = (excluded."offset", excluded.leader_epoch, excluded.metadata, excluded.commit_timestamp_ms,
     excluded.retention_ms, excluded.topic_id)
WHERE o.topic_id <> :topic_id
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class KeptTopic:
    """A topic in the trash.

    Attributes:
        saved: The saved state of each partition; empty if the topic is hidden. A partition's
            mapping is empty if the partition has never been on a broker.
    """

    topic_id: uuid.UUID
    name: str
    configs: Mapping[str, str]
    saved: Sequence[Mapping[str, Any]]

    def configs_for(self, given: NewTopic) -> dict[str, str]:
        """Returns the topic's configs after a restore by the creation request `given`.

        The topic's expiration is paused, because its retention may have run out while it was in the
        trash.

        Raises:
            InvalidConfigurationError: The request changes the topic's kind.
        """
        before = {**self.configs, EXPIRATION_PAUSED: "true"}
        configs = configs_to_store({**before, **given.configs}, before, given.configs)
        # These three configs make up the topic's kind. A client starts a conversion by setting
        # `DISKLESS_MODE`, so the error for `CONVERSION` names that config instead.
        for key in (REMOTE_STORAGE_ENABLE, DISKLESS_ENABLE, CONVERSION):
            if self.configs.get(key, "false").lower() != configs.get(key, "false").lower():
                config_name = DISKLESS_MODE if key == CONVERSION else key
                rule = "a deleted topic returns as the kind of topic that it was; change that afterwards"
                raise refusal(
                    config_name, given.configs.get(config_name, configs.get(config_name, "")), rule
                )
        return configs

    def check_partitions(self, given: NewTopic, partitions: Sequence[PartitionInfo]) -> None:
        """Refuses a creation request that would restore the topic without some of its records.

        Raises:
            InvalidRequestError: The request has fewer partitions than the topic, or other replicas.
        """
        refused = partial(InvalidRequestError, metadata={"topic": given.name})
        # The request gives its partition count either by its assignments or as `num_partitions`.
        # A count or a replication factor of -1 means that the request leaves it out.
        if 0 <= (len(given.assignments) or given.num_partitions) < len(partitions):
            cause = (
                f"topic id {given.topic_id} had {len(partitions)} partitions; create enough "
                "partitions to include them, or leave the count out"
            )
            raise refused(cause, reason=ErrorReason.INVALID_PARTITIONS)
        has_other_replicas = (
            {*given.assignments.get(partition.partition, partition.replicas)}
            != {*partition.replicas}
            for partition in partitions
        )
        changes_factor = given.replication_factor not in (-1, partitions[0].replication_factor)
        # A coordinated topic has no logs on disks, so its replicas do not matter.
        if not is_coordinated(self.configs) and (changes_factor or any(has_other_replicas)):
            cause = (
                f"topic id {given.topic_id} returns to the brokers that have its logs; leave the "
                "replicas out, and reassign it afterwards"
            )
            raise refused(cause, reason=ErrorReason.INVALID_REPLICATION_FACTOR)

    def replicas_among(self, known: Collection[int]) -> list[tuple[int, ...]]:
        """Returns the saved replicas of each partition, without those on other brokers."""
        return [
            tuple(broker_id for broker_id in saved.get("replicas", ()) if broker_id in known)
            for saved in self.saved
        ]


async def find_kept(connection: AsyncConnection, topic_id: uuid.UUID) -> KeptTopic | None:
    """Returns the topic with an id if it is in the trash."""
    kept = tables.deleted_topic.c
    query = select(kept.topic_id, kept.name, kept.configs, kept.partitions.label("saved"))
    row = (await connection.execute(query.where(kept.topic_id == topic_id))).one_or_none()
    return None if row is None else KeptTopic(**row._asdict())


async def known_brokers(connection: AsyncConnection) -> set[int]:
    """Returns the brokers that are registered, or are expected back after a rebuild."""
    query = union(select(tables.broker.c.broker_id), select(tables.recovery_report.c.broker_id))
    return set(await connection.scalars(query))


async def partitions_of(
    connection: AsyncConnection, kept: KeptTopic, factory: PartitionFactory
) -> tuple[PartitionInfo, ...]:
    """Returns the partitions that a hidden topic has, or that a saved topic would get from `hide`.

    A saved topic's partitions return to their former brokers, in epochs above the old ones.

    Raises:
        InvalidRequestError: A partition's former brokers are gone, and no other can take it.
        PreconditionError: Remote data of the topic is being deleted, or nothing tells where its
            logs ended.
    """
    if not kept.saved:  # The topic is hidden.
        (hidden,) = await load_hosted_topics(connection, [kept.topic_id])
        return hidden.partitions
    topic_id, count = from_uuid(kept.topic_id), len(kept.saved)
    new = NewTopic(name=kept.name, topic_id=topic_id, configs=kept.configs, num_partitions=count)
    brokers = await factory.brokers(connection)
    live = {broker.broker_id for broker in brokers if broker.alive}
    withdrawn = {broker.broker_id for broker in brokers if broker.is_withdrawn}
    replicas = kept.replicas_among(await known_brokers(connection))
    has_replicas = not is_coordinated(kept.configs)
    # `replicas` has each partition's former brokers that still exist. A partition without any gets
    # the brokers of the first partition that has some. If no partition has any, or the topic is
    # coordinated, the partitions are placed like those of a new topic.
    if has_replicas and (fallback_replicas := next(filter(None, replicas), None)):
        partitions = tuple(
            leadership.created(number, own_replicas or fallback_replicas, live, withdrawn)
            for number, own_replicas in enumerate(replicas)
        )
    else:
        partitions = await factory.of_new(connection, new)
    if is_true(kept.configs, REMOTE_STORAGE_ENABLE):
        # Raise the leader epochs above those of the topic's remote segments and journal logs.
        partitions = await known_topics.attached(connection, new, partitions)
    return tuple(
        map(partial(_returned, has_replicas=has_replicas), partitions, kept.saved, strict=True)
    )


def _returned(new: PartitionInfo, saved: Mapping[str, Any], *, has_replicas: bool) -> PartitionInfo:
    """Returns the partition `new` with epochs above its `saved` ones, ready to recover its log.

    Any replica may have lost records. A partition with several replicas therefore has no leader
    until they have compared their logs, and a sole replica starts as a recovering leader.
    `has_replicas` is False for a coordinated topic, which needs neither.
    """
    if not saved:  # The partition has never been on a broker.
        return new
    leader_epoch = max(new.leader_epoch, saved["leader_epoch"] + 1)
    new = replace(new, leader_epoch=leader_epoch, partition_epoch=saved["partition_epoch"] + 1)
    if not has_replicas:
        return new
    if len(new.replicas) == 1:
        return replace(new, leader_recovering=True)
    in_sync = tuple(broker_id for broker_id in new.replicas if broker_id in saved["isr"])
    return replace(new, leader=NO_LEADER, isr=(), last_known_isr=in_sync or new.replicas)


async def hide(
    changes: ClusterTransaction,
    kept: KeptTopic,
    partitions: Sequence[PartitionInfo],
    *,
    now_ms: int,
    trace_id: str,
) -> None:
    """Turns a saved topic into a hidden one: gives its partitions their rows, so that brokers host them.

    It also restores the topic's log starts and known bounds, takes back the deletion of a tiered
    topic's segments, and gives a coordinated topic its logs in the journal.
    """
    connection, topic_id = changes.connection, kept.topic_id
    event: dict[str, Any] = {"now_ms": now_ms, "trace_id": trace_id}
    await deleted_topics.restore_starts(connection, topic_id)
    if is_true(kept.configs, REMOTE_STORAGE_ENABLE):
        await known_topics.take_deletion_back(connection, from_uuid(topic_id), **event)
    elif await known_topics.has_segments(connection, topic_id):
        # The topic is not tiered, so its segments were to be deleted when its tiering was disabled.
        # A rebuild may have lost that mark, so they are marked again.
        reason = "tiering disabled"
        await mark_topic(connection, topic_id, kept.name, tiered=False, reason=reason, **event)
    await insert_partitions(connection, [(topic_id, partition) for partition in partitions])
    # Restore the known bounds, and empty the saved partitions, which makes the topic a hidden one.
    await connection.execute(_UNPACK, {"topic_id": topic_id})
    # A topic that a link is still copying has no logs in the journal.
    if is_coordinated(kept.configs) and not is_being_copied(kept.configs):
        await _continue_logs(connection, topic_id, len(partitions))
    changes.topic_ids.add(topic_id)


async def _continue_logs(connection: AsyncConnection, topic_id: uuid.UUID, count: int) -> None:
    """Starts the logs that the journal lacks for a coordinated topic with `count` partitions.

    A new log begins where its remote segments end. If the topic had no logs, a group's saved offset
    may lie beyond that point, and the group would skip new records. Such offsets are moved back.
    """
    had_logs = await known_topics.has_logs(connection, topic_id)
    await start_logs(connection, [(topic_id, number) for number in range(count)])
    if not had_logs:
        logs = tables.coordinated_log.c
        # Each row makes a `ResumedLog`: a partition, and the epoch and offset at which it resumes.
        query = select(logs.topic_id, logs.partition, logs.released_epoch + 1, logs.end_offset)
        rows = await connection.execute(query.where(logs.topic_id == topic_id))
        await rewind_saved_groups(connection, list(map(ResumedLog._make, rows)))


async def reveal(
    changes: ClusterTransaction, kept: KeptTopic, configs: Mapping[str, str]
) -> TopicInfo:
    """Turns a hidden topic into an ordinary one with these configs, and returns it.

    The topic gets its name and its groups' offsets back.
    """
    connection, topic_id = changes.connection, kept.topic_id
    names = {"topic_id": topic_id, "name": kept.name, "collision_name": collision_name(kept.name)}
    # `paused_by_restore` says that this pause of expiration is no reason to keep WAL files.
    state = {"configs": dict(configs), "paused_by_restore": is_true(configs, EXPIRATION_PAUSED)}
    await connection.execute(insert(tables.topic).values(names | state))
    await connection.execute(_TAKE_BACK, {"topic_id": topic_id})
    # Brokers close and reopen a revealed topic's logs, which needs new leader epochs.
    await deleted_topics.begin_epochs(connection, [topic_id])
    # No unclean election is held in the trash, but the revealed topic's configs may allow one.
    is_of_topic = tables.topic_partition.c.topic_id == topic_id
    is_offline = tables.topic_partition.c.leader == NO_LEADER
    await apply_transition(changes, is_of_topic & is_offline, leadership.reconfigured)
    changes.topic_ids.add(topic_id)
    (revealed,) = await load_topics(connection, tables.topic.c.topic_id == topic_id)
    return revealed
