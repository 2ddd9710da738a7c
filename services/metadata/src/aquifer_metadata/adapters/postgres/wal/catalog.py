"""The catalog of WAL files and of the partitions that pin them."""

import uuid
from collections.abc import AsyncIterator, Sequence
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.topology import NO_LEADER
from aquifer_core.cluster_metadata.wal import (
    PinReason,
    WalFile,
    WalFileId,
    WalPins,
    WalReport,
    WalSummary,
    validated_floor,
)
from aquifer_core.errors import InvalidRequestError
from aquifer_core.health.bounds import Move
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.state import RemotePartitionDeleteState
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, to_uuid
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED
from aquifer_metadata.adapters.postgres.journal.release import release_unknown_topic
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED, KEEPS_WAL_FILES

_PAGE_SIZE: Final = 200
NOW_MS: Final = "(extract(epoch FROM now()) * 1000)::bigint"

# The second condition covers the time until the audit has looked at a log that has resumed.
_HAS_OPEN_LOSS: Final = f"""EXISTS (
  SELECT FROM partition_bounds b WHERE (b.topic_id, b.partition) = (tp.topic_id, tp.partition) AND (
    losses @> '[["{Move.END_FELL}"]]' OR EXISTS (
      SELECT FROM jsonb_array_elements(tp.resumed_at) resumed
      WHERE (resumed ->> 0)::int > b.leader_epoch AND (resumed ->> 1)::bigint < b.end_offset)))"""
"""Whether the log of the partition `tp` has lost records at its end, and nobody has accepted that.
WAL files may be their only copy.
"""

_ADD: Final = text(f"""
WITH added AS (
  INSERT INTO wal_file (epoch, name, size_bytes, created_ms)
  VALUES (:epoch, :name, :size_bytes, coalesce(nullif(CAST(:created_ms AS bigint), 0), {NOW_MS}))
  ON CONFLICT DO NOTHING RETURNING epoch, name)
INSERT INTO wal_pin (topic_id, partition, topic, name, epoch)
SELECT p.*, name, epoch
FROM added, unnest(CAST(:topic_ids AS uuid[]), CAST(:partitions AS int[]), CAST(:topics AS text[])) p
ON CONFLICT DO NOTHING
""")
_SUMMARY: Final = text(f"""
SELECT cluster_id, wal_epoch AS epoch, wal_floor AS floor, {DELETION_SUSPENDED} AS suspended, f.*
FROM cluster, (
  SELECT count(*) AS files, coalesce(sum(size_bytes), 0)::bigint AS size_bytes,
    greatest({NOW_MS} - min(created_ms), 0) AS oldest_age_ms FROM wal_file) f
""")


class _FileRow(NamedTuple):
    """A WAL file. The three arrays name the partitions that pin it, and are None without any."""

    epoch: int
    name: str
    size_bytes: int
    created_ms: int
    topic_ids: Sequence[uuid.UUID] | None
    topics: Sequence[str] | None
    partitions: Sequence[int] | None


_FILES: Final = Query(
    _FileRow,
    text(f"""
    SELECT f.epoch, f.name, f.size_bytes, f.created_ms, pins.* FROM wal_file f, LATERAL (
      SELECT array_agg(topic_id) AS topic_ids, array_agg(topic) AS topics, array_agg(partition) AS partitions
      FROM wal_pin p WHERE :with_pins AND p.name = f.name) pins
    WHERE (epoch, name) > (:epoch, :name) AND (NOT :deletable OR (
      epoch <= (SELECT wal_floor FROM cluster) AND NOT {DELETION_SUSPENDED}
      AND NOT EXISTS (SELECT FROM wal_pin p WHERE p.name = f.name)))
    ORDER BY epoch, name LIMIT {_PAGE_SIZE}
    """),
)


class PinState(NamedTuple):
    """What explains why a partition still pins WAL files.

    Attributes:
        leader: None if no broker hosts the partition.
        paused: The partition's topic keeps its WAL files, because its expiration is paused.
        recent: The oldest pin is above the WAL floor.
    """

    leader: int | None
    delete_state: int | None
    paused: bool | None
    recent: bool | None
    is_in_trash: bool


class _PinsRow(NamedTuple):
    topic_id: KafkaUuid
    partition: int
    topic: str
    files: int
    oldest_age_ms: int
    has_open_loss: bool
    state: PinState


