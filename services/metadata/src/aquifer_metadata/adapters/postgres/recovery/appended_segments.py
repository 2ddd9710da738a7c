"""Records many finished segments in one transaction. One by one, each would wait for two commits.

A *run* is a list of segments of one partition, in the order of their offsets.
"""

import json
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Final

from aquifer_core.cluster_metadata.trash import REBUILT
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.segment import MAX_CUSTOM_METADATA_BYTES, RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.change_signal import ChangeSignal, partition_signal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.remote_log.fast_writes import add_values
from aquifer_metadata.adapters.postgres.remote_log.ownership import SqlSegmentOwnership
from aquifer_metadata.adapters.postgres.remote_log.rows import partition_key, segment_values

Run = Sequence[RemoteLogSegmentMetadata]
"""Segments of one partition, in the order of their offsets."""

_STARTED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_STARTED)
_FINISHED: Final = int(RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
_REASON: Final = f"{REBUILT} from the object store"

# The tables grow from nothing during a rebuild, so a plan that was made for their size must not scan them.
_PREFER_INDEX_SCANS: Final = text(
    "SELECT set_config('enable_seqscan', 'off', true), set_config('jit', 'off', true)"
)
_RUNS: Final = """json_to_recordset(CAST(:runs AS json))
  AS q (number int, topic_id uuid, partition int, topic text, start_offset bigint, segment_ids uuid[])"""
_OWN: Final = "topic_id = q.topic_id AND partition = q.partition"
_LOCK_PARTITIONS: Final = text(f"""
INSERT INTO remote_log_partition AS p (topic_id, partition, topic, highest_leader_epoch, version)
SELECT topic_id, partition, topic, -1, 1 FROM {_RUNS} ORDER BY 1, 2
ON CONFLICT (topic_id, partition) DO UPDATE SET version = p.version + 1
""")
# OFFSET 0 keeps each subquery a probe of an index. A recovery lowers the highest offsets to a gap,
# so the last segment counts too.
_APPENDABLE: Final = text(f"""
SELECT number, version
FROM {_RUNS},
  LATERAL (
    SELECT version FROM remote_log_partition WHERE {_OWN} AND delete_state IS NULL OFFSET 0) p
WHERE NOT EXISTS (
    SELECT FROM remote_log_epoch WHERE {_OWN} AND highest_offset >= q.start_offset OFFSET 0)
  AND coalesce(
    (SELECT end_offset FROM remote_log_segment WHERE {_OWN} ORDER BY start_offset DESC LIMIT 1),
    -1) < q.start_offset
  AND NOT EXISTS (
    SELECT FROM unnest(segment_ids) id
    WHERE EXISTS (SELECT FROM remote_log_segment WHERE segment_id = id OFFSET 0)
      OR EXISTS (SELECT FROM remote_log_segment_event WHERE segment_id = id OFFSET 0)
    OFFSET 0)
""")
# The rows are those that adding and finishing each segment would leave. `version` is that of its second step.
_APPEND: Final = text(f"""
WITH given AS MATERIALIZED (
  SELECT *
  FROM json_to_recordset(CAST(:segments AS json)) AS q (
    topic_id uuid, partition int, version bigint, segment_id uuid, broker_id int,
    event_timestamp_ms bigint, custom_metadata bytea, start_offset bigint, end_offset bigint,
    max_timestamp_ms bigint, segment_size_bytes bigint, txn_index_empty boolean, rewrite text,
    epochs int[], epoch_starts bigint[], epoch_ends bigint[])),
added AS (
  INSERT INTO remote_log_segment (
    segment_id, topic_id, partition, start_offset, end_offset, broker_id, max_timestamp_ms,
    event_timestamp_ms, segment_size_bytes, state, leader_epochs, leader_epoch_offsets,
    custom_metadata, txn_index_empty, version, created_at_ms, updated_at_ms, rewrite)
  SELECT segment_id, topic_id, partition, start_offset, end_offset, broker_id, max_timestamp_ms,
    event_timestamp_ms, segment_size_bytes, {_FINISHED}, epochs, epoch_starts, custom_metadata,
    txn_index_empty, version, :now_ms, :now_ms, CAST(rewrite AS jsonb)
  FROM given),
ranges AS (
  INSERT INTO remote_log_segment_epoch (
    topic_id, partition, leader_epoch, start_offset, segment_id, end_offset, txn_index_empty,
    referenced, finished_version)
  SELECT topic_id, partition, r.leader_epoch, r.start_offset, segment_id, r.end_offset,
    txn_index_empty, true, version
  FROM given, unnest(epochs, epoch_starts, epoch_ends) AS r (leader_epoch, start_offset, end_offset)
  RETURNING topic_id, partition, leader_epoch, end_offset),
raised AS (
  INSERT INTO remote_log_epoch AS h (topic_id, partition, leader_epoch, highest_offset)
  SELECT topic_id, partition, leader_epoch, max(end_offset)
  FROM ranges
  GROUP BY 1, 2, 3
  ON CONFLICT (topic_id, partition, leader_epoch)
    DO UPDATE SET highest_offset = greatest(h.highest_offset, excluded.highest_offset)),
logged AS (
  INSERT INTO remote_log_segment_event (
    topic_id, partition, version, timestamp_ms, segment_id, from_state, to_state, broker_id,
    event_timestamp_ms, custom_metadata, reason, trace_id)
  SELECT topic_id, partition, version - earlier, :now_ms, segment_id, from_state, to_state,
    broker_id, event_timestamp_ms, CASE earlier WHEN 0 THEN custom_metadata END, reason, :trace_id
  FROM given,
    (VALUES (1, NULL, {_STARTED}, 'copy started'),
            (0, {_STARTED}, {_FINISHED}, CAST(:reason AS text)))
      AS step (earlier, from_state, to_state, reason)
  ORDER BY 1, 2, 3)
INSERT INTO remote_log_partition AS p (
  topic_id, partition, topic, highest_leader_epoch, version, generation)
SELECT topic_id, partition, '', -1, max(version),
  coalesce(max((CAST(rewrite AS jsonb) ->> 'generation')::bigint), 0)
FROM given
GROUP BY 1, 2
ON CONFLICT (topic_id, partition) DO UPDATE SET
  version = excluded.version,
  generation = greatest(p.generation, excluded.generation)
""")
_RECORDED: Final = text(f"""
SELECT number - 1
FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]))
  WITH ORDINALITY q (topic_id, partition, number)
WHERE EXISTS (SELECT FROM remote_log_segment WHERE {_OWN} OFFSET 0)
""")


class SqlRebuiltSegments:
    """Implements `RebuiltSegments`."""

    def __init__(
        self, database: Database, signal: ChangeSignal, clock: Clock, trace_id: Callable[[], str]
    ) -> None:
        self._database = database
        self._signal = signal
        self._clock = clock
        self._trace_id = trace_id
        self._ownership = SqlSegmentOwnership(database)

    async def recorded(self, partitions: Sequence[TopicIdPartition]) -> Sequence[int]:
        """Returns the indexes in `partitions` of those that have segments in the database, in any state."""
        await self._ownership.check(partitions, write=False)
        keys = list(map(partition_key, partitions))
        values = {
            "topic_ids": [key.topic_id for key in keys],
            "partitions": [key.partition for key in keys],
        }

        async def work(connection: AsyncConnection) -> Sequence[int]:
            await connection.execute(_PREFER_INDEX_SCANS)
            return (await connection.scalars(_RECORDED, values)).all()

        return await self._database.snapshot(work)

    async def append(self, runs: Sequence[Run]) -> Sequence[int]:
        """Records the runs that continue their partitions as finished, and returns those runs' indexes."""
        await self._ownership.check([run[0].topic_id_partition for run in runs if run], write=True)
        now_ms, trace_id = self._clock.now_ms(), self._trace_id()
        appended = await self._database.write(
            lambda connection: append_finished(
                connection, runs, now_ms=now_ms, trace_id=trace_id, reason=_REASON
            )
        )
        for index in appended:
            self._signal.changed(partition_signal(runs[index][0].topic_id_partition))
        return appended


async def append_finished(
    connection: AsyncConnection, runs: Sequence[Run], *, now_ms: int, trace_id: str, reason: str
) -> list[int]:
    """Records runs of segments as finished, and returns the indexes of the runs that it recorded.

    A run is recorded only if it meets the conditions of the RPC `AppendRebuiltSegments`:

    - Its segment ids are new.
    - Its segments ascend without overlap, and begin beyond the partition's highest copied offset.
    - Its partition is not being deleted.
    """
    # First leave out the runs that are malformed, or that share a partition or a segment id.
    occurrences = Counter[object](segment.segment_id.id for run in runs for segment in run)
    occurrences.update(partition_key(run[0].topic_id_partition) for run in runs if run)
    rows_by_run = {
        run_index: list(map(add_values, run))
        for run_index, run in enumerate(runs)
        if run and _is_orderly(run, occurrences)
    }
    # The database checks the other conditions. It needs only each run's partition, first offset
    # and segment ids, and returns the partition's version for each run that passes.
    run_summaries = [
        {name: segments[0][name] for name in ("topic_id", "partition", "start_offset")}
        | {"number": run_index, "topic": runs[run_index][0].topic_id_partition.topic}
        | {"segment_ids": [segment["segment_id"] for segment in segments]}
        for run_index, segments in rows_by_run.items()
    ]
    values = {"runs": json.dumps(run_summaries, ensure_ascii=False)}
    await connection.execute(_PREFER_INDEX_SCANS)
    await connection.execute(_LOCK_PARTITIONS, values)
    versions_by_run = {
        row.number: row.version for row in await connection.execute(_APPENDABLE, values)
    }
    for run_index, version in versions_by_run.items():
        for index, (segment, row) in enumerate(
            zip(runs[run_index], rows_by_run[run_index], strict=True)
        ):
            # Each segment takes two versions of its partition, one to start its copy and one to
            # finish it. The row gets the second: from version 10, the rows get 11, 13, 15.
            row["version"] = version + 2 * index + 1
            # This is None unless the segment is the result of a rewrite.
            row["rewrite"] = segment.rewrite and segment_values(segment)["rewrite"]
    segments_json = json.dumps(
        [row for run_index in versions_by_run for row in rows_by_run[run_index]]
    )
    await connection.execute(
        _APPEND,
        {"segments": segments_json, "now_ms": now_ms, "trace_id": trace_id, "reason": reason},
    )
    return sorted(versions_by_run)


def _is_orderly(run: Run, occurrences: Counter[object]) -> bool:
    """Returns whether a run is well formed, as far as the request alone shows.

    Its segments must ascend without overlap in one partition, and their custom metadata must fit.
    Its partition and segment ids must occur only once in the request; `occurrences` counts those
    occurrences.
    """
    where = run[0].topic_id_partition
    return (
        occurrences[partition_key(where)] == 1
        and all(occurrences[segment.segment_id.id] == 1 for segment in run)
        and all(len(segment.custom_metadata or b"") <= MAX_CUSTOM_METADATA_BYTES for segment in run)
        and all(
            later.topic_id_partition == where and later.start_offset > earlier.end_offset
            for earlier, later in pairwise(run)
        )
    )
