"""The queries for records that are deleted while their topic is not tiered.

Such a deletion is *final*: it has no grace period. But if the topic was tiered earlier, the
segments of that period keep their time in the trash. So each query returns an `EarlierTiering` for
each log.

Those facts come from the history of the segments. A rebuild loses the history, and saves what the
trash shows in `trashed_end` instead.
"""

import uuid
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.trash import REBUILT
from aquifer_core.config.topic import REMOTE_STORAGE_ENABLE
from aquifer_core.state import RemoteLogSegmentState, RemotePartitionDeleteState
from sqlalchemy import text

from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED

GIVEN: Final = (
    "unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[])) q (topic_id, partition)"
)
IS_FAILED_COPY: Final = (
    f"e.from_state = {RemoteLogSegmentState.COPY_SEGMENT_STARTED:d} AND e.reason NOT LIKE "
    f"'{REBUILT} %'"
)
"""Whether the event `e`, which starts a segment's deletion, gives up a copy. Such a segment skips the trash."""
_OWN: Final = "(x.topic_id, x.partition) = (q.topic_id, q.partition)"
_GONE: Final = f"""
LEFT JOIN trashed_end f USING (topic_id, partition),
LATERAL (
  SELECT
    greatest(
      0, f.end_offset,
      max((gone_segment ->> 'end_offset')::bigint + 1) FILTER (
        WHERE gone_segment IS NOT NULL
          AND NOT EXISTS (
            SELECT FROM remote_log_segment_event e
            WHERE e.segment_id = x.segment_id
              AND e.to_state = {RemoteLogSegmentState.DELETE_SEGMENT_STARTED:d}
              AND {IS_FAILED_COPY}))) AS gone_offset,
    greatest(f.deleted_ms, max(timestamp_ms)) AS last_ms,
    coalesce(min(version), 1) = 0 AS is_purged
  FROM remote_log_segment_event x
  WHERE {_OWN} AND segment_id IS NOT NULL AND {{events}}) gone
"""
# An erasure or a restore waits until the segments have arrived in the trash, and then takes them out of it.
_TERMS: Final = f"""
gone_ms,
coalesce((SELECT untiered_grace_ms FROM remote_log_partition x WHERE {_OWN}), f.keep_ms) AS grace_ms,
EXISTS (SELECT FROM trash_request r WHERE r.topic_id = q.topic_id AND r.updated_ms >= gone_ms) AS is_taken
"""

_WAS_TIERED: Final = f"""(EXISTS (SELECT FROM remote_log_partition x WHERE {_OWN} AND delete_state IS NOT NULL)
  OR EXISTS (SELECT FROM trashed_end x WHERE {_OWN}))"""


class EarlierTiering(NamedTuple):
    """What has become of the segments that a log had when it was tiered before.

    Attributes:
        gone_ms: When the segments went to the trash, or None if that is unknown.
        grace_ms: For how long they went there, or None if that is unknown.
        is_taken: An erasure or a restore has taken them out of the trash.
        tiered_offset: The offset after those segments.
    """

    topic_id: uuid.UUID
    partition: int
    gone_ms: int | None
    grace_ms: int | None
    is_taken: bool
    tiered_offset: int

    @property
    def key(self) -> tuple[uuid.UUID, int]:
        """The key of the partition's rows."""
        return self.topic_id, self.partition


class TieringBeginning(NamedTuple):
    """A log whose tiering begins at `start_offset`, so that the deletions below it are final."""

    start_offset: int
    earlier: EarlierTiering


def _while_off(logs: str) -> Query[EarlierTiering]:
    """Builds the query for the `EarlierTiering` of logs whose tiering is switched off.

    `logs` is SQL that selects their topic ids and partitions. Their segments may still be on their
    way to the trash, and `gone_ms` is null until all have arrived.
    """
    return Query(
        EarlierTiering,
        text(f"""
        SELECT q.topic_id, q.partition, {_TERMS},
          greatest(
            gone_offset,
            (SELECT max(highest_offset) + 1 FROM remote_log_epoch x WHERE {_OWN})) AS tiered_offset
        FROM ({logs}) q {_GONE.format(events="true")},
          LATERAL (
            SELECT CASE
              WHEN NOT EXISTS (SELECT FROM remote_log_segment x WHERE {_OWN}) THEN last_ms
            END AS gone_ms) timed
    """),
    )


