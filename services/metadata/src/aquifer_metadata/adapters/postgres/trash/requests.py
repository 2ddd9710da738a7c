"""Keeps the restores and erasures that storage services carry out; see `TrashRequest`."""

import uuid
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from typing import Any, Final

from aquifer.metadata.v1.trash_service_pb2 import MissingOffsets, TrashRequest
from aquifer_core.cluster_metadata.gaps import Gap, without
from aquifer_core.cluster_metadata.topology import NewTopic
from aquifer_core.errors import ConcurrentUpdateError, ErrorReason, PreconditionError
from aquifer_core.ids import KafkaUuid
from aquifer_core.remote_log.replacement import REPLACED_BROKER_ID
from aquifer_core.state import RemoteLogSegmentState as State
from aquifer_core.text.escaping import shell_arguments, shell_word
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncConnection

from aquifer_metadata.adapters.postgres.cluster import change_log
from aquifer_metadata.adapters.postgres.cluster.deleted_topics import DATABASE_NOW_MS
from aquifer_metadata.adapters.postgres.cluster.rows import from_uuid, to_uuid
from aquifer_metadata.adapters.postgres.cluster.topics import SqlTopicStore
from aquifer_metadata.adapters.postgres.engine.change_signal import CLUSTER, ChangeSignal
from aquifer_metadata.adapters.postgres.engine.database import Database
from aquifer_metadata.adapters.postgres.hosted_topics import HOSTED
from aquifer_metadata.adapters.postgres.read_replica.guards import check_topics_writable
from aquifer_metadata.adapters.postgres.recovery.audit import record_gaps
from aquifer_metadata.adapters.postgres.recovery.state import check_not_recovering
from aquifer_metadata.adapters.postgres.trash.reservations import (
    IS_RESERVED,
    Reservation,
    SqlReservations,
)
from aquifer_metadata.domain import trash

_PAGE: Final = 100
_LEASE_MS: Final = 10_000
_IS_DELETING: Final = f"state = {State.DELETE_SEGMENT_STARTED:d}"
_WAS_READABLE: Final = f"(state = {State.COPY_SEGMENT_FINISHED:d} OR {_IS_DELETING})"
# Apache Kafka deletes a topic one partition at a time, so the first deletion stands for all its older segments.
_ARRIVALS: Final = text(f"""
WITH dropped AS (
  SELECT topic_id, max(timestamp_ms) AS at_ms
  FROM remote_log_segment_event
  WHERE sequence > (SELECT max(sequence) - 100000 FROM remote_log_segment_event)
    AND timestamp_ms <= :until_ms
    AND reason IN ('{trash.KAFKA_TOPIC_DELETED}', '{trash.KAFKA_TIERING_DISABLED}')
  GROUP BY 1)
SELECT topic_id, count(*)
FROM (
  SELECT segment_id
  FROM remote_log_segment
  WHERE {_IS_DELETING} AND updated_at_ms <= :until_ms
  UNION
  SELECT segment_id
  FROM remote_log_segment
  JOIN dropped USING (topic_id)
  WHERE {_WAS_READABLE} AND created_at_ms <= at_ms
  UNION
  SELECT segment_id
  FROM remote_log_segment
  JOIN remote_log_partition USING (topic_id, partition)
  WHERE {_WAS_READABLE}
    AND (delete_state = 0 OR delete_state = 1)
    AND topic_id IN (SELECT topic_id FROM {HOSTED} t)) leaving
JOIN remote_log_segment USING (segment_id)
JOIN remote_log_partition p USING (topic_id, partition)
LEFT JOIN {HOSTED} t USING (topic_id)
WHERE :name IN (p.topic, '')
  AND broker_id <> {REPLACED_BROKER_ID}
  AND CASE
    WHEN t.name IS NULL THEN delete_state IS NULL
    ELSE delete_state IS NOT NULL OR start_offset < earliest_log_offset AND NOT :for_restore
  END
GROUP BY 1
""")
_LIST: Final = text(f"""
SELECT topic_id, new_name, request, updated_ms + {_LEASE_MS} < {DATABASE_NOW_MS} AS is_stale
FROM trash_request
WHERE (topic_id, new_name) > (:topic_id, :new_name)
  AND :name IN (topic, '')
  AND (is_open OR :with_finished)
ORDER BY 1, 2 LIMIT {_PAGE}
""")
_OF_TOPIC: Final = "SELECT request FROM trash_request WHERE topic_id = :topic_id"
_READ: Final = text(f"{_OF_TOPIC} AND new_name = :new_name FOR UPDATE")
_RIVAL: Final = text("""
SELECT request FROM trash_request
WHERE is_open AND new_name <> '' AND (topic_id = :topic_id) <> (new_name = :new_name)
""")
_SAVE: Final = text(f"""
INSERT INTO trash_request VALUES (:topic_id, :new_name, :topic, :request, :is_open, {DATABASE_NOW_MS}, :unserved_id)
ON CONFLICT (topic_id, new_name) DO UPDATE SET (topic, request, is_open, updated_ms, unserved_id)
  = (excluded.topic, excluded.request, excluded.is_open, excluded.updated_ms, excluded.unserved_id)
""")
# Only its row hides an unfinished topic from read replicas. `Fates` needs a row for as long as what
# it has taken would have been kept.
_PRUNE: Final = text(f"""
DELETE FROM trash_request
WHERE NOT is_open
  AND updated_ms < {DATABASE_NOW_MS} - greatest({trash.DEFAULT_GRACE_MS}, CAST(:grace_ms AS bigint))
  AND NOT EXISTS (SELECT FROM remote_log_segment WHERE topic_id = unserved_id)
""")
_ACCEPTED: Final = text(
    "SELECT partition, start_offset, end_offset FROM offset_gap WHERE topic_id = :topic_id AND accepted"
)