_PINS: Final = Query(
    _PinsRow,
    text(f"""
    SELECT p.topic_id, p.partition, p.topic, p.files, p.oldest_age_ms,
      {_HAS_OPEN_LOSS} AS has_open_loss,
      tp.leader, r.delete_state,
      {KEEPS_WAL_FILES} AS paused,
      p.epoch > (SELECT wal_floor FROM cluster) AS recent,
      EXISTS (SELECT FROM deleted_topic d WHERE d.topic_id = p.topic_id) AS is_in_trash
    FROM (
      SELECT topic_id, partition, min(topic) AS topic, count(*) AS files, min(epoch) AS epoch,
        greatest({NOW_MS} - min(created_ms), 0) AS oldest_age_ms
      FROM wal_pin JOIN wal_file USING (epoch, name) GROUP BY topic_id, partition) p
    LEFT JOIN topic_partition tp USING (topic_id, partition)
    LEFT JOIN remote_log_partition r USING (topic_id, partition)
    LEFT JOIN {HOSTED} t USING (topic_id)
    ORDER BY p.topic, p.partition
    """),
)
# One statement, so the leader epoch is not older than the floor.
_FLOOR_AND_LEADER_EPOCH: Final = text(f"""
SELECT wal_floor, leader_epoch
FROM cluster, topic_partition tp
JOIN {HOSTED} t USING (topic_id)
WHERE topic_id = :topic_id
  AND partition = :partition
  AND NOT {KEEPS_WAL_FILES}
  AND NOT {DELETION_SUSPENDED}
  AND NOT {_HAS_OPEN_LOSS}
""")
_RELEASE: Final = text("""
DELETE FROM wal_pin WHERE topic_id = :topic_id AND partition = :partition AND epoch <= :floor
  AND name NOT IN (SELECT unnest(CAST(:referenced AS text[])))
""")
# A deletion that is only marked can still be undone.
_RELEASE_DELETED: Final = text(f"""
DELETE FROM wal_pin p USING remote_log_partition r
WHERE r.topic_id = p.topic_id AND r.partition = p.partition
  AND r.delete_state > {int(RemotePartitionDeleteState.DELETE_PARTITION_MARKED)}
  AND NOT EXISTS (SELECT FROM {HOSTED} t WHERE t.topic_id = p.topic_id) AND NOT {DELETION_SUSPENDED}
""")
# A topic becomes coordinated only when all its records are tiered, and no leader is left to report that.
_RELEASE_CONVERTED: Final = text(f"""
DELETE FROM wal_pin p USING coordinated_log l JOIN {HOSTED} t USING (topic_id)
WHERE l.topic_id = p.topic_id AND l.partition = p.partition AND NOT {KEEPS_WAL_FILES} AND NOT {DELETION_SUSPENDED}
""")
_MAY_EXIST: Final = text(
    f"SELECT EXISTS (SELECT FROM {HOSTED} t WHERE topic_id = :topic_id) OR {DELETION_SUSPENDED}"
)
_RELEASE_TOPIC: Final = text("DELETE FROM wal_pin WHERE topic_id = :topic_id")
_REMOVE: Final = text("""
DELETE FROM wal_file f USING unnest(CAST(:epochs AS bigint[]), CAST(:names AS text[])) d (epoch, name)
WHERE f.epoch = d.epoch AND f.name = d.name AND NOT EXISTS (SELECT FROM wal_pin p WHERE p.name = f.name)
""")


