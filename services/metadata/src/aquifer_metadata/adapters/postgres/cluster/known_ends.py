"""The offset that each replicated partition is known to have reached, from its audits and from its leaders' reports."""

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
_RAISE: Final = text(f"""
UPDATE topic_partition p SET reported_end = resume_offset FROM {RESUMED}
WHERE (p.topic_id, p.partition) = (r.topic_id, r.partition) AND reported_end < resume_offset
""")
_CONTINUE: Final = text("""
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
        self._committed: list[ResumedLog] = []
        self._hidden_ends: list[ResumedLog] = []
        self._resumed: list[ResumedLog] = []
        self._after_loss: list[ResumedLog] = []
        self._gaps: defaultdict[uuid.UUID, list[Gap]] = defaultdict(list)

    def add(self, stored: StoredPartition, report: ReplicaReport, after: PartitionInfo) -> None:
        """Notes a report of a partition's leader, with the state that it has led to."""
        (topic_id, number), before = stored.key, stored.state
        at = partial(ResumedLog, topic_id, number, report.leader_epoch)
        if report.high_watermark:
            self._committed.append(at(report.high_watermark))
        if stored.is_hidden and report.log_end is not None:
            self._hidden_ends.append(at(report.log_end.offset))
        has_recovered = before.leader_recovering and not after.leader_recovering
        if not has_recovered or (offset := report.resume_offset) is None:
            return
        self._resumed.append(resumed := ResumedLog(topic_id, number, after.leader_epoch, offset))
        if 0 < before.min_resume_offset <= offset:
            self._after_loss.append(resumed)
            # A restore must say that the topic has not returned whole.
            if stored.is_hidden and 0 < report.skipped_offsets <= offset:
                gap = Gap(number, offset - report.skipped_offsets, offset, accepted=True)
                self._gaps[topic_id].append(gap)

    async def store(self, changes: ClusterTransaction) -> None:
        """Records the ends, and moves back the groups that are past a log that resumes."""
        connection = changes.connection
        await raise_ends(connection, self._hidden_ends)
        if self._committed:
            await connection.execute(_RAISE, as_columns(self._committed))
        if self._after_loss:
            # The operator has accepted this loss, so the audit must not report it.
            await connection.execute(_CONTINUE, [log._asdict() for log in sorted(self._after_loss)])
        await rewind_groups(connection, self._resumed)
        for topic_id, gaps in self._gaps.items():
            await record_gaps(connection, topic_id, gaps)
        changes.topic_ids.update(
            log.topic_id for log in self._resumed
        )  # Their gaps may have changed.
