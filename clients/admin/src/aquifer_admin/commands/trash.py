"""`aquifer trash`: list, restore and erase deleted topics and segments.

The trash holds two things: whole deleted topics, and deleted records (segments) of topics that may
still exist. Restoring or erasing records is a *request*, which the metadata service stores and the
command then follows until it is finished.
"""

import dataclasses
from dataclasses import asdict
from typing import Annotated, Final

import typer
from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.cluster_metadata.trash import TrashReason
from aquifer_core.errors import RemoteResourceNotFoundError
from aquifer_core.health.findings import FindingCode
from aquifer_core.text.amounts import as_bytes
from aquifer_core.text.escaping import shell_arguments, shell_word, shortened
from rich.console import RenderableType

from aquifer_admin.output import documents
from aquifer_admin.output.values import as_count, as_time, counted
from aquifer_admin.recovery import deleted_topic
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Snapshot
from aquifer_admin.store.keeping import kept_by_store
from aquifer_admin.terminal.columns import END, PARTITION, START, TOPIC, TOPIC_ID
from aquifer_admin.terminal.command import TopicIdOption, command
from aquifer_admin.terminal.findings import with_audit
from aquifer_admin.terminal.kafka_options import TopicArgument
from aquifer_admin.terminal.prompts import YesOption, confirm, confirm_loss
from aquifer_admin.terminal.render import (
    Column,
    Report,
    details,
    stacked,
    stages,
    table,
    with_notices,
)
from aquifer_admin.trash import requests
from aquifer_admin.trash.contents import DeletedTopic, Trash, grace_text, read_trash
from aquifer_admin.trash.losses import loss_by_deletion

app = typer.Typer(help="List, restore and erase deleted topics and segments.", no_args_is_help=True)

_NAMED: Final = (TOPIC, TOPIC_ID)
_COUNT: Final = Column(key="segments", header="SEGMENTS", show=as_count, justify="right")
_OFFSETS: Final = Column(key="offsets", header="OFFSETS", show=as_count, justify="right")
_UNTIL: Final = Column(key="kept_until_ms", header="KEPT UNTIL", show=as_time)
_RANGE: Final = (START, END)
_SHAPE: Final = (
    *_NAMED,
    Column(key="partitions", header="PARTITIONS", justify="right"),
    Column(key="groups", header="GROUPS", justify="right"),
)
_TOPICS: Final = (
    *_SHAPE,
    _OFFSETS,
    Column(key="missing_offsets", header="MISSING", show=as_count, justify="right", bad=bool),
    _COUNT,
    Column(key="total_bytes", header="SIZE", show=as_bytes, justify="right"),
    Column(key="deleted_ms", header="DELETED", show=as_time),
    _UNTIL,
)
_SEGMENTS: Final = (
    Column(key="reason", header="REASON"),
    _COUNT,
    _OFFSETS,
    Column(key="stored_bytes", header="SIZE", show=as_bytes, justify="right"),
    Column(key="last_deleted_ms", header="LAST DELETED", show=as_time),
    _UNTIL,
)
_OWN: Final = Column(key="is_own", header="THIS CLUSTER")
_RESTORED: Final = (PARTITION, _COUNT, *_RANGE, Column(key="gaps", header="GAPS", wraps=True))
_MAX_FAILURES: Final = 20

AnyTopic = Annotated[str | None, typer.Argument(metavar="[TOPIC]", help="Default: all topics.")]
_AS: Final = "Give TOPIC's deleted records to a new topic of this name."
_REASON: Final = "With --as, only segments deleted for this reason; repeatable."
_REPLACE: Final = "Delete a newer topic that has taken the name."


@command(app, "list")
async def list_trash(session: Session, topic: AnyTopic = None) -> Report:
    """Show what was deleted, when and why, and until when it can be restored. With TOPIC, show each
    partition's offsets.
    """
    await session.metadata.snapshot()  # refuses a read replica
    trash = await read_trash(session, topic or "")
    segments = trash.segments if topic else trash.segments_by_topic
    rows = {"topics": list(map(asdict, trash.topics)), "segments": list(map(asdict, segments))}
    return Report(
        document={"grace_ms": trash.state.grace_ms, **rows},
        body=stacked(_tables(trash, by_partition=bool(topic)), grace_text(trash.state)),
    )


