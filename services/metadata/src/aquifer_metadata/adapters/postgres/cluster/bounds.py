"""Stores the last known bounds (start and end offset) of each log, for the audit.

The audit records a *loss* if a log's start has risen or its end has fallen without a known reason.
Each row has a version, so that an update from stale bounds is ignored. A partition without a row
has the default `KnownBounds`, in version 0.

Statements that change several rows lock them in key order.
"""

import json
import uuid
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple

from aquifer_core.health.bounds import Basis, Divergence, KnownBounds, Loss, Move
from aquifer_core.ids import KafkaUuid
from sqlalchemy import select, text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid
from aquifer_metadata.adapters.postgres.coordination.group_rewind import ResumedLog
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.tables import partition_bounds
from aquifer_metadata.domain.audit import DeclaredStart, StoredBounds

PAGE: Final = 1_000

IS_NAMED: Final = "topic_id = ANY(CAST(:topic_ids AS uuid[]))"


class _BoundsRow(NamedTuple):
    """A row of `partition_bounds`. Each loss and the divergence are JSON arrays of their fields."""

    topic_id: KafkaUuid
    partition: int
    start_offset: int
    end_offset: int
    leader_epoch: int
    basis: str
    losses: Sequence[Sequence[Any]]
    version: int
    divergence: Sequence[int] | None


_COLUMNS: Final = ", ".join(f"b.{name}" for name in _BoundsRow._fields)
_LIST: Final = f"""
SELECT {_COLUMNS}
FROM partition_bounds b
WHERE (topic_id, partition) > (:topic_id, :partition)
  AND (:topic = '' OR topic_id = (SELECT topic_id FROM topic WHERE name = :topic))
  AND {{named}}
ORDER BY topic_id, partition LIMIT {PAGE}
"""
_LIST_ALL: Final = Query(_BoundsRow, text(_LIST.format(named="true")))
_LIST_SOME: Final = Query(_BoundsRow, text(_LIST.format(named=IS_NAMED)))
_GIVEN: Final = "jsonb_populate_recordset(NULL::partition_bounds, CAST(:rows AS jsonb)) n"
_RECORD: Final = text(f"""
INSERT INTO partition_bounds AS b
SELECT n.*
FROM {_GIVEN}
JOIN topic_partition USING (topic_id, partition)
WHERE n.version = 1
  OR EXISTS (
    SELECT FROM partition_bounds x WHERE (x.topic_id, x.partition) = (n.topic_id, n.partition))
ORDER BY topic_id, partition
ON CONFLICT (topic_id, partition) DO UPDATE SET
  (start_offset, end_offset, leader_epoch, basis, losses, divergence, version)
  = (excluded.start_offset, excluded.end_offset, excluded.leader_epoch, excluded.basis,
     excluded.losses, excluded.divergence, excluded.version)
WHERE b.version = excluded.version - 1
""")
_WITH_LOSSES: Final = Query(
    _BoundsRow,
    text(
        f"SELECT {_COLUMNS} FROM {_GIVEN} JOIN partition_bounds b USING (topic_id, partition)"
        " WHERE b.losses <> '[]'"
    ),
)
_DECLARE: Final = text(f"""
INSERT INTO partition_bounds AS b (topic_id, partition, start_offset)
SELECT topic_id, partition, max(n.start_offset) FROM {_GIVEN} JOIN topic_partition USING (topic_id, partition)
GROUP BY 1, 2 ORDER BY 1, 2
ON CONFLICT (topic_id, partition) DO UPDATE SET start_offset = excluded.start_offset, version = b.version + 1
WHERE b.start_offset < excluded.start_offset
""")
_RAISE_END: Final = text("""
INSERT INTO partition_bounds AS b (topic_id, partition, leader_epoch, end_offset)
VALUES (:topic_id, :partition, :leader_epoch, :offset)
ON CONFLICT (topic_id, partition) DO UPDATE SET
  end_offset = :offset,
  leader_epoch = :leader_epoch,
  version = b.version + 1
WHERE b.end_offset < :offset
""")
_BEGIN: Final = text(f"""
INSERT INTO partition_bounds (topic_id, partition, basis)
SELECT topic_id, partition, '{Basis.DECLARED}' FROM topic_partition
WHERE topic_id = ANY(:topic_ids)
""")
# No replica has deleted more than was copied. With the metadata topic that offset is unknown here,
# so the basis is reset too, and the audit takes the replicas' starts on trust.
_GIVE_UP_REMOTE: Final = text("""
INSERT INTO partition_bounds AS b (topic_id, partition, start_offset)
SELECT topic_id, partition, coalesce((
  SELECT highest_offset + 1 FROM remote_log_epoch e WHERE (e.topic_id, e.partition) = (p.topic_id, p.partition)
  ORDER BY leader_epoch DESC LIMIT 1), 0)
FROM topic_partition p WHERE topic_id = :topic_id ORDER BY partition
ON CONFLICT (topic_id, partition) DO UPDATE
SET start_offset = greatest(b.start_offset, excluded.start_offset), basis = excluded.basis, version = b.version + 1
""")
_FORGET: Final = text("""
DELETE FROM partition_bounds b
WHERE NOT EXISTS (SELECT FROM topic_partition p WHERE (p.topic_id, p.partition) = (b.topic_id, b.partition))
""")