@dataclass(frozen=True, slots=True)
class SqlTrashRequests:
    """Implements `TrashRequests`.

    A request is a restore or an erasure of one topic's deleted records. It is *open* until it is
    *finished*. An open request is *due* after `submit`, and again whenever it has not been updated
    for ten seconds. A storage service takes a due request by updating it, and further updates renew
    this lease. Every write raises the revision, and an update must name the current one, so only
    one of two services can continue. A restore reserves its new topic when it is submitted, and is
    *served* by the update that reports the restored partitions, which creates the topic for broker
    nodes. The storage service finishes a request when the work is done or refused. After any other
    error, the request stays open and becomes due again.

    A request is a row so that it finishes even if its command is interrupted or its storage service
    dies. The cost is that every step must be safe to repeat, and that the next attempt waits for
    the lease to end. See "Restores and erasures" in docs/internals/decisions.md.
    """

    _database: Database
    _signal: ChangeSignal
    _reservations: SqlReservations
    _topics: SqlTopicStore

    async def arrivals(self, name: str, until_ms: int, for_restore: bool) -> Mapping[str, int]:
        """Counts, by topic id, the segments that are still on their way to the trash.

        Only deletions that began by `until_ms` count. An empty `name` selects all topics. With
        `for_restore`, the segments that broker nodes are deleting below a log start are left out,
        because a restore copies them from where they are.
        """
        values = {"name": name, "until_ms": until_ms, "for_restore": for_restore}
        rows = await self._database.rows(_ARRIVALS, values)
        return {str(from_uuid(topic_id)): count for topic_id, count in rows}

    async def listed(self, name: str, *, with_finished: bool) -> AsyncIterator[TrashRequest]:
        """Yields the open requests, and optionally the finished ones, of the topic `name` or of all topics."""
        # Each page starts after this key, and the initial key sorts before every request.
        values = _key(TrashRequest(topic_id=str(KafkaUuid.ZERO)))
        values |= {"name": name, "with_finished": with_finished}
        while rows := await self._database.rows(_LIST, values):
            for row in rows:
                request = TrashRequest.FromString(row.request)
                request.is_due |= row.is_stale  # Its lease has ended without an update.
                yield request
            values |= {"topic_id": rows[-1].topic_id, "new_name": rows[-1].new_name}

    async def submit(self, given: TrashRequest) -> TrashRequest:
        """Stores a request as due, and returns it. A restore first reserves its new topic.

        If the same restore is still open, that request is returned unchanged.

        Raises:
            PreconditionError: Another open restore has the same source topic or the same new name.
        """

        async def work(connection: AsyncConnection) -> TrashRequest:
            await change_log.begin(connection)  # Takes the cluster's lock.
            await check_not_recovering(connection)
            await check_topics_writable(connection)
            if rival := await connection.scalar(_RIVAL, _key(given)):
                raise _wait_for(TrashRequest.FromString(rival))
            # `earlier` is the stored request for this topic and new name. If none is stored, its
            # revision is 0.
            earlier, request = await _read(connection, given), _copy(given)
            if (restore := request.restore).name:  # Only a restore has a new name.
                if earlier.revision and not earlier.is_finished:
                    return earlier
                asked = Reservation(restore.name, request.topic_id, restore.min_partitions)
                restore.target.CopyFrom(await self._reservations.reserve_within(asked, connection))
                # List the offsets that the restore cannot expect to find in the trash.
                restore.accepted.extend([gap async for gap in _not_owed(connection, request)])
            request.revision, request.is_due = earlier.revision, True
            await _save(connection, request)
            # Also delete the finished requests that are older than the grace period.
            await connection.execute(_PRUNE, {"grace_ms": self._reservations.policy.grace_ms})
            return request

        request = await self._database.write_contended(work)
        self._signal.changed(CLUSTER)
        return request

    async def update(self, given: TrashRequest) -> TrashRequest:
        """Stores a storage service's progress on a request, which renews its lease, and returns the request.

        The first update that reports a restore's partitions creates the new topic. The restore
        fails instead if its reserved topic has been erased meanwhile.

        Raises:
            ConcurrentUpdateError: The request's revision is not the stored one.
        """
        is_ready_to_serve = bool(given.restore.partitions) and not given.restore.is_served

        async def work(connection: AsyncConnection) -> TrashRequest:
            if is_ready_to_serve:  # Creating the topic needs the cluster's lock.
                await change_log.begin(connection)
            await check_not_recovering(connection)
            earlier, request = await _read(connection, given), _copy(given)
            if not earlier.revision or earlier.revision != given.revision:
                raise ConcurrentUpdateError("the request was replaced, or another service has it")
            request.is_due = False
            if reserved_id := _unserved_id(request):  # A restore whose topic is not created yet.
                if not await connection.scalar(IS_RESERVED, {"topic_id": reserved_id}):
                    options = f"--topic-id={from_uuid(reserved_id)} --heal"
                    _fail(
                        request,
                        f"topic {request.restore.name!r} was erased from the trash during its "
                        "restore, and with it the records that it had taken; `aquifer scrub "
                        f"{shell_arguments(request.restore.name, 'N', options=options)}` removes "
                        "what is left of partition N",
                    )
                elif is_ready_to_serve:
                    await self._serve(connection, request, reserved_id)
            await _save(connection, request)
            return request

        request = await self._database.write_contended(work)
        if is_ready_to_serve:
            self._signal.changed(CLUSTER)
        return request

    async def _serve(
        self, connection: AsyncConnection, request: TrashRequest, topic_id: uuid.UUID
    ) -> None:
        """Makes a restore's new topic available, and records its gaps as accepted.

        For broker nodes, the topic is created. If its creation is refused, the request fails.

        For Apache Kafka, nothing is created. Only read replicas serve the new topic, and they do so
        as soon as the request is marked as served.
        """
        restore = request.restore
        if not restore.target.kafka_cluster_id:
            new = NewTopic(name=restore.name, topic_id=from_uuid(topic_id))
            (result,) = (await self._topics.create_within(connection, [new])).results
            if result.reason:
                command = f"`aquifer trash restore {shell_arguments(restore.name)}`"
                _fail(request, f"{result.message}; the segments wait in the trash for {command}")
                return
        gaps = [Gap(e.partition, e.start_offset, e.end_offset, True) for e in restore.gaps]
        await record_gaps(connection, topic_id, gaps)
        restore.is_served = True


