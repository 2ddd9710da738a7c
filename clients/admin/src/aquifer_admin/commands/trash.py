"""`aquifer trash`: list, restore and erase deleted topics and segments."""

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
        # An unfinished restore of another topic's records.
        names = {row.topic_id: row.topic for row in (await read_trash(session)).segments}
        earlier = await requests.list_requests(session.metadata, with_finished=True)
        source = (names | {e.topic_id: e.topic for e in earlier}).get(deleted.restored_from, topic)
        return await _restore_records(session, source, deleted.restored_from, topic, [])
    confirm_loss(deleted_topic.crowding_text(snapshot, deleted), yes=yes)
    newer = [live for live in snapshot.topics if live.name == topic]
    if replace:
        for live in newer:
            confirm_loss((await loss_by_deletion(session, snapshot, live)).text, yes=yes)
    was_reused = any(other.deleted_ms > deleted.deleted_ms for other in trash.topics)
    has_namesake = replace if newer else was_reused
    idle = await deleted_topic.check_groups(session, snapshot, topic) if has_namesake else []
    report = await _restore_topic(session, snapshot, deleted, replace=replace)
    notice = (
        f"{counted(len(idle), 'group')} without members, such as "
        f"{shortened(min(idle, default=''))!r}, had offsets in the replaced topic. Restart any "
        "consumer that assigns its own partitions, or it goes on at its position there."
    )
    return with_notices(report, [notice] if idle else [])


@command(app, "empty")
async def empty(
    session: Session, topic: AnyTopic = None, topic_id: TopicIdOption = None, yes: YesOption = False
) -> Report:
    """Erase deleted topics and segments now. That cannot be undone."""
    await session.metadata.snapshot()  # refuses a read replica
    late = await requests.await_arrivals(session.metadata, topic or "", topic_id)
    known = await requests.list_requests(session.metadata, topic or "")
    unfinished = [e for e in known if e.HasField("erasure") and topic_id in (None, e.topic_id)]
    chosen = requests.to_erase(await read_trash(session, topic or ""), topic_id)
    is_owed = any(e.recorded.kept_start_offset < e.recorded.log_start_offset for e in chosen.starts)
    is_listed = chosen.topics or chosen.segments
    if (topic or topic_id) and not (is_listed or is_owed or unfinished or late):
        named = filter(None, [topic and f"the name {topic!r}", topic_id and f"the id {topic_id}"])
        raise RemoteResourceNotFoundError(
            f"nothing of this cluster in the trash has {' and '.join(named)}, so nothing was "
            "erased; see `aquifer trash list`"
        )
    if is_listed and not yes:
        records = counted(sum(row.offsets for row in chosen.segments), "deleted record")
        question = f"Erase {counted(len(chosen.topics), 'deleted topic')}, and {records}, for good?"
        confirm(question, _tables(chosen, by_partition=False))
    submitted = await requests.erase_records(session, chosen, is_by_id=bool(topic_id))
    topics = await requests.erase_topics(session.metadata, chosen.topics, topic or "")
    done = await requests.follow(session, [*unfinished, *submitted])
    segments = sum(each.erasure.segments for each in done)
    stored_bytes = sum(each.erasure.stored_bytes for each in done)
    errors = [failure for each in done for failure in each.failures]
    if late and not errors:
        errors.append(f"the erasure lacks {late}, and repeat")
    texts = []
    if segments:
        texts.append(f"Erased {counted(segments, 'segment')} with {as_bytes(stored_bytes)}.")
    if topics:
        count = counted(len(topics), "deleted topic")
        texts.append(f"Managers and brokers now erase the records of {count}.")
    if in_place := sum(row.offsets for row in chosen.segments if not row.segments):
        texts.append(
            f"{counted(in_place, 'deleted record')} in segments that topics still have can no longer be restored."
            " They leave the bucket when those segments are rewritten or deleted."
        )
    kept = await kept_by_store(session) if texts else None
    if spared := set(chosen.topics).difference(topics):
        errors.append(
            f"{counted(len(spared), 'topic')}, such as {min(each.topic for each in spared)}, had "
            "been restored since the listing, and stayed whole; see `aquifer trash list`"
        )
    if not texts and not errors:
        texts.append("The trash is empty.")
    return Report(
        document={
            "topics": [{"topic": topic.topic, "topic_id": topic.topic_id} for topic in topics],
            "segments": segments,
            "stored_bytes": stored_bytes,
            "offsets_in_place": in_place,
            "kept_by_store": kept,
        },
        body=stacked(*texts, *filter(None, [kept])),
        exit_code=int(bool(errors)),
        errors=errors,
    )


