"""Exports the table `kept_start` for a copy in the bucket, and restores the table from that copy.

A row holds the *fate* of a partition's deleted records: the kept start, below which they are
erased, and the *steps*, which are the rises of the log start that the kept start has yet to follow.
The table needs its own copy because the cluster manifest has only a summary of it, and no manifest
is written beside Apache Kafka.
"""

import uuid
from collections.abc import AsyncIterator, Collection, Sequence
from typing import Annotated, Final, NamedTuple

from aquifer_core.errors import CorruptDataError, UnavailableError
from aquifer_core.ids import KafkaUuid
from pydantic import BaseModel, Field, TypeAdapter, ValidationError
from sqlalchemy import text

from aquifer_metadata.adapters.postgres.cluster.rows import to_uuid
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.engine.query import Query
from aquifer_metadata.adapters.postgres.remote_log.fates import FateRow, Fates, Key, kept_start_of
from aquifer_metadata.adapters.postgres.wal.guards import DELETION_SUSPENDED
from aquifer_metadata.domain.kept_start import KeptStart
from aquifer_metadata.domain.recovery.ports import TrashedEnd


class _ExportRow(NamedTuple):
    """A page of `kept_start` as JSON and the key of its last row, which are None after the last
    page.
    """

    cluster_id: str
    is_rebuilding: bool
    topic_id: uuid.UUID | None
    partition: int | None
    page: str | None


_EXPORT: Final = Query(
    _ExportRow,
    text(f"""
    WITH page AS (
      SELECT topic_id, partition, coalesce(k.topic, p.topic, '') AS topic, start_offset, steps
      FROM kept_start k
      LEFT JOIN remote_log_partition p USING (topic_id, partition)
      WHERE (topic_id, partition) > (:topic_id, :partition)
      ORDER BY 1, 2 LIMIT 500)
    SELECT cluster_id, {DELETION_SUSPENDED} AS is_rebuilding, last.*,
      (SELECT CAST(jsonb_agg(page ORDER BY topic_id, partition) AS text) FROM page) AS page
    FROM cluster
    LEFT JOIN (SELECT topic_id, partition FROM page ORDER BY 1 DESC, 2 DESC LIMIT 1) last ON true
    """),
)
_NAME: Final = text("""
INSERT INTO kept_start
VALUES (:topic_id, :partition, 0, '[]', :topic)
ON CONFLICT (topic_id, partition) DO UPDATE SET topic = excluded.topic
""")
_RECORD_END: Final = text("""
INSERT INTO trashed_end
VALUES (:topic_id, :partition, :end_offset, :deleted_ms, :keep_ms)
ON CONFLICT (topic_id, partition) DO UPDATE SET
  (end_offset, deleted_ms, keep_ms) = (excluded.end_offset, excluded.deleted_ms, excluded.keep_ms)
""")
_Number = Annotated[int, Field(ge=0, lt=2**63)]


class _Copied(BaseModel):
    topic_id: uuid.UUID
    partition: int = Field(ge=0, lt=2**31)
    topic: str = Field(pattern=r"^[A-Za-z0-9._-]*$", max_length=249)
    start_offset: _Number
    steps: list[tuple[_Number | None, _Number, _Number, _Number, _Number]]


_PAGE: Final = TypeAdapter(list[_Copied])


class SqlKeptStartCopies:
    """Implements `KeptStartCopies`."""

    def __init__(self, database: Database, fates: Fates) -> None:
        self._database = database
        self._fates = fates

    async def export(self) -> AsyncIterator[tuple[str, bytes]]:
        """Yields the cluster's id with each page of `kept_start`, encoded as JSON.

        Raises:
            UnavailableError: The database awaits its rebuild.
        """
        after = {"topic_id": uuid.UUID(int=0), "partition": -1}
        while rows := await self._database.fetch(_EXPORT, after):
            if (row := rows[0]).is_rebuilding:
                raise UnavailableError("the database awaits its rebuild; see `aquifer status`")
            if row.page is None:
                return
            yield row.cluster_id, row.page.encode()
            after = {"topic_id": row.topic_id, "partition": row.partition}

    async def restore(self, page: bytes, *, is_own: bool, trashed: Collection[KafkaUuid]) -> None:
        """Merges one exported page into `kept_start`, for the partitions that the database knows.

        Args:
            is_own: Whether the page was exported under this cluster's id. If not, the page is
                ignored for topics that broker nodes host. It still applies to the topics of Apache
                Kafka, because a rebuild beside Apache Kafka changes the cluster's id.
            trashed: Topics that have data in the trash. Their partitions are merged even if the
                database does not know them yet.

        Raises:
            CorruptDataError: The page is invalid.
        """
        try:
            copies = {(each.topic_id, each.partition): each for each in _PAGE.validate_json(page)}
        except ValidationError as error:
            raise CorruptDataError(f"a copy of the kept starts is corrupt: {error}") from error
        trashed_ids = set(map(to_uuid, trashed))
        # Give each trashed partition a row of `kept_start` with its topic's name, so that the merge
        # below finds the partition. `key[0]` is the topic id.
        if trashed_rows := [
            dict(entry)
            for key, entry in sorted(copies.items())
            if key[0] in trashed_ids and entry.topic
        ]:
            await self._database.write(lambda connection: connection.execute(_NAME, trashed_rows))

        def merged_with_copy(key: Key, row: FateRow) -> KeptStart:
            # Start from the database's state, after the steps whose grace period has ended.
            kept = kept_start_of(row.start_offset, row.steps).at(self._fates.earlier_ms(row))
            is_hosted = row.configs is not None
            if is_hosted and not is_own:
                return kept
            return kept.completed_by(kept_start_of(copies[key].start_offset, copies[key].steps))

        await self._fates.change(copies, merged_with_copy)

    async def record_trashed_ends(self, ends: Sequence[TrashedEnd]) -> None:
        """Records where each partition's segments in the trash end, when they went there, and for how long."""
        rows = [
            {
                "topic_id": to_uuid(end.partition.topic_id),
                "partition": end.partition.partition,
                "end_offset": end.end_offset,
                "deleted_ms": end.deleted_ms,
                "keep_ms": end.keep_ms,
            }
            for end in ends
        ]
        if rows:
            await self._database.write(lambda connection: connection.execute(_RECORD_END, rows))
