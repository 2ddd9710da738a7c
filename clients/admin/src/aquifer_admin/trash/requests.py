"""Asks the services to restore or erase deleted records, and waits until they have done so.

A `TrashRequest` is stored in the metadata service, and a storage service carries it out. A restore
gives a topic's deleted records to a new topic. An erasure ends their grace period, and raises the
kept start: the offset below which records are erased. A row is a partition's deleted segments in a
listing of the trash.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

from aquifer.metadata.v1.trash_service_pb2 import Erasure, Restore, TrashRequest
from aquifer_core.cluster_metadata.database_position import cluster_digest
from aquifer_core.cluster_metadata.trash import TrashReason
from aquifer_core.errors import (
    InvalidRequestError,
    PreconditionError,
    RemoteResourceNotFoundError,
    UnavailableError,
)
from aquifer_core.runtime.patience import while_it_changes
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.cluster.lookup import in_parallel
from aquifer_admin.output.progress import Progress, unobserved
from aquifer_admin.output.values import counted
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.trash import contents
from aquifer_admin.trash.contents import DeletedSegments, DeletedTopic, Trash, read_trash

_TOPICS_A_CALL: Final = 500
_BELOW_LOG_START: Final = (
    *(TrashReason.RETENTION_TIME, TrashReason.RETENTION_SIZE),
    *(TrashReason.BELOW_LOG_START, TrashReason.APACHE_KAFKA),
)


async def await_arrivals(metadata: Metadata, name: str, topic_id: str | None) -> str | None:
    """Waits until the segments whose deletion has begun have reached the trash.

    Returns None once all have arrived. If their number stops changing, it gives up and returns a
    clause for an error message, which says how many are missing. Deletions that begin during the
    wait are ignored.
    """
    # The first call passes 0, which means the present. The service answers with the time that it
    # used, and later calls pass that time, so that they count the same deletions.
    until_ms = 0

    async def count() -> int:
        nonlocal until_ms
        answer = await metadata.count_arrivals(topic=name, begun_until_ms=until_ms)
        until_ms = answer.begun_until_ms
        return sum(count for key, count in answer.segments.items() if topic_id in (None, key))

    if remaining := await while_it_changes(count):
        return (
            f"{counted(remaining, 'deleted segment')} that a manager or Apache Kafka has yet to move "
            "to the trash; see `aquifer status`"
        )
    return None


async def list_requests(
    metadata: Metadata, name: str = "", *, with_finished: bool = False
) -> list[TrashRequest]:
    """Returns the requests about the topics with a name, or about all."""
    pages = await metadata.list_trash_requests(topic=name, with_finished=with_finished)
    return [request for page in pages for request in page.requests]


async def restore_records(
    session: Session,
    name: str,
    topic_id: str | None,
    *,
    new_name: str,
    reasons: Collection[str] | None,
    progress: Progress = unobserved,
) -> TrashRequest:
    """Restores a topic's deleted records into the new topic `new_name`; returns the ended request.

    A repeated call waits for the earlier request, or continues it. `reasons`, if not empty, limits
    the restore to the records that were deleted for those reasons. None sets no limit either, but
    also accepts an earlier request that had one.

    Raises:
        RemoteResourceNotFoundError: The trash has no such records.
        InvalidRequestError: Several topics of the name have such records.
        PreconditionError: The services refuse, no segment has reached the trash yet, or `new_name`
            belongs to a restore with other reasons.
        UnavailableError: The request makes no progress.
    """
    metadata, trash = session.metadata, await read_trash(session, name)
    all_requests = await list_requests(metadata, name, with_finished=True)
    earlier_requests = [
        e for e in all_requests if e.restore.name == new_name and topic_id in (None, e.topic_id)
    ]
    rows = _choose(trash, name, topic_id, reasons)
    # A repeated call follows the earlier request if that is still running, or if it has succeeded
    # and left nothing more to restore.
    for each in earlier_requests:
        if not each.is_finished or (not rows and await _is_served(metadata, each.restore)):
            if reasons is not None:
                _check_same_reasons(each.restore, reasons)
            return (await follow(session, [each], progress))[0]
    in_transit = None
    if reasons or not rows:
        # The wanted segments, or those of other reasons, may still be on their way to the trash.
        # `in_transit` describes the segments that have not arrived by the end of the wait.
        in_transit = await await_arrivals(metadata, name, topic_id)
        trash = await read_trash(session, name)
        rows = _choose(trash, name, topic_id, reasons)
    # An earlier restore may have taken segments and then failed. Its target topic is then still
    # listed in the trash, with the source's id in `restored_from`.
    pages = await metadata.list_trashed_topics()
    unfinished_targets = [each for page in pages for each in page.topics if each.restored_from]
    resumable_ids = (each.restored_from for each in unfinished_targets if each.name == new_name)
    # The topic to restore from is the first of `source_ids`: the topic whose segments are in the
    # trash, or else the source of an earlier restore into `new_name` that did not complete.
    source_ids = [row.topic_id for row in rows]
    source_ids += (each.topic_id for each in earlier_requests if not each.restore.is_served)
    source_ids += (each for each in resumable_ids if topic_id in (None, each))
    # An unfinished restore into another topic may have taken some of the source's records. If no
    # source was found, every topic that the caller may have meant is checked for that.
    candidate_ids = source_ids[:1] or [
        topic_id or "",
        *(str(each.where.topic_id) for each in trash.starts),
    ]
    other_restore_warnings = [
        (
            f"an unfinished restore may have taken records of {name!r}; finish it with "
            f"`aquifer trash restore {shell_arguments(each.name)}`"
        )
        for each in unfinished_targets
        if each.restored_from in candidate_ids and each.name != new_name
    ]
    # Without a source there is nothing to restore, and the error gives the most specific cause.
    if not source_ids and (other_restore_warnings or in_transit):
        waiting = f"nothing was restored, because {name!r} has only {in_transit}, and repeat"
        raise PreconditionError(other_restore_warnings[0] if other_restore_warnings else waiting)
    if not source_ids and trash.topics:
        raise RemoteResourceNotFoundError(
            f"a deleted topic returns whole and under its own name; run `aquifer trash restore {shell_arguments(name)}`"
        )
    if not source_ids:
        raise contents.nothing_in_trash(name, topic_id)
    # The restore is partial if `reasons` leaves some of the source's records in the trash. The
    # reasons of segments in transit are unknown, so those may be among them.
    has_other_rows = len(rows) < len(_choose(trash, name, source_ids[0], ()))
    is_partial = has_other_rows or bool(reasons and in_transit)
    partition_count = max(((row.partition or 0) + 1 for row in rows), default=0)
    restore = Restore(
        name=new_name, reasons=reasons, is_partial=is_partial, min_partitions=partition_count
    )
    request = TrashRequest(topic=name, topic_id=source_ids[0], restore=restore)
    (done,) = await follow(session, await _submit(session, [request]), progress)
    done.failures.extend(other_restore_warnings)
    return done


def to_erase(trash: Trash, topic_id: str | None) -> Trash:
    """Returns the part of a listing of the trash that may be erased, for one topic id or for all.

    Segments that another cluster deleted are included only if `topic_id` names their topic.
    """
    topics = [topic for topic in trash.topics if topic_id in (None, topic.topic_id)]
    rows = [row for row in trash.segments if (row.topic_id == topic_id if topic_id else row.is_own)]
    starts = [each for each in trash.starts if topic_id in (None, str(each.where.topic_id))]
    return replace(trash, topics=topics, segments=rows, starts=starts)


async def erase_records(session: Session, chosen: Trash, *, is_by_id: bool) -> list[TrashRequest]:
    """Submits an erasure for each topic that has records in `chosen`, and returns the requests.

    Records that were deleted after `chosen` was listed are not erased. With `is_by_id`, the
    operator has named the topic by its id, so segments that another cluster deleted are erased too.
    """
    requests: defaultdict[str, TrashRequest] = defaultdict(TrashRequest)

    def raise_kept_start(topic: str, topic_id: str, number: int, offset: int) -> Erasure:
        """Adds a partition's new kept start to its topic's request, and returns the `erasure`."""
        request = requests[topic_id]
        request.topic, request.topic_id = topic, topic_id
        where = {"topic": topic, "topic_id": topic_id, "partition": number}
        request.kept_starts.add(partition=where, offset=offset)
        request.erasure.cluster_digest = "" if is_by_id else cluster_digest(chosen.state.cluster_id)
        return request.erasure

    # Deleted records that are still in place are erased by raising the kept start to the log start.
    # That also covers records that no listing shows yet, because Apache Kafka tiers them later.
    for each in chosen.starts:
        if each.recorded.kept_start_offset < (offset := each.log_start_offset):
            where = each.recorded.partition
            raise_kept_start(where.topic, where.topic_id, where.partition, offset)
    # Segments in the store's trash are erased up to the deletion time and the offset that the
    # operator has seen. A row without `segments` stands for records in place.
    for row in (row for row in chosen.segments if row.segments):
        number, end = row.partition or 0, (row.end_offset or 0) + 1
        # Only segments that were deleted from below the log start raise the kept start; an offset
        # of 0 changes nothing. Other segments can be copies of live records, which must get a grace
        # period of their own if they are deleted later.
        offset = end if row.reason in _BELOW_LOG_START else 0
        erasure = raise_kept_start(row.topic, row.topic_id, number, offset)
        erasure.deleted_until_ms = max(erasure.deleted_until_ms, row.last_deleted_ms)
        erasure.below_offsets[number] = max(erasure.below_offsets[number], end)
    return await _submit(session, list(requests.values())) if requests else []


async def erase_topics(
    metadata: Metadata, topics: Sequence[DeletedTopic], name: str
) -> list[DeletedTopic]:
    """Ends the grace period of deleted topics, and returns the topics that were really erased.

    `topics` come from a listing of the trash, and `name` is the name that it was filtered by. A
    topic that was restored since that listing is not erased.
    """
    for start in range(0, len(topics), _TOPICS_A_CALL):
        times = {each.topic_id: each.deleted_ms for each in topics[start : start + _TOPICS_A_CALL]}
        await metadata.release_deleted_topics(topic_ids=list(times), deleted_ms=times)
    # A topic was not erased if it is live again, or still in the trash.
    not_erased = {str(topic.topic_id) for topic in (await metadata.snapshot()).topics}
    not_erased |= {topic.topic_id for topic in await contents.read_deleted_topics(metadata, name)}
    return [topic for topic in topics if topic.topic_id not in not_erased]


async def follow(
    session: Session, requests: Sequence[TrashRequest], progress: Progress = unobserved
) -> list[TrashRequest]:
    """Waits until the requests have finished, and returns their final states.

    It also waits until the cluster manifest in the bucket includes their results.

    Raises:
        UnavailableError: The requests make no progress, or the database has lost one.
    """
    latest = {(each.topic_id, each.restore.name): each for each in requests}
    name = requests[0].topic if len(requests) == 1 else ""
    # The progress bar's current stage, its count so far, and the function that advances it.
    stage, done, advance = "", 0, unobserved("", None)

    async def poll_unfinished() -> Mapping[object, object]:
        """Refreshes `latest`, and returns a value for each unfinished request.

        The value changes whenever the request makes progress.
        """
        nonlocal stage, done, advance
        # This makes the storage service look for requests at once, instead of in a few seconds.
        await session.storage.check_trash_requests()
        listed = await list_requests(session.metadata, name, with_finished=True)
        found = {(each.topic_id, each.restore.name): each for each in listed}
        for key, previous in latest.items():
            if key not in found or found[key].revision < previous.revision:
                raise UnavailableError("the database has lost the request; repeat the command")
            latest[key] = found[key]
        unfinished = {key: each for key, each in latest.items() if not each.is_finished}
        # The progress bar shows only the first unfinished request.
        for each in list(unfinished.values())[:1]:
            if each.stage != stage:
                stage, done, advance = each.stage, 0, progress(each.stage, None)
            advance(each.done - done)
            done = each.done
        # A higher revision normally shows progress. But each failed attempt raises the revision
        # too, so after an error only a new stage or count shows progress.
        return {key: (e.stage, e.done) if e.error else e.revision for key, e in unfinished.items()}

    # The polling ends when no request is unfinished, or returns the requests that have stalled.
    if requests and bool(await while_it_changes(poll_unfinished)):
        causes = (each.error for each in latest.values() if each.error and not each.is_finished)
        raise UnavailableError(
            f"the request makes no progress ({next(causes, 'no storage service is working on it')});"
            " the services keep trying, and the same command waits for it again"
        )
    if requests:
        await session.metadata.await_manifest()
    return list(latest.values())


async def _submit(session: Session, requests: Sequence[TrashRequest]) -> list[TrashRequest]:
    await session.storage.check_trash_requests()
    calls = (session.metadata.submit_trash_request(request=each) for each in requests)
    return [answer.request for answer in await in_parallel(calls)]


def _check_same_reasons(earlier: Restore, reasons: Collection[str]) -> None:
    """Refuses to pass off an earlier restore as the result of one that asks for other records."""
    if set(earlier.reasons) != set(reasons):
        options = " ".join(f"--reason {each}" for each in earlier.reasons) or "no --reason"
        raise PreconditionError(
            f"{earlier.name!r} is the target of a restore with {options}; "
            "give the same options to follow that restore, or choose another name with --as"
        )


async def _is_served(metadata: Metadata, restore: Restore) -> bool:
    """Whether a restore has got its new topic served, and that topic still exists."""
    if restore.target.kafka_cluster_id:
        # A restored topic of Apache Kafka is on no broker, and exists only as remote segments.
        partitions = await metadata.remote_partitions(restore.name)
        ids = [where.topic_id for where, has_segments in partitions.items() if has_segments]
    else:
        ids = [topic.topic_id for topic in (await metadata.snapshot()).topics]
    return restore.is_served and restore.target.topic_id in map(str, ids)


def _choose(
    trash: Trash, name: str, topic_id: str | None, reasons: Collection[str] | None
) -> list[DeletedSegments]:
    """Returns the rows of the one topic to restore, among those that match the id and reasons.

    Raises:
        InvalidRequestError: The rows belong to several topics, or only to another cluster's topics,
            and `topic_id` must choose.
    """
    rows = [row for row in trash.segments if topic_id in (None, row.topic_id)]
    rows = [row for row in rows if not reasons or row.reason in reasons]
    # Rows that another cluster deleted count only if `topic_id` names their topic.
    ids = sorted({row.topic_id for row in rows if row.is_own or topic_id})
    if ids[1:] or (rows and not ids):  # Several topics match, or only another cluster's.
        choices = ", ".join(sorted({row.topic_id for row in rows}))
        whose = "several topics" if ids else "another cluster's or an earlier database's topic"
        raise InvalidRequestError(
            f"the trash has segments of {whose} called {name!r}; choose among {choices} with --topic-id"
        )
    return [row for row in rows if row.topic_id in ids]
