"""Saves a deleted topic's state in the trash, and restores it when the topic is created again under its id.

While a topic has a row in `deleted_topic`, its marked partitions are not listed for deletion, and brokers keep its logs.
"""

import uuid
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from aquifer_core.cluster_metadata.topology import NO_LEADER, BrokerInfo, NewTopic, PartitionInfo
from aquifer_core.config.conversion import CONVERSION
from aquifer_core.config.declared import configs_to_store
from aquifer_core.config.definitions import refusal
from aquifer_core.config.topic import (
    DISKLESS_ENABLE,
    DISKLESS_MODE,
    REMOTE_STORAGE_ENABLE,
    is_coordinated,
    is_true,
)
from aquifer_core.errors import ErrorReason, InvalidRequestError
from aquifer_core.state import RemotePartitionDeleteState
from sqlalchemy import select, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.group_rewind import ResumedLog, rewind_groups
from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid
from aquifer_metadata.adapters.postgres.tables import coordinated_log, deleted_topic
from aquifer_metadata.domain import leadership

DATABASE_NOW_MS: Final = "(extract(epoch FROM now()) * 1000)::bigint"

# The later of the two clocks counts, so that one which is behind cannot shorten the grace period.
# A topic that release 0.4.0 or earlier has restored still has its old row, which this one replaces.
_KEEP: Final = text(f"""
INSERT INTO deleted_topic (topic_id, name, configs, partitions, group_offsets, share_states, deleted_ms, kept_until_ms)
SELECT topic_id, name, configs,
  (SELECT jsonb_agg(jsonb_build_object('replicas', replicas, 'isr', isr, 'leader_epoch', leader_epoch,
     'partition_epoch', partition_epoch, 'bounds', (SELECT to_jsonb(b) FROM partition_bounds b WHERE (b.topic_id, b.partition) = (p.topic_id, p.partition)),
     'log_start_offset', greatest(
       (SELECT earliest_log_offset FROM remote_log_partition r WHERE (r.topic_id, r.partition) = (p.topic_id, p.partition)),
       (SELECT log_start_offset FROM coordinated_log l WHERE (l.topic_id, l.partition) = (p.topic_id, p.partition)))
   ) ORDER BY partition) FROM topic_partition p WHERE p.topic_id = t.topic_id),
  (SELECT coalesce(jsonb_agg(o), '[]') FROM group_offset o WHERE o.topic = t.name AND coalesce(o.topic_id, t.topic_id) = t.topic_id),
  (SELECT coalesce(jsonb_agg(s), '[]') FROM share_state s WHERE s.topic_id = t.topic_id),
  now_ms, now_ms + :grace_ms
FROM topic t, greatest(:now_ms, {DATABASE_NOW_MS}) now_ms WHERE topic_id = ANY (CAST(:topic_ids AS uuid[]))
ON CONFLICT (topic_id) DO UPDATE
SET (name, configs, partitions, group_offsets, share_states, deleted_ms, kept_until_ms, restored_from) = (excluded.name, excluded.configs,
  excluded.partitions, excluded.group_offsets, excluded.share_states, excluded.deleted_ms, excluded.kept_until_ms, NULL)
""")
# Only a rebuild leaves the partitions of a deleted topic unmarked.
_RESTORE_STARTS: Final = text("""
UPDATE remote_log_partition r SET earliest_log_offset = greatest(earliest_log_offset, (kept ->> 'log_start_offset')::bigint)
FROM deleted_topic d, jsonb_array_elements(d.partitions) WITH ORDINALITY p (kept, number)
WHERE d.topic_id = :topic_id AND (r.topic_id, r.partition) = (d.topic_id, number - 1) AND r.delete_state IS NULL
""")
# The retention of the offsets starts anew, since their groups could not commit meanwhile.
# With the known bounds, the audit notices records that have not returned.
_TAKE_BACK: Final = text("""
WITH taken AS (DELETE FROM deleted_topic WHERE topic_id = :topic_id RETURNING partitions, group_offsets, share_states),
bounds AS (
  INSERT INTO partition_bounds
  SELECT b.* FROM taken, jsonb_array_elements(partitions) p, jsonb_populate_record(NULL::partition_bounds, nullif(p -> 'bounds', 'null')) b
  WHERE b.topic_id IS NOT NULL ON CONFLICT DO NOTHING),
shares AS (
  INSERT INTO share_state (group_id, topic_id, partition, start_offset, ranges)
  SELECT group_id, topic_id, partition, start_offset, ranges FROM taken, jsonb_populate_recordset(NULL::share_state, share_states)
  ON CONFLICT DO NOTHING)
INSERT INTO group_offset (group_id, topic, partition, "offset", leader_epoch, metadata, commit_timestamp_ms, retention_ms, topic_id)
SELECT group_id, topic, partition, "offset", leader_epoch, metadata, commit_timestamp_ms, retention_ms, topic_id
FROM taken, jsonb_populate_recordset(NULL::group_offset, group_offsets)
ON CONFLICT DO NOTHING
""")
_LEAVE_ISRS: Final = text("""
UPDATE deleted_topic SET partitions = (
  SELECT jsonb_agg(jsonb_set(kept, '{isr}', jsonb_path_query_array(kept, '$.isr[*] ? (@ != $id)', broker), false) ORDER BY number)
  FROM jsonb_array_elements(partitions) WITH ORDINALITY p (kept, number))
FROM jsonb_build_object('id', CAST(:broker_id AS int)) broker
WHERE jsonb_path_exists(partitions, '$[*].isr[*] ? (@ == $id)', broker)
""")
_MAKE_DUE: Final = text(f"""
UPDATE remote_log_partition SET delete_event_timestamp_ms = 0
WHERE (topic_id, partition) IN (
  SELECT topic_id, partition FROM remote_log_partition
  WHERE topic_id = ANY (CAST(:topic_ids AS uuid[])) AND delete_state = {RemotePartitionDeleteState.DELETE_PARTITION_MARKED:d}
  ORDER BY 1, 2 FOR UPDATE)
""")


