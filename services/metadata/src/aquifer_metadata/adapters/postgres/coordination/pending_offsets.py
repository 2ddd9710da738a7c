"""Stages the group offsets of transactions, and commits or drops them when a transaction is decided.

A staged offset is *pending*: it becomes the group's offset only if its transaction commits. Each
function handles a batch of transactions.
"""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from aquifer_core.bounds.coordination import TRANSACTION_OFFSETS
from aquifer_core.cluster_metadata.topology import GroupOffset
from aquifer_core.cluster_metadata.transactions import ProducerIdentity, TransactionPhase
from aquifer_core.errors import InvalidRequestError
from sqlalchemy import bindparam, text
from sqlalchemy.dialects.postgresql import ARRAY
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.client_text import ClientText
from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid
from aquifer_metadata.adapters.postgres.engine.versioned_rows import at_least

_IDS, _COMMITTED, _GROUP_IDS, _METADATA = (
    bindparam(name, type_=ARRAY(ClientText))
    for name in ("ids", "committed", "group_ids", "metadata")
)
_CURRENT_VERSION: Final = (
    "(SELECT version FROM transaction_log WHERE transactional_id = id ORDER BY version DESC LIMIT "
    "1)"
)
_LOCK_ONGOING: Final = (
    text(f"""
SELECT id, producer FROM unnest(:ids) id, LATERAL (
  SELECT producer FROM transaction_log WHERE transactional_id = id AND {at_least("version", _CURRENT_VERSION)}
    AND phase = '{TransactionPhase.ONGOING.value}' AND has_offsets FOR SHARE) ongoing
""")
    .bindparams(_IDS)
    .columns(id=ClientText)
)
_STAGE: Final = text("""
INSERT INTO pending_group_offset (
  transactional_id, group_id, topic_id, partition, "offset", leader_epoch, metadata,
  commit_timestamp_ms)
SELECT id, group_id, topic_id, partition, "offset", leader_epoch, metadata, commit_timestamp_ms
FROM unnest(
    :ids, :group_ids, CAST(:topic AS text[]), CAST(:partition AS int[]), CAST(:offset AS bigint[]),
    CAST(:leader_epoch AS int[]), :metadata, CAST(:commit_timestamp_ms AS bigint[]),
    CAST(:topic_ids AS uuid[]))
  given (id, group_id, name, partition, "offset", leader_epoch, metadata, commit_timestamp_ms, named_id)
JOIN topic USING (name)
WHERE topic_id = coalesce(named_id, topic_id)
ON CONFLICT (transactional_id, group_id, topic_id, partition) DO UPDATE SET
  "offset" = excluded."offset",
  leader_epoch = excluded.leader_epoch,
  metadata = excluded.metadata,
  commit_timestamp_ms = excluded.commit_timestamp_ms
""").bindparams(_IDS, _GROUP_IDS, _METADATA)
_STAGED_FIELDS: Final = (
    "topic",
    "partition",
    "offset",
    "leader_epoch",
    "metadata",
    "commit_timestamp_ms",
)
_COUNT: Final = (
    text(
        "SELECT transactional_id AS id, count(*) FROM pending_group_offset WHERE transactional_id "
        "= ANY (:ids) GROUP BY 1"
    )
    .bindparams(_IDS)
    .columns(id=ClientText)
)
_COMMIT: Final = """
INSERT INTO group_offset (
  group_id, topic, partition, "offset", leader_epoch, metadata, commit_timestamp_ms, topic_id)
SELECT group_id, name, partition, "offset", leader_epoch, metadata, commit_timestamp_ms, topic_id
FROM pending
JOIN topic USING (topic_id)
ORDER BY group_id, name COLLATE "C", partition
ON CONFLICT (group_id, topic, partition) DO UPDATE SET
  "offset" = excluded."offset",
  leader_epoch = excluded.leader_epoch,
  metadata = excluded.metadata,
  commit_timestamp_ms = excluded.commit_timestamp_ms,
  retention_ms = NULL,
  topic_id = excluded.topic_id
"""
# Of two transactions with an offset of one partition, the later offset wins. The statement returns
# the committed offsets of topics that were deleted meanwhile.
_RESOLVE: Final = text(f"""
WITH decided AS (
  DELETE FROM pending_group_offset
  WHERE transactional_id = ANY (:ids)
  RETURNING *),
pending AS (
  SELECT DISTINCT ON (group_id, topic_id, partition) *
  FROM decided
  WHERE transactional_id = ANY (:committed)
  ORDER BY group_id, topic_id, partition, commit_timestamp_ms DESC, transactional_id),
committed AS ({_COMMIT})
SELECT CAST(jsonb_agg(pending) AS text)
FROM pending
WHERE NOT EXISTS (SELECT FROM topic WHERE topic_id = pending.topic_id)
""").bindparams(_IDS, _COMMITTED)
_LEFT: Final = (
    "WITH pending AS (SELECT * FROM jsonb_populate_recordset(NULL::pending_group_offset, "
    "CAST(:left AS jsonb)))"
)
# The second statement covers a topic that has been restored meanwhile.
_RESOLVE_LEFT: Final = (
    text(f"""
        {_LEFT}
        UPDATE deleted_topic d
        SET group_offsets = (
          SELECT jsonb_agg(saved)
          FROM (
            SELECT DISTINCT ON (saved -> 'group_id', saved -> 'partition') saved
            FROM (
              SELECT to_jsonb(p) - 'transactional_id' || jsonb_build_object('topic', d.name), 0
              FROM pending p
              WHERE p.topic_id = d.topic_id
              UNION ALL
              SELECT jsonb_array_elements(d.group_offsets), 1) both_kinds (saved, age)
            ORDER BY saved -> 'group_id', saved -> 'partition', age) latest)
        WHERE topic_id IN (SELECT topic_id FROM pending)
    """),
    text(f"{_LEFT} {_COMMIT}"),
)