class SqlWalCatalog:
    """Implements `WalCatalog`."""

    def __init__(self, database: Database) -> None:
        self._database = database

    async def add(self, file: WalFile) -> None:
        """Records a WAL file, pinned by all its partitions, unless it is recorded already."""
        if not file.partitions:
            raise InvalidRequestError(f"WAL file {file.id} must list its partitions")
        await self._database.execute(
            _ADD,
            {
                "epoch": file.id.epoch,
                "name": str(file.id),
                "size_bytes": file.size_bytes,
                "created_ms": file.created_ms,
                "topic_ids": [to_uuid(partition.topic_id) for partition in file.partitions],
                "partitions": [partition.partition for partition in file.partitions],
                "topics": [partition.topic for partition in file.partitions],
            },
        )

    async def summary(self) -> WalSummary:
        (row,) = await self._database.rows(_SUMMARY)
        return WalSummary(**row._asdict())

    async def files(
        self, *, deletable: bool = False, with_pins: bool = False
    ) -> AsyncIterator[WalFile]:
        """Yields the recorded WAL files by epoch, reading one page at a time.

        Args:
            deletable: Yield only the unpinned files at or below the floor.
            with_pins: Set each file's `partitions` to those that pin it.
        """
        after = {"epoch": -1, "name": ""}
        while page := await self._database.fetch(
            _FILES, {"deletable": deletable, "with_pins": with_pins, **after}
        ):
            for row in page:
                ids = map(from_uuid, row.topic_ids or ())
                pins = map(
                    TopicIdPartition, ids, row.topics or (), row.partitions or (), strict=True
                )
                yield WalFile(
                    id=WalFileId.parse(row.name),
                    size_bytes=row.size_bytes,
                    created_ms=row.created_ms,
                    partitions=tuple(sorted(pins)),
                )
            after = {"epoch": page[-1].epoch, "name": page[-1].name}

    async def pins(self) -> list[WalPins]:
        """Returns each partition that pins WAL files, with their number and the reason."""
        return [
            WalPins(
                topic_id_partition=TopicIdPartition(row.topic_id, row.topic, row.partition),
                leader=NO_LEADER if row.state.leader is None else row.state.leader,
                files=row.files,
                oldest_age_ms=row.oldest_age_ms,
                reason=PinReason.LOSS_NOT_ACCEPTED if row.has_open_loss else pin_reason(row.state),
            )
            for row in await self._database.fetch(_PINS)
        ]

    async def apply(self, report: WalReport) -> None:
        """Applies a leader's report of the WAL files that its partition still needs.

        The partition's pins at or below the report's floor are released, except on the files that
        the report lists. Nothing is released if the report is not from the current leader.
        """
        tip = report.topic_id_partition
        key = {"topic_id": to_uuid(tip.topic_id), "partition": tip.partition}

        async def work(connection: AsyncConnection) -> None:
            # The query finds no row while the partition must keep its files: during a recovery,
            # while its expiration is paused, or after a loss that nobody has accepted.
            row = (await connection.execute(_FLOOR_AND_LEADER_EPOCH, key)).one_or_none()
            if row is not None:
                floor = validated_floor(report, floor=row.wal_floor, leader_epoch=row.leader_epoch)
                referenced = list(map(str, report.files))
                await connection.execute(
                    _RELEASE, {**key, "floor": floor, "referenced": referenced}
                )

        await self._database.write(work)

    async def remove(self, files: Sequence[WalFileId]) -> None:
        await self._database.execute(
            _REMOVE, {"epochs": [f.epoch for f in files], "names": list(map(str, files))}
        )

    async def release_topic(self, topic_id: KafkaUuid) -> int:
        """Deletes the pins and journal logs of a topic that does not exist, and returns their total number.

        Raises:
            InvalidRequestError: The topic exists, its deletion can be undone, or a recovery is
                incomplete.
        """
        key = {"topic_id": to_uuid(topic_id)}

        async def work(connection: AsyncConnection) -> int:
            if await connection.scalar(_MAY_EXIST, key):
                raise InvalidRequestError(
                    f"topic {topic_id} exists, or a recovery is incomplete; delete the topic or finish the recovery"
                )
            logs = await release_unknown_topic(connection, key["topic_id"])
            return logs + (await connection.execute(_RELEASE_TOPIC, key)).rowcount

        return await self._database.write(work)

    async def release_deleted_topics(self) -> None:
        """Releases the pins of topics whose deletion is recorded and can no longer be undone."""
        await self._database.execute(_RELEASE_DELETED)

    async def release_converted_topics(self) -> None:
        """Releases the pins that topics had before they became coordinated."""
        await self._database.execute(_RELEASE_CONVERTED)


def pin_reason(state: PinState) -> PinReason:
    """Returns why a partition pins files."""
    if state.leader is None:  # No broker hosts the partition. A leaderless one has `NO_LEADER`.
        is_deleted = state.delete_state is not None or state.is_in_trash
        return PinReason.TOPIC_DELETING if is_deleted else PinReason.UNKNOWN_TOPIC
    if state.paused:
        return PinReason.EXPIRATION_PAUSED
    if state.leader == NO_LEADER:
        return PinReason.NO_LEADER
    # `recent` means that all pins are above the WAL floor, where none can be released yet.
    return PinReason.GRACE_PERIOD if state.recent else PinReason.NOT_RELEASED