@command(app, "restore", asks_kafka=True)
async def restore(
    session: Session,
    topic: TopicArgument,
    *,
    topic_id: TopicIdOption = None,
    new_name: Annotated[str | None, typer.Option("--as", metavar="NAME", help=_AS)] = None,
    reasons: Annotated[
        list[TrashReason] | None, typer.Option("--reason", metavar="REASON", help=_REASON)
    ] = None,
    replace: Annotated[bool, typer.Option("--replace", help=_REPLACE)] = False,
    yes: YesOption = False,
) -> Report:
    """Bring a deleted topic back with its settings and group offsets, or with --as the records that a topic has lost.

    Records keep their offsets, and the topic's expiration is paused. The exit code is 1 if any record is missing.
    """
    if (reasons and new_name is None) or (replace and new_name is not None):
        raise typer.BadParameter("--reason needs --as, and --replace cannot be used with it")
    snapshot = await session.metadata.snapshot()
    if new_name is not None:
        return await _restore_records(session, topic, topic_id, new_name, reasons or [])
    trash = await read_trash(session, topic)
    deleted = deleted_topic.choose_topic(trash, topic, topic_id)
    if deleted.restored_from:
        # This topic is the target of an unfinished `restore --as`, so that restore is continued.
        # `restored_from` is the id of the topic whose deleted records it was getting.
        source_topic = (await _topic_names_by_id(session)).get(deleted.restored_from, topic)
        return await _restore_records(session, source_topic, deleted.restored_from, topic, None)
    # Ask first if the topic would be copied to a broker that has no room for it, or a failed disk.
    confirm_loss(deleted_topic.crowding_text(snapshot, deleted), yes=yes)
    live_namesakes = [live for live in snapshot.topics if live.name == topic]
    if replace:
        for live in live_namesakes:
            confirm_loss((await loss_by_deletion(session, snapshot, live)).text, yes=yes)
    # Consumers may have read a newer topic with this name: a live one that is being replaced, or
    # one that was deleted later. They would apply their positions in it to the restored topic.
    was_reused = any(other.deleted_ms > deleted.deleted_ms for other in trash.topics)
    must_check_groups = replace if live_namesakes else was_reused
    idle_groups = (
        await deleted_topic.check_groups(session, snapshot, topic) if must_check_groups else []
    )
    report = await _restore_topic(session, snapshot, deleted, replace=replace)
    notice = (
        f"{counted(len(idle_groups), 'group')} without members, such as "
        f"{shortened(min(idle_groups, default=''))!r}, had offsets in the replaced topic. Restart any "
        "consumer that assigns its own partitions, or it goes on at its position there."
    )
    return with_notices(report, [notice] if idle_groups else [])


async def _topic_names_by_id(session: Session) -> dict[str, str]:
    """Returns the names of the topics that have deleted records in the trash, or any request."""
    names = {row.topic_id: row.topic for row in (await read_trash(session)).segments}
    past_requests = await requests.list_requests(session.metadata, with_finished=True)
    return names | {request.topic_id: request.topic for request in past_requests}