async def list_bounds(
    connection: AsyncConnection,
    topic: str,
    after: StoredBounds | None,
    topic_ids: Sequence[uuid.UUID] = (),
) -> list[StoredBounds]:
    """Returns up to `PAGE` bounds in key order, starting behind `after` (None for the first page).

    A non-empty `topic` or `topic_ids` restricts the listing to those topics.
    """
    values = {
        "topic": topic,
        "topic_ids": list(topic_ids),
        "topic_id": to_uuid(after.topic_id) if after else uuid.UUID(int=0),
        "partition": after.partition if after else -1,
    }
    query = _LIST_SOME if topic_ids else _LIST_ALL
    return list(map(_stored, await query.rows(connection, values)))


async def record_bounds(
    connection: AsyncConnection, bounds: Sequence[StoredBounds]
) -> list[StoredBounds]:
    """Stores new bounds, and returns the stored bounds of the given partitions that have losses.

    Each entry of `bounds` carries the row version that the caller read. An entry is skipped if its
    row has changed since.
    """
    rows = _given(
        [
            reported.known._asdict()
            | {
                "topic_id": to_uuid(reported.topic_id),
                "partition": reported.partition,
                "version": reported.version + 1,
            }
            for reported in bounds
        ]
    )
    await connection.execute(_RECORD, rows)
    return list(map(_stored, await _WITH_LOSSES.rows(connection, rows)))


async def declare_starts(connection: AsyncConnection, starts: Sequence[DeclaredStart]) -> None:
    """Records that log starts are about to rise on purpose. Lower offsets and unknown partitions are ignored."""
    rows = [
        {
            "topic_id": to_uuid(start.topic_id),
            "partition": start.partition,
            "start_offset": start.offset,
        }
        for start in starts
    ]
    await connection.execute(_DECLARE, _given(rows))


async def accept_losses(
    connection: AsyncConnection, topic_id: uuid.UUID, partitions: Collection[int]
) -> None:
    """Accepts the recorded losses of some partitions, which clears their findings. Idempotent."""
    columns = partition_bounds.c
    query = (
        select(partition_bounds)
        .where(columns.topic_id == topic_id, columns.losses != [])
        .order_by(columns.partition)
        .with_for_update()
    )
    with_losses = map(_stored, await Query(_BoundsRow, query).rows(connection))
    accepted = [
        bounds._replace(known=bounds.known.accepted())
        for bounds in with_losses
        if bounds.partition in partitions
    ]
    await record_bounds(connection, accepted)


async def begin_bounds(connection: AsyncConnection, topic_ids: Sequence[uuid.UUID]) -> None:
    """Records that the logs of new topics start at 0, so that their starts are checked even before the first audit."""
    await connection.execute(_BEGIN, {"topic_ids": topic_ids})


async def give_up_remote_part(connection: AsyncConnection, topic_id: uuid.UUID) -> None:
    """Lets a topic's log starts rise past its remote segments, because tiering was disabled."""
    await connection.execute(_GIVE_UP_REMOTE, {"topic_id": topic_id})


async def forget_other_bounds(connection: AsyncConnection) -> None:
    """Removes the bounds of partitions that do not exist."""
    await connection.execute(_FORGET)


def _given(rows: Sequence[Mapping[str, object]]) -> dict[str, str]:
    return {"rows": json.dumps(rows, default=str)}


def _stored(row: _BoundsRow) -> StoredBounds:
    losses = tuple(Loss(Move(move), *numbers) for move, *numbers in row.losses)
    divergence = Divergence(*row.divergence) if row.divergence else None
    known = KnownBounds(
        row.start_offset, row.end_offset, row.leader_epoch, Basis(row.basis), losses, divergence
    )
    return StoredBounds(row.topic_id, row.partition, row.version, known)


async def raise_ends(connection: AsyncConnection, ends: Sequence[ResumedLog]) -> None:
    """Records the high watermarks that the leaders of hidden partitions report, since no audit asks them."""
    if ends:
        await connection.execute(_RAISE_END, [end._asdict() for end in sorted(ends)])
