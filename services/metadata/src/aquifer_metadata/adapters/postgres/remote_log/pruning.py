"""Prunes old, superseded entries of the segment history in small batches.

The history is the table `remote_log_segment_event`. It has one entry, numbered by `sequence`, for
each change of a remote segment or partition.
"""

from typing import Any, Final

import structlog
from aquifer_core.config.topic import DISKLESS_ENABLE
from aquifer_core.ports import Clock
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import TextClause, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database

logger = structlog.get_logger(__name__)

_GONE: Final = int(RemoteLogSegmentState.DELETE_SEGMENT_FINISHED)

_IS_PAST_START: Final = "b.earliest_log_offset <> p.earliest_log_offset"


def _pruning(old: str, complete_from_ms: str) -> TextClause:
    """Builds a statement that examines one batch of history entries and deletes the old ones.

    The statement also records, for each affected partition, where its history begins. It returns
    the batch's last sequence, the number of deleted entries, and `young`: whether no entry of the
    batch is from before `:before_ms`.

    Args:
        old: A query over `batch` that selects the sequences to delete.
        complete_from_ms: SQL for the time from which the remaining history is complete.
    """
    return text(f"""
WITH batch AS (
  SELECT sequence, topic_id, partition, version, timestamp_ms, segment_id, to_state, delete_state, earliest_log_offset
  FROM remote_log_segment_event WHERE sequence > :after ORDER BY sequence LIMIT :batch_size),
old AS ({old}),
removed AS (
  DELETE FROM remote_log_segment_event WHERE sequence = ANY (ARRAY(SELECT sequence FROM old))
  RETURNING topic_id, partition, version, timestamp_ms),
concerned AS (
  SELECT p.topic_id, p.partition, r.version, r.timestamp_ms FROM remote_log_partition p
  JOIN (SELECT topic_id, partition, max(version) AS version, max(timestamp_ms) AS timestamp_ms
    FROM removed GROUP BY topic_id, partition) r ON r.topic_id = p.topic_id AND r.partition = p.partition
  ORDER BY p.topic_id, p.partition FOR UPDATE OF p),
noted AS (
  UPDATE remote_log_partition p SET history_from_version = greatest(p.history_from_version, c.version),
    history_from_ms = greatest(p.history_from_ms, {complete_from_ms})
  FROM concerned c WHERE p.topic_id = c.topic_id AND p.partition = c.partition)
SELECT (SELECT max(sequence) FROM batch) AS last_sequence, (SELECT count(*) FROM removed) AS removed,
  coalesce((SELECT min(timestamp_ms) FROM batch) >= :before_ms, true) AS young
""")


# An entry is kept while it describes the state at any time within the retention period: the newest
# entry of an existing segment, and the one that was newest at the start of the period.
# Point-in-time listings and a watch's initial state therefore stay complete.
PRUNE: Final = _pruning(
    f"""
  SELECT b.sequence FROM batch b
  LEFT JOIN remote_log_partition p ON p.topic_id = b.topic_id AND p.partition = b.partition
  WHERE b.timestamp_ms < :before_ms AND CASE
    WHEN b.segment_id IS NULL THEN
      {_IS_PAST_START} OR b.delete_state IS DISTINCT FROM p.delete_state AND b.delete_state IS NOT NULL
    ELSE b.to_state = {_GONE} OR EXISTS (
      SELECT FROM remote_log_segment_event n
      WHERE n.segment_id = b.segment_id AND n.sequence > b.sequence AND n.timestamp_ms < :before_ms) END""",
    ":before_ms",
)

# Only segments that are gone lose entries, because the trash and a rollback consult those of the others.
_PRUNE_DISKLESS: Final = _pruning(
    f"""
  SELECT coalesce(e.sequence, b.sequence) AS sequence FROM batch b
  JOIN topic t ON t.topic_id = b.topic_id AND lower(trim(t.configs ->> '{DISKLESS_ENABLE}')) = 'true'
  JOIN remote_log_partition p ON p.topic_id = b.topic_id AND p.partition = b.partition
  LEFT JOIN LATERAL (SELECT sequence FROM remote_log_segment_event WHERE segment_id = b.segment_id OFFSET 0) e ON true
  WHERE b.timestamp_ms < :before_ms AND (b.to_state = {_GONE} OR {_IS_PAST_START})""",
    "c.timestamp_ms",
)


class RemoteLogPruning:
    """Keeps the history bounded, whatever the number of changes.

    Args:
        kept_ms: age at which a change may be pruned.
        diskless_kept_ms: time after its deletion at which a diskless topic's segment is forgotten.
        batch_size: entries examined per transaction.
    """

    def __init__(
        self,
        database: Database,
        clock: Clock,
        *,
        kept_ms: int,
        diskless_kept_ms: int,
        batch_size: int,
    ) -> None:
        self._database = database
        self._clock = clock
        self._kept_ms = kept_ms
        self._diskless_kept_ms = diskless_kept_ms
        self._batch_size = batch_size
        # The sequence after which the next scan for diskless topics' entries begins.
        self._diskless_after = 0

    async def prune(self) -> int:
        """Scans the history up to the retention period and returns the number of entries deleted.

        Safe to run on several replicas concurrently. Each batch is atomic.
        """
        total, _ = await self._scan(PRUNE, self._kept_ms, 0)
        if self._diskless_kept_ms < self._kept_ms:
            # Diskless topics have a shorter retention, and so a second scan. That scan resumes
            # where it last stopped. From the beginning, it would read the older entries of all
            # other topics each time.
            removed, self._diskless_after = await self._scan(
                _PRUNE_DISKLESS, self._diskless_kept_ms, self._diskless_after
            )
            total += removed
        return total

    async def _scan(self, statement: TextClause, kept_ms: int, after: int) -> tuple[int, int]:
        """Runs a pruning statement on each batch after the sequence `after`, until one has no old entry.

        An entry is old once its age exceeds `kept_ms`. Returns the number of deleted entries, and
        the `after` with which a later scan can resume. That scan repeats the last batch that had an
        old entry, because the batch may also have entries that are not old yet.
        """
        before_ms = self._clock.now_ms() - kept_ms
        resume_after, total = after, 0
        while True:
            last_sequence, removed, has_no_old_entry = await self._batch(
                statement, after, before_ms
            )
            total += removed
            if has_no_old_entry or last_sequence is None:
                break
            resume_after, after = after, last_sequence
        if total:
            logger.info("history_pruned", lines=total, before_ms=before_ms)
        return total, resume_after

    async def _batch(
        self, statement: TextClause, after: int, before_ms: int
    ) -> tuple[int | None, int, bool]:
        """Prunes one batch in a transaction.

        Returns the batch's last sequence (None if it is empty), the number of deleted entries, and
        whether none of its entries is from before `before_ms`.
        """
        values: dict[str, Any] = {
            "after": after,
            "before_ms": before_ms,
            "batch_size": self._batch_size,
        }

        async def work(connection: AsyncConnection) -> tuple[int | None, int, bool]:
            row = (await connection.execute(statement, values)).one()
            return row.last_sequence, row.removed, row.young

        return await self._database.write(work)
