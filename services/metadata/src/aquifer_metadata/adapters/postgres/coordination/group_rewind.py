"""Moves groups back when a log that has lost records resumes below their positions.

Otherwise the groups would skip the new records that take the offsets of the lost ones. A
partition's column `resumed_at` remembers its latest rewinds, as pairs of the leader epoch and the
offset at which the log resumed.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple
from uuid import UUID

from aquifer_core.cluster_metadata.topology import GroupOffset
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

_REMEMBERED: Final = 16

RESUMED: Final = """unnest(
  CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]), CAST(:epochs AS int[]), CAST(:offsets AS bigint[])
) r (topic_id, partition, leader_epoch, resume_offset)"""
_CLIPPED_RANGES: Final = """(
  SELECT coalesce(jsonb_agg(
    jsonb_set(span, '{{1}}', to_jsonb(least(CAST(span ->> 1 AS bigint), resume_offset - 1))) ORDER BY number), '[]')
  FROM jsonb_array_elements({ranges}) WITH ORDINALITY spans (span, number)
  WHERE CAST(span ->> 0 AS bigint) < resume_offset)"""
_SAVED: Final = "LEFT JOIN resumed r ON (r.topic_id, r.partition) = (d.topic_id, CAST(saved ->> 'partition' AS int))"
# The positions that the trash has saved for a deleted topic.
_IN_TRASH: Final = f"""
WITH resumed AS (SELECT * FROM {RESUMED})
UPDATE deleted_topic d SET
  group_offsets = (
    SELECT coalesce(jsonb_agg(CASE WHEN CAST(saved ->> 'offset' AS bigint) > resume_offset
      THEN saved || jsonb_build_object('offset', resume_offset, 'leader_epoch', -1) ELSE saved END), '[]')
    FROM jsonb_array_elements(group_offsets) saved {_SAVED}),
  share_states = (
    SELECT coalesce(jsonb_agg(CASE WHEN resume_offset IS NULL THEN saved ELSE saved || jsonb_build_object(
      'start_offset', least(CAST(saved ->> 'start_offset' AS bigint), resume_offset),
      'ranges', {_CLIPPED_RANGES.format(ranges="saved -> 'ranges'")}) END), '[]')
    FROM jsonb_array_elements(share_states) saved {_SAVED})
WHERE topic_id = ANY (CAST(:topic_ids AS uuid[]))
"""
_STATEMENTS: Final = tuple(
    text(statement)
    for statement in (
        f"""
UPDATE topic_partition p
SET resumed_at = (jsonb_build_array(jsonb_build_array(r.leader_epoch, resume_offset)) || resumed_at) - {_REMEMBERED},
  reported_end = least(reported_end, resume_offset)
FROM {RESUMED} WHERE p.topic_id = r.topic_id AND p.partition = r.partition
""",
        # Pending offsets go first: a transaction that ends meanwhile moves them to group_offset.
        f"""
UPDATE pending_group_offset o SET "offset" = resume_offset, leader_epoch = -1
FROM {RESUMED} WHERE o.topic_id = r.topic_id AND o.partition = r.partition AND "offset" > resume_offset
""",
        f"""
UPDATE group_offset o SET "offset" = resume_offset, leader_epoch = -1
FROM {RESUMED} JOIN topic t USING (topic_id)
WHERE o.topic = t.name AND o.partition = r.partition AND "offset" > resume_offset
""",
        # The new records are in no gap either.
        f"""
        WITH reused AS (
          DELETE FROM offset_gap g
          USING {RESUMED}
          WHERE g.topic_id = r.topic_id
            AND g.partition = r.partition
            AND start_offset >= resume_offset)
        UPDATE offset_gap g
        SET end_offset = resume_offset
        FROM {RESUMED}
        WHERE g.topic_id = r.topic_id
          AND g.partition = r.partition
          AND start_offset < resume_offset
          AND end_offset > resume_offset
        """,
        # Resetting the token ends the claim of a former leader that is still running.
        f"""
        UPDATE share_state s
        SET token = 0,
          start_offset = least(start_offset, resume_offset),
          ranges = {_CLIPPED_RANGES.format(ranges="ranges")}
        FROM {RESUMED}
        WHERE s.topic_id = r.topic_id AND s.partition = r.partition
        """,
        _IN_TRASH,
    )
)


class ResumedLog(NamedTuple):
    """A log whose records from `offset` on are those of `leader_epoch` and later epochs."""

    topic_id: UUID
    partition: int
    leader_epoch: int
    offset: int


async def rewind_groups(connection: AsyncConnection, logs: Sequence[ResumedLog]) -> None:
    """Lowers committed offsets, pending transactional offsets and share state to where the logs resume.

    Call it before the logs take writes: afterwards it would move back groups that have read the new records.
    """
    if logs:
        for statement in _STATEMENTS:
            await connection.execute(statement, as_columns(logs))


async def rewind_saved_groups(connection: AsyncConnection, logs: Sequence[ResumedLog]) -> None:
    """Lowers only the positions that the trash has saved for deleted topics to where the logs resume."""
    await connection.execute(text(_IN_TRASH), as_columns(logs))


def as_columns(logs: Sequence[ResumedLog]) -> dict[str, object]:
    """Returns the parameters of `RESUMED`."""
    columns = map(list, zip(*logs, strict=True))
    return dict(zip(("topic_ids", "partitions", "epochs", "offsets"), columns, strict=True))


def without_lost_records(
    committed: GroupOffset, resumed_at: Iterable[Sequence[int]]
) -> GroupOffset:
    """Returns a committed offset, lowered to where the log resumed if it refers to lost records.

    `resumed_at` has the leader epoch and the offset of each rewind. For example, a log resumes at
    offset 80 in epoch 5, and a consumer then commits offset 100 in epoch 4. That commit is for lost
    records, so 80 is returned.

    An offset without a leader epoch is kept, because it may be progress in the new records.
    """
    later_resume_offsets = (
        offset for epoch, offset in resumed_at if 0 <= committed.leader_epoch < epoch
    )
    bound = min(later_resume_offsets, default=committed.offset)
    if bound >= committed.offset:
        return committed
    return replace(committed, offset=bound, leader_epoch=-1)