@dataclass(frozen=True, slots=True, kw_only=True)
class KeptTopic:
    """A deleted topic. A partition is an empty mapping if it has never been on a broker."""

    configs: Mapping[str, str]
    partitions: Sequence[Mapping[str, Any]]

    def completing(self, new: NewTopic, brokers: Sequence[BrokerInfo]) -> NewTopic:
        """Fills in what a request leaves open: the settings, the partition count and the brokers that have the logs."""
        configs = configs_to_store({**self.configs, **new.configs}, self.configs, new.configs)
        count = max(new.num_partitions, len(new.assignments), len(self.partitions))
        known = {broker.broker_id for broker in brokers}
        replicas = [
            tuple(broker_id for broker_id in partition.get("replicas", ()) if broker_id in known)
            for partition in self.partitions
        ]
        survivors = next(filter(None, replicas), ())
        if is_coordinated(configs) or not survivors:
            return replace(new, configs=configs, num_partitions=count, assignments={})
        # The factory wants equal numbers of replicas. `placed` gives each partition its own.
        return replace(
            new,
            configs=configs,
            num_partitions=count,
            assignments=dict.fromkeys(range(count), survivors),
        )

    def check_request(self, given: NewTopic, completed: NewTopic) -> None:
        """Refuses a request that would leave records behind.

        Raises:
            InvalidRequestError: It has fewer partitions or other replicas than the topic had, or changes its kind.
        """
        count = len(given.assignments) or given.num_partitions
        if 0 <= count < len(self.partitions):
            raise InvalidRequestError(
                f"topic id {given.topic_id} had {len(self.partitions)} partitions; create enough"
                " partitions to include them, or leave the count out",
                reason=ErrorReason.INVALID_PARTITIONS,
                metadata={"topic": given.name},
            )
        had = {
            number: tuple(stored.get("replicas", ()))
            for number, stored in enumerate(self.partitions)
        }
        if completed.assignments and (
            given.replication_factor not in (-1, len(had[0]))
            or any(
                set(given.assignments.get(key, replicas)) != set(replicas)
                for key, replicas in had.items()
            )
        ):
            raise InvalidRequestError(
                f"topic id {given.topic_id} returns to the brokers that have its logs; leave the"
                " replicas out, and reassign it afterwards",
                reason=ErrorReason.INVALID_REPLICATION_FACTOR,
                metadata={"topic": given.name},
            )
        for key in (REMOTE_STORAGE_ENABLE, DISKLESS_ENABLE, CONVERSION):
            if (
                self.configs.get(key, "false").lower()
                != completed.configs.get(key, "false").lower()
            ):
                named = DISKLESS_MODE if key == CONVERSION else key
                raise refusal(
                    named,
                    given.configs.get(named, completed.configs.get(named, "")),
                    "a deleted topic returns as the kind of topic that it was; change that afterwards",
                )

    def placed(
        self, partitions: Sequence[PartitionInfo], brokers: Sequence[BrokerInfo]
    ) -> tuple[PartitionInfo, ...]:
        """Returns the new partitions to the brokers that they had, in epochs above the old ones."""
        known = {broker.broker_id for broker in brokers}
        live = {broker.broker_id for broker in brokers if broker.alive}
        result = list(partitions)
        for number, kept in enumerate(self.partitions[: len(result)]):
            if not kept:
                continue
            replicas = tuple(broker_id for broker_id in kept["replicas"] if broker_id in known)
            if replicas and not is_coordinated(self.configs):
                result[number] = _returned(result[number], replicas, kept["isr"], live)
            result[number] = replace(
                result[number],
                leader_epoch=max(result[number].leader_epoch, kept["leader_epoch"] + 1),
                partition_epoch=kept["partition_epoch"] + 1,
            )
        return tuple(result)

    @property
    def is_tiered(self) -> bool:
        """Whether its remote partitions were marked by its deletion, and not before."""
        return is_true(self.configs, REMOTE_STORAGE_ENABLE)