@command(app, "empty")
async def empty(
    session: Session, topic: AnyTopic = None, topic_id: TopicIdOption = None, yes: YesOption = False
) -> Report:
    """Erase deleted topics and segments now. That cannot be undone."""
    await session.metadata.snapshot()  # refuses a read replica
    # Wait until running deletions have reached the trash. The result describes those that have not.
    stalled_deletions = await requests.await_arrivals(session.metadata, topic or "", topic_id)
    # Erasures that an earlier run has left unfinished are followed together with the new ones.
    known_requests = await requests.list_requests(session.metadata, topic or "")
    unfinished = [
        entry
        for entry in known_requests
        if entry.HasField("erasure") and topic_id in (None, entry.topic_id)
    ]
    to_erase = requests.to_erase(await read_trash(session, topic or ""), topic_id)
    # Records between a partition's kept start and its log start are deleted, but not yet erased.
    has_kept_offsets = any(
        entry.recorded.kept_start_offset < entry.recorded.log_start_offset
        for entry in to_erase.starts
    )
    is_listed = to_erase.topics or to_erase.segments
    has_work = is_listed or has_kept_offsets or unfinished or stalled_deletions
    if (topic or topic_id) and not has_work:
        named = filter(None, [topic and f"the name {topic!r}", topic_id and f"the id {topic_id}"])
        raise RemoteResourceNotFoundError(
            f"nothing of this cluster in the trash has {' and '.join(named)}, so nothing was "
            "erased; see `aquifer trash list`"
        )
    if is_listed and not yes:
        records = counted(sum(row.offsets for row in to_erase.segments), "deleted record")
        question = (
            f"Erase {counted(len(to_erase.topics), 'deleted topic')}, and {records}, for good?"
        )
        confirm(question, _tables(to_erase, by_partition=False))
    submitted = await requests.erase_records(session, to_erase, is_by_id=bool(topic_id))
    erased_topics = await requests.erase_topics(session.metadata, to_erase.topics, topic or "")
    finished = await requests.follow(session, [*unfinished, *submitted])
    segments = sum(each.erasure.segments for each in finished)
    stored_bytes = sum(each.erasure.stored_bytes for each in finished)
    errors = [failure for each in finished for failure in each.failures]
    if stalled_deletions and not errors:
        errors.append(f"the erasure lacks {stalled_deletions}, and repeat")
    # A row without segments stands for deleted records inside a segment that a topic still has.
    in_place = sum(row.offsets for row in to_erase.segments if not row.segments)
    texts = _erasure_texts(segments, stored_bytes, len(erased_topics), in_place)
    # If anything was erased, warn if the store itself keeps deleted objects.
    store_keeps_text = await kept_by_store(session) if texts else None
    if restored := set(to_erase.topics).difference(erased_topics):
        errors.append(
            f"{counted(len(restored), 'topic')}, such as {min(each.topic for each in restored)}, had "
            "been restored since the listing, and stayed whole; see `aquifer trash list`"
        )
    if not texts and not errors:
        texts.append("The trash is empty.")
    return Report(
        document={
            "topics": [
                {"topic": topic.topic, "topic_id": topic.topic_id} for topic in erased_topics
            ],
            "segments": segments,
            "stored_bytes": stored_bytes,
            "offsets_in_place": in_place,
            "kept_by_store": store_keeps_text,
        },
        body=stacked(*texts, *filter(None, [store_keeps_text])),
        exit_code=int(bool(errors)),
        errors=errors,
    )


def _erasure_texts(segments: int, stored_bytes: int, topic_count: int, in_place: int) -> list[str]:
    """Returns a sentence for each kind of thing that was erased.

    `in_place` counts the deleted records inside segments that topics still have.
    """
    texts = []
    if segments:
        texts.append(f"Erased {counted(segments, 'segment')} with {as_bytes(stored_bytes)}.")
    if topic_count:
        count = counted(topic_count, "deleted topic")
        texts.append(f"Managers and brokers now erase the records of {count}.")
    if in_place:
        texts.append(
            f"{counted(in_place, 'deleted record')} in segments that topics still have can no longer be restored."
            " They leave the bucket when those segments are rewritten or deleted."
        )
    return texts


def _tables(trash: Trash, *, by_partition: bool) -> RenderableType:
    """Renders the deleted topics, and the deleted records by partition or by topic."""
    segments = trash.segments if by_partition else trash.segments_by_topic
    columns = [*_NAMED, *((PARTITION, *_RANGE) if by_partition else ()), *_SEGMENTS]
    if not all(row.is_own for row in segments):
        columns.append(_OWN)
    topics = [
        asdict(topic) | {"total_bytes": topic.stored_bytes + topic.disk_bytes}
        for topic in trash.topics
    ]
    records = table("Deleted records", columns, list(map(asdict, segments)))
    return stacked(table("Deleted topics", _TOPICS, topics), records)