def _key(request: TrashRequest) -> dict[str, Any]:
    topic_id = to_uuid(KafkaUuid.parse(request.topic_id))
    return {"topic_id": topic_id, "new_name": request.restore.name}


def _wait_for(rival: TrashRequest) -> PreconditionError:
    """Returns the refusal that an open restore causes, with the command that follows that restore."""
    restore = rival.restore
    options = [f"--as={restore.name}", f"--topic-id={rival.topic_id}"]
    options += (f"--reason={each}" for each in restore.reasons)
    command = shell_arguments(rival.topic, options=" ".join(map(shell_word, options)))
    return PreconditionError(
        f"records of {rival.topic!r} are being restored as {restore.name!r};"
        f" wait for that with `aquifer trash restore {command}`, and repeat",
        reason=ErrorReason.NOT_READY,
    )


def _copy(request: TrashRequest) -> TrashRequest:
    """Returns a copy for a transaction, which may be repeated."""
    return TrashRequest.FromString(request.SerializeToString())


def _unserved_id(request: TrashRequest) -> uuid.UUID | None:
    """Returns the id of a restore's new topic until it is served, and otherwise None."""
    topic_id = "" if request.restore.is_served else request.restore.target.topic_id
    return to_uuid(KafkaUuid.parse(topic_id)) if topic_id else None


