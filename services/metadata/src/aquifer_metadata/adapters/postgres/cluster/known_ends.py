"""Tracks the offset that each replicated partition is known to have reached.

That *known end* comes from the partition's audits and from its leaders' reports. A leader that was
recovering *resumes* its log at the offset that its next record will get. After an operator has
given up a missing replica, `min_resume_offset` is the lowest offset at which it may resume. A
*hidden* partition belongs to a topic in the trash.
"""

import uuid
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from typing import Final

from aquifer_core.cluster_metadata.gaps import Gap
from aquifer_core.cluster_metadata.topology import PartitionInfo, ReplicaReport
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.bounds import raise_ends
from aquifer_metadata.adapters.postgres.cluster.change_log import ClusterTransaction
from aquifer_metadata.adapters.postgres.cluster.rows import PartitionKey, StoredPartition
from aquifer_metadata.adapters.postgres.coordination.group_rewind import (
    RESUMED,
    ResumedLog,
    as_columns,
    rewind_groups,
)
from aquifer_metadata.adapters.postgres.recovery.audit import record_gaps

_KNOWN: Final = text("""
SELECT topic_id, partition, greatest(reported_end, b.start_offset, b.end_offset)
FROM unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[])) k (topic_id, partition)
JOIN topic_partition USING (topic_id, partition) LEFT JOIN partition_bounds b USING (topic_id, partition)
""")
_RAISE_REPORTED_END: Final = text(f"""
UPDATE topic_partition p SET reported_end = resume_offset FROM {RESUMED}
WHERE (p.topic_id, p.partition) = (r.topic_id, r.partition) AND reported_end < resume_offset
""")
_SET_AUDITED_END: Final = text("""
UPDATE partition_bounds SET end_offset = :offset, leader_epoch = :leader_epoch, version = version + 1
WHERE (topic_id, partition) = (:topic_id, :partition)
""")


async def known_ends(
    connection: AsyncConnection, keys: Sequence[PartitionKey]
) -> dict[tuple[uuid.UUID, int], int]:
    """Returns the known end of each partition that exists."""
    if not keys:
        return {}
    topic_ids, partitions = map(list, zip(*keys, strict=True))
    rows = await connection.execute(_KNOWN, {"topic_ids": topic_ids, "partitions": partitions})
    return {(topic_id, partition): end for topic_id, partition, end in rows}


class ReportedEnds:
    """Collects what leaders report about the ends of their logs in one transaction."""

    def __init__(self) -> None:
        # Each `ResumedLog` is a partition, a leader epoch and an offset.
        self._high_watermarks: list[ResumedLog] = []
        # The log ends of hidden partitions, which no audit asks for.
        self._hidden_ends: list[ResumedLog] = []
        # Where recovered leaders resume. The second list repeats those whose partition lost
        # records when an operator gave up a missing replica.
        self._resumed: list[ResumedLog] = []
        self._resumed_after_loss: list[ResumedLog] = []
        # Topic id -> the offsets that its hidden partitions skipped after such a loss.
        self._gaps: defaultdict[uuid.UUID, list[Gap]] = defaultdict(list)

    def add(self, stored: StoredPartition, report: ReplicaReport, after: PartitionInfo) -> None:
        """Notes what a leader's report says about the end of its log, for `store` to record.

        `stored` is the partition before the report, and `after` is its state after the report.
        """
        topic_id, partition = stored.key
        before = stored.state
        log_at = partial(ResumedLog, topic_id, partition, report.leader_epoch)
        if report.high_watermark:
            self._high_watermarks.append(log_at(report.high_watermark))
        if stored.is_hidden and report.log_end is not None:
            self._hidden_ends.append(log_at(report.log_end.offset))
        has_recovered = before.leader_recovering and not after.leader_recovering
        offset = report.resume_offset
        if not has_recovered or offset is None:
            return
        resumed = ResumedLog(topic_id, partition, after.leader_epoch, offset)
        self._resumed.append(resumed)
        # `min_resume_offset` is 0 unless an operator has given up a missing replica.
        resumes_after_loss = 0 < before.min_resume_offset <= offset
        if resumes_after_loss:
            self._resumed_after_loss.append(resumed)
            # The leader skipped the offsets of the lost records. They are recorded as a gap, so
            # that a later restore from the trash can report that records are missing.
            if stored.is_hidden and 0 < report.skipped_offsets <= offset:
                gap = Gap(partition, offset - report.skipped_offsets, offset, accepted=True)
                self._gaps[topic_id].append(gap)

    async def store(self, changes: ClusterTransaction) -> None:
        """Records the collected ends and gaps, and rewinds group offsets to where each log resumes."""
        connection = changes.connection
        await raise_ends(connection, self._hidden_ends)
        if self._high_watermarks:
            await connection.execute(_RAISE_REPORTED_END, as_columns(self._high_watermarks))
        if self._resumed_after_loss:
            # The operator has accepted this loss, so the audit must not report it.
            await connection.execute(
                _SET_AUDITED_END, [log._asdict() for log in sorted(self._resumed_after_loss)]
            )
        await rewind_groups(connection, self._resumed)
        for topic_id, gaps in self._gaps.items():
            await record_gaps(connection, topic_id, gaps)
        # The gaps of these topics may have changed.
        changes.topic_ids.update(log.topic_id for log in self._resumed)