def _tables(trash: Trash, *, by_partition: bool) -> RenderableType:
    segments = trash.segments if by_partition else trash.segments_by_topic
    columns = [*_NAMED, *((PARTITION, *_RANGE) if by_partition else ()), *_SEGMENTS]
    if not all(row.is_own for row in segments):
        columns.append(_OWN)
    topics = [asdict(e) | {"total_bytes": e.stored_bytes + e.disk_bytes} for e in trash.topics]
    records = table("Deleted records", columns, list(map(asdict, segments)))
    return stacked(table("Deleted topics", _TOPICS, topics), records)


async def _restore_topic(
    session: Session, snapshot: Snapshot, deleted: DeletedTopic, *, replace: bool
) -> Report:
    made = await deleted_topic.restore_topic(session, deleted, replace=replace)
    row = asdict(deleted) | {"configs": documents.topic(made)["configs"]}
    shown = {column.key: row[column.key] for column in _SHAPE} | {"configs": row["configs"]}
    body = details("Restored", (*_SHAPE, Column(key="configs", header="SETTINGS")), shown)
    notice = deleted_topic.resume_notice(snapshot, made)
    report = with_notices(Report(document=shown, body=body), [notice] if notice else [])
    report = await _checked(session, report, deleted.topic, deleted.topic_id)
    losses = deleted_topic.find_losses(session, made.topic_id)
    return _failed(report, made.name, [each async for each in losses])


def _failed(report: Report, topic: str, causes: list[str]) -> Report:
    errors = [*report.errors, *(f"{topic} is restored, but {cause}" for cause in causes)]
    return dataclasses.replace(report, exit_code=1, errors=errors) if causes else report


async def _checked(session: Session, report: Report, topic: str, topic_id: str) -> Report:
    """Adds the audit of a restored topic. A partition without a leader cannot be audited, and its
    records count as missing.
    """
    findings, waiting = await deleted_topic.audit_once_served(session, topic, topic_id)
    causes = []
    if waiting:
        causes.append(
            f"{counted(len(waiting), 'partition')} of it, such as {waiting[0]}, cannot be read,"
            " so records may be missing; `aquifer status` names the brokers to start, and then reports any loss"
        )
    if any(each.code == FindingCode.CHECK_FAILED for each in findings):
        causes.append("it could not be audited, so records may be missing; run `aquifer status`")
    return with_audit(_failed(report, topic, causes), findings)


async def _restore_records(
    session: Session, topic: str, topic_id: str | None, new_name: str, reasons: list[TrashReason]
) -> Report:
    with stages() as progress:
        request = await requests.restore_records(
            session, topic, topic_id, new_name=new_name, reasons=reasons, progress=progress
        )
    done, failures = request.restore.target, list(request.failures)
    keys, partitions = [column.key for column in _RESTORED], request.restore.partitions
    rows = {each.partition: {key: getattr(each, key, []) for key in keys} for each in partitions}
    for gap in request.restore.gaps:
        rows[gap.partition]["gaps"].append(offsets_text(range(gap.start_offset, gap.end_offset)))
    errors = [f"not restored: {failure}" for failure in failures[:_MAX_FAILURES]]
    report = Report(
        document={
            "topic": new_name,
            "topic_id": done.topic_id,
            "kafka_cluster_id": done.kafka_cluster_id or None,
            "partitions": list(rows.values()),
            "failures": failures,
        },
        body=table(f"Restored as {new_name}", _RESTORED, list(rows.values())),
        exit_code=int(bool(errors) or not rows),
        errors=errors or ([] if rows else ["nothing was restored; see `aquifer trash list`"]),
    )
    if not rows:
        return report
    if done.kafka_cluster_id:
        notice = (
            f"Read replicas of Apache Kafka cluster {done.kafka_cluster_id} serve {new_name}, "
            "unless Kafka tiers a topic of that name."
        )
        return with_notices(report, [notice])
    notice = (
        f"{new_name} keeps its records until you run "
        f"`aquifer topics delete {shell_arguments(new_name)}`. Its expiration is paused; for a "
        "retention, set one and run "
        f"`aquifer metadata confirm --topic={shell_word(new_name)} --apply`."
    )
    return await _checked(session, with_notices(report, [notice]), new_name, done.topic_id)