async def _restore_topic(
    session: Session, snapshot: Snapshot, deleted: DeletedTopic, *, replace: bool
) -> Report:
    """Restores a deleted topic and audits it. The report fails if any records are missing.

    With `replace`, a live topic that has taken the name is deleted.
    """
    restored = await deleted_topic.restore_topic(session, deleted, replace=replace)
    row = asdict(deleted) | {"configs": documents.topic(restored)["configs"]}
    shown = {column.key: row[column.key] for column in _SHAPE} | {"configs": row["configs"]}
    body = details("Restored", (*_SHAPE, Column(key="configs", header="SETTINGS")), shown)
    notice = deleted_topic.resume_notice(snapshot, restored)
    report = with_notices(Report(document=shown, body=body), [notice] if notice else [])
    report = await _with_restore_audit(session, report, deleted.topic, deleted.topic_id)
    losses = deleted_topic.find_losses(session, restored.topic_id)
    return _with_problems(report, restored.name, [each async for each in losses])


def _with_problems(report: Report, topic: str, causes: list[str]) -> Report:
    """Returns `report`, with an error for each of `causes` and exit code 1 if there are any."""
    errors = [*report.errors, *(f"{topic} is restored, but {cause}" for cause in causes)]
    return dataclasses.replace(report, exit_code=1, errors=errors) if causes else report


async def _with_restore_audit(
    session: Session, report: Report, topic: str, topic_id: str
) -> Report:
    """Audits a restored topic, and returns `report` with the findings.

    A partition without a leader cannot be audited, so its records count as missing.
    """
    findings, unserved = await deleted_topic.audit_once_served(session, topic, topic_id)
    causes = []
    if unserved:
        causes.append(
            f"{counted(len(unserved), 'partition')} of it, such as {unserved[0]}, cannot be read,"
            " so records may be missing; `aquifer status` names the brokers to start, and then reports any loss"
        )
    if any(each.code == FindingCode.CHECK_FAILED for each in findings):
        causes.append("it could not be audited, so records may be missing; run `aquifer status`")
    return with_audit(_with_problems(report, topic, causes), findings)


async def _restore_records(
    session: Session,
    topic: str,
    topic_id: str | None,
    new_name: str,
    reasons: list[TrashReason] | None,
) -> Report:
    """Restores a topic's deleted records as a new topic `new_name`, and reports each partition.

    `reasons` selects segments as in `requests.restore_records`. On broker nodes, the new topic is
    audited. Records of Apache Kafka are served only by its read replicas.
    """
    with stages() as progress:
        request = await requests.restore_records(
            session, topic, topic_id, new_name=new_name, reasons=reasons, progress=progress
        )
    target, failures = request.restore.target, list(request.failures)
    keys, partitions = [column.key for column in _RESTORED], request.restore.partitions
    # A partition's message has no `gaps` field, so that column starts as an empty list.
    rows = {each.partition: {key: getattr(each, key, []) for key in keys} for each in partitions}
    for gap in request.restore.gaps:
        rows[gap.partition]["gaps"].append(offsets_text(range(gap.start_offset, gap.end_offset)))
    errors = [f"not restored: {failure}" for failure in failures[:_MAX_FAILURES]]
    if not rows and not errors:
        errors = ["nothing was restored; see `aquifer trash list`"]
    report = Report(
        document={
            "topic": new_name,
            "topic_id": target.topic_id,
            "kafka_cluster_id": target.kafka_cluster_id or None,
            "partitions": list(rows.values()),
            "failures": failures,
        },
        body=table(f"Restored as {new_name}", _RESTORED, list(rows.values())),
        exit_code=int(bool(errors)),
        errors=errors,
    )
    if not rows:
        return report
    if target.kafka_cluster_id:
        notice = (
            f"Read replicas of Apache Kafka cluster {target.kafka_cluster_id} serve {new_name}, "
            "unless Kafka tiers a topic of that name."
        )
        return with_notices(report, [notice])
    notice = (
        f"{new_name} keeps its records until you run "
        f"`aquifer topics delete {shell_arguments(new_name)}`. Its expiration is paused; for a "
        "retention, set one and run "
        f"`aquifer metadata confirm --topic={shell_word(new_name)} --apply`."
    )
    return await _with_restore_audit(
        session, with_notices(report, [notice]), new_name, target.topic_id
    )