def _returned(
    new: PartitionInfo, replicas: tuple[int, ...], isr: Collection[int], live: Collection[int]
) -> PartitionInfo:
    """Puts a restored partition on its old replicas, without a leader until they have compared their logs.

    A former ISR member holds all records or, if it has lost or erased its log, none. In that case the election waits for all replicas.
    """
    partition = replace(
        leadership.recovering(leadership.created(new.partition, replicas, live)),
        leader_epoch=new.leader_epoch,
    )
    if len(replicas) == 1:
        return replace(partition, leader_recovering=True)
    in_sync = tuple(broker_id for broker_id in replicas if broker_id in isr)
    awaited = tuple(broker_id for broker_id in in_sync if broker_id in live) or in_sync or replicas
    return replace(partition, leader=NO_LEADER, last_known_isr=awaited)


async def keep(
    connection: AsyncConnection, topic_ids: Collection[uuid.UUID], *, now_ms: int, grace_ms: int
) -> None:
    """Puts topics in the trash. Call it in the transaction that deletes them, while their rows exist."""
    if topic_ids:
        values = {"topic_ids": list(topic_ids), "now_ms": now_ms, "grace_ms": grace_ms}
        await connection.execute(_KEEP, values)


async def leave_isrs(connection: AsyncConnection, broker_id: int) -> None:
    """Takes a broker that may have lost records out of the ISRs of deleted topics, so that a restore does not rely on its logs alone."""
    await connection.execute(_LEAVE_ISRS, {"broker_id": broker_id})


async def find_kept(connection: AsyncConnection, new: NewTopic) -> KeptTopic | None:
    """Returns the deleted topic that a request names by id.

    Raises:
        InvalidRequestError: It had another name. Its logs would not return, and it would leave the trash.
    """
    if new.topic_id is None:
        return None
    kept = deleted_topic.c
    query = select(kept.name, kept.configs, kept.partitions)
    rows = await connection.execute(query.where(kept.topic_id == to_uuid(new.topic_id)))
    if (row := rows.one_or_none()) is None:
        return None
    if row.name != new.name:
        raise InvalidRequestError(
            f"topic id {new.topic_id} belongs to the deleted topic {row.name!r}, which returns only under that name",
            reason=ErrorReason.INVALID_TOPIC,
            metadata={"topic": new.name},
        )
    return KeptTopic(configs=row.configs, partitions=row.partitions)


async def restore_starts(connection: AsyncConnection, topic_id: uuid.UUID) -> None:
    """Gives a returning topic the log starts that a rebuild has lost, so that deleted records stay deleted. Call it before its logs start."""
    await connection.execute(_RESTORE_STARTS, {"topic_id": topic_id})


async def take_back(connection: AsyncConnection, topic_id: uuid.UUID, *, had_logs: bool) -> None:
    """Takes a topic that exists again out of the trash, and returns its groups' offsets.

    Args:
        had_logs: The journal still had its logs. A rebuild drops those of deleted topics, which then continue after their segments.
    """
    await connection.execute(_TAKE_BACK, {"topic_id": topic_id})
    if not had_logs:
        logs = coordinated_log.c
        query = select(logs.topic_id, logs.partition, logs.released_epoch + 1, logs.end_offset)
        rows = await connection.execute(query.where(logs.topic_id == topic_id))
        await rewind_groups(connection, list(map(ResumedLog._make, rows)))


async def make_due(connection: AsyncConnection, topic_ids: Collection[uuid.UUID]) -> None:
    """Lets managers delete the marked partitions of topics that are not in the trash, however recent the marks are."""
    if topic_ids:
        await connection.execute(_MAKE_DUE, {"topic_ids": list(topic_ids)})
