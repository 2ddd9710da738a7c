"""Stores task pauses, which suspend the managers' work on a topic or a partition.

A topic-wide pause has the zero topic id and partition -1.
"""

import uuid
from collections.abc import AsyncIterator, Collection
from typing import Any, Final, NamedTuple

from aquifer_core.bounds.services import PAUSE_OVERHEAD_BYTES, TASK_PAUSES
from aquifer_core.capabilities.task_pauses import PauseTarget, TaskPause, check_new_pauses
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import Clock
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query

_WHOLE: Final = -1
_NO_ID: Final = uuid.UUID(bytes=KafkaUuid.ZERO.raw)

_TARGETS: Final = """unnest(CAST(:topics AS text[]), CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]))
 AS q (topic, topic_id, partition)"""

# A fixed order avoids deadlocks.
_PAUSE: Final = text(f"""
INSERT INTO task_pause (topic, topic_id, partition, since_ms, paused_by, reason)
SELECT q.topic, q.topic_id, q.partition, :since_ms, :paused_by, :reason FROM {_TARGETS}
ORDER BY q.topic, q.topic_id, q.partition
ON CONFLICT DO NOTHING
""")

_SIZE: Final = text(f"""
SELECT sum(
  {PAUSE_OVERHEAD_BYTES} + octet_length(topic) + octet_length(paused_by) + octet_length(reason))
FROM task_pause
""")

_RESUME: Final = text(f"""
DELETE FROM task_pause p WHERE (p.topic, p.topic_id, p.partition) IN (
  SELECT l.topic, l.topic_id, l.partition
  FROM {_TARGETS} JOIN task_pause l USING (topic, topic_id, partition)
  ORDER BY l.topic, l.topic_id, l.partition FOR UPDATE OF l)
""")


class _PauseRow(NamedTuple):
    topic: str
    topic_id: uuid.UUID
    partition: int
    since_ms: int
    paused_by: str
    reason: str


_PAGE: Final = Query(
    _PauseRow,
    text("""
    SELECT topic, topic_id, partition, since_ms, paused_by, reason FROM task_pause
    WHERE (topic, topic_id, partition) > (:topic, :topic_id, :partition)
    ORDER BY topic, topic_id, partition LIMIT :page_size
    """),
)


class SqlTaskPauses:
    """Pauses in PostgreSQL."""

    def __init__(self, database: Database, clock: Clock, *, page_size: int) -> None:
        self._database = database
        self._clock = clock
        self._page_size = page_size

    async def pause(self, targets: Collection[PauseTarget], paused_by: str, reason: str) -> None:
        check_new_pauses(targets, paused_by, reason)
        fields = {"since_ms": self._clock.now_ms(), "paused_by": paused_by, "reason": reason}
        await self._change(_PAUSE, targets, fields)

    async def resume(self, targets: Collection[PauseTarget]) -> None:
        await self._change(_RESUME, targets, {})

    async def listed(self) -> AsyncIterator[TaskPause]:
        """Yields all pauses, reading one page at a time."""
        after: dict[str, Any] = {"topic": "", "topic_id": _NO_ID, "partition": _WHOLE}
        while True:
            page = await self._database.fetch(_PAGE, after | {"page_size": self._page_size})
            for row in page:
                yield _pause(row)
            if len(page) < self._page_size:
                return
            last = page[-1]
            after = {"topic": last.topic, "topic_id": last.topic_id, "partition": last.partition}

    async def _change(
        self, statement: Any, targets: Collection[PauseTarget], fields: dict[str, Any]
    ) -> None:
        """Runs `_PAUSE` or `_RESUME` for the targets, with `fields` as further parameters.

        New pauses are refused if all pauses together would exceed their size limit.
        """
        if not targets:
            return
        keys = [_key(target) for target in targets]
        values = fields | {
            "topics": [topic for topic, _, _ in keys],
            "topic_ids": [topic_id for _, topic_id, _ in keys],
            "partitions": [partition for _, _, partition in keys],
        }

        async def work(connection: AsyncConnection) -> None:
            result = await connection.execute(statement, values)
            if statement is _PAUSE and result.rowcount:
                # Every manager loads all pauses, and the cluster manifest holds them.
                TASK_PAUSES.check(await connection.scalar(_SIZE))

        await self._database.write(work)


def _key(target: PauseTarget) -> tuple[str, uuid.UUID, int]:
    if isinstance(target, str):
        return target, _NO_ID, _WHOLE
    return target.topic, uuid.UUID(bytes=target.topic_id.raw), target.partition


def _pause(row: _PauseRow) -> TaskPause:
    target: PauseTarget = row.topic
    if row.partition != _WHOLE:
        target = TopicIdPartition(KafkaUuid(row.topic_id.bytes), row.topic, row.partition)
    return TaskPause(
        target=target, since_ms=row.since_ms, paused_by=row.paused_by, reason=row.reason
    )