class Staging(NamedTuple):
    """The offsets of one TxnOffsetCommit."""

    transactional_id: str
    producer: ProducerIdentity
    group_id: str
    offsets: Sequence[GroupOffset]


async def stage(
    connection: AsyncConnection, stagings: Sequence[Staging]
) -> list[bool | InvalidRequestError]:
    """Stores the offsets of several TxnOffsetCommits as pending, and returns a result for each.

    The result is True if the offsets were stored, and False if the producer has no ongoing
    transaction that includes offsets. It is an error if the transaction then has too many offsets,
    in which case the caller must roll back.
    """
    ids = sorted({each.transactional_id for each in stagings})
    locked = await connection.execute(_LOCK_ONGOING, {"ids": ids})
    ongoing = {(row.id, ProducerIdentity(*row.producer)) for row in locked}
    # If a transaction stages several offsets for one group and partition, the last one wins.
    latest_offsets = {
        (each.transactional_id, each.group_id, offset.topic, offset.partition): offset
        for each in stagings
        if (each.transactional_id, each.producer) in ongoing
        for offset in each.offsets
    }
    pending_counts: dict[str, int] = {}
    if latest_offsets:
        offsets = latest_offsets.values()
        # The statement takes one array for each column.
        columns = {
            "ids": [transactional_id for transactional_id, *_ in latest_offsets],
            "group_ids": [group_id for _, group_id, *_ in latest_offsets],
            "topic_ids": [to_uuid(each.topic_id) if each.topic_id else None for each in offsets],
            **{name: [getattr(each, name) for each in offsets] for name in _STAGED_FIELDS},
        }
        await connection.execute(_STAGE, columns)
        pending_counts = dict((await connection.execute(_COUNT, {"ids": ids})).all())
    return [
        _true_or_refusal(pending_counts.get(each.transactional_id, 0))
        if (each.transactional_id, each.producer) in ongoing
        else False
        for each in stagings
    ]


def _true_or_refusal(count: int) -> bool | InvalidRequestError:
    """Returns True if a transaction may have this many pending offsets, and otherwise the refusal."""
    return count <= TRANSACTION_OFFSETS.most or TRANSACTION_OFFSETS.refusal(count)


async def resolve(connection: AsyncConnection, decisions: Mapping[str, bool]) -> None:
    """Commits or drops the pending offsets of transactions. `decisions` has True for each id that commits.

    Call it after the statement that has locked the transactions' rows. A committed offset of a
    topic that was deleted meanwhile is saved with that topic in the trash.
    """
    committed = [key for key, is_commit in decisions.items() if is_commit]
    values = {"ids": list(decisions), "committed": committed}
    # The statement returns, as JSON, the committed offsets whose topics do not exist.
    of_deleted_topics = await connection.scalar(_RESOLVE, values)
    if of_deleted_topics:
        for statement in _RESOLVE_LEFT:
            await connection.execute(statement, {"left": of_deleted_topics})