def _at_beginning(logs: str, events: str = "true") -> Query[TieringBeginning]:
    """Builds the query for the `TieringBeginning` of logs whose tiering begins.

    For each log, the query returns the offset at which tiering begins, and what has become of the
    segments of an earlier period of tiering. `gone_offset` is the offset after those segments.
    A log is left out if its earlier segments were purged, because a purge's events do not say where
    the segments ended.

    Args:
        logs: SQL that selects each log's `topic_id`, `partition`, `start_offset` and `is_exact`.
            If `is_exact` is false, `start_offset` is only an upper bound of the log start. The log
            is then left out unless `start_offset` is above `gone_offset`.
        events: A SQL condition on the history events that count.
    """
    return Query(
        TieringBeginning,
        text(f"""
        SELECT q.start_offset, q.topic_id, q.partition, {_TERMS}, gone_offset AS tiered_offset
        FROM ({logs}) q {_GONE.format(events=events)}, LATERAL (SELECT last_ms AS gone_ms) timed
        WHERE NOT is_purged AND (start_offset > gone_offset OR is_exact)
    """),
    )


OF_DECLARATIONS: Final = _while_off(f"SELECT * FROM {GIVEN} WHERE {_WAS_TIERED}")
"""Leaves out the logs that were never tiered. Their bounds say enough once tiering begins."""
OF_DISKS: Final = _while_off(f"""
SELECT topic_id, partition
FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]), CAST(:offsets AS bigint[]))
  q (topic_id, partition, found_offset)
WHERE {_WAS_TIERED}
  OR NOT EXISTS (SELECT FROM partition_bounds x WHERE {_OWN} AND start_offset >= found_offset)
""")
"""The same after a rebuild, whose bounds lack the last deletions."""
# Switching tiering off has raised this bound to the end of the segments, so it is the log start only above them.
OF_BOUNDS: Final = _at_beginning(f"""
SELECT topic_id, partition, start_offset, false AS is_exact
FROM partition_bounds q
WHERE topic_id = :topic_id
  AND (
    NOT EXISTS (SELECT FROM remote_log_partition x WHERE {_OWN})
    OR EXISTS (SELECT FROM remote_log_segment_event x WHERE {_OWN} AND gone_segment IS NOT NULL))
""")
_TIERING_ENDED: Final = f"""(SELECT max(version) FROM remote_log_segment_event x
  WHERE {_OWN} AND delete_state = {RemotePartitionDeleteState.DELETE_PARTITION_FINISHED:d})"""
OF_LATE_DECLARATIONS: Final = _at_beginning(
    f"""
    SELECT topic_id, partition, 0 AS start_offset, true AS is_exact
    FROM {GIVEN}
    LEFT JOIN {HOSTED} t USING (topic_id)
    WHERE lower(trim(t.configs ->> '{REMOTE_STORAGE_ENABLE}')) = 'true'
      OR EXISTS (SELECT FROM remote_log_partition x WHERE {_OWN} AND delete_state IS NULL)
    """,
    f"version < {_TIERING_ENDED}",
)
"""For declarations that arrive after tiering has begun. The segments that have been deleted since then do not count."""
# An empty or outdated database lacks what Apache Kafka has copied.
_IS_COMPLETE: Final = f"(SELECT admission = 'admitted' FROM cluster) AND NOT {DELETION_SUSPENDED}"
OF_KAFKA_REPORT: Final = _at_beginning(f"""
SELECT topic_id, partition, log_start_offset AS start_offset, true AS is_exact
FROM {GIVEN}
JOIN kafka_partition USING (topic_id, partition)
WHERE {_IS_COMPLETE} AND NOT EXISTS (SELECT FROM remote_log_segment x WHERE {_OWN})
""")
OF_KAFKA_COPY: Final = _at_beginning(f"""
SELECT topic_id, partition, CAST(:offset AS bigint) AS start_offset, true AS is_exact
FROM {GIVEN}
JOIN kafka_topic USING (topic_id)
WHERE {_IS_COMPLETE}
  AND NOT EXISTS (SELECT FROM remote_log_segment x WHERE {_OWN} OFFSET 1)
  AND NOT EXISTS (
    SELECT FROM kafka_broker WHERE broker_id = :broker_id AND q.topic_id = ANY (topic_ids))
""")