def _fail(request: TrashRequest, cause: str) -> None:
    """Ends a restore without a topic. The source keeps its kept starts."""
    request.failures.insert(0, cause)
    request.is_finished = True
    del request.kept_starts[:], request.restore.partitions[:], request.restore.gaps[:]


async def _not_owed(
    connection: AsyncConnection, request: TrashRequest
) -> AsyncIterator[MissingOffsets]:
    """Yields the offsets of the request's topic that the trash is not expected to have.

    They are the topic's accepted gaps, and the offsets that earlier partial restores have taken. A
    partial restore takes only some of the deleted records out of the trash, and does not raise the
    kept start.
    """
    for gap in await connection.execute(_ACCEPTED, _key(request)):
        yield MissingOffsets(**gap._asdict())
    for serialized in await connection.scalars(text(_OF_TOPIC), _key(request)):
        restore = TrashRequest.FromString(serialized).restore
        if not (restore.is_served and restore.is_partial):
            continue
        # In each partition, the restore took a range of offsets, except for the gaps that it found.
        for restored in restore.partitions:
            partition, restored_offsets = (
                restored.partition,
                range(restored.start_offset, restored.end_offset + 1),
            )
            gaps = (gap for gap in restore.gaps if gap.partition == partition)
            for taken in without(
                [restored_offsets], (range(gap.start_offset, gap.end_offset) for gap in gaps)
            ):
                yield MissingOffsets(
                    partition=partition, start_offset=taken.start, end_offset=taken.stop
                )


async def _read(connection: AsyncConnection, request: TrashRequest) -> TrashRequest:
    return TrashRequest.FromString(await connection.scalar(_READ, _key(request)) or b"")


async def _save(connection: AsyncConnection, request: TrashRequest) -> None:
    request.revision += 1
    values = _key(request) | {"topic": request.topic, "request": request.SerializeToString()}
    state = {"is_open": not request.is_finished, "unserved_id": _unserved_id(request)}
    await connection.execute(_SAVE, values | state)
