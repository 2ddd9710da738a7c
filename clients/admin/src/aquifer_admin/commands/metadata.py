"""`aquifer metadata`: recovery from the object store, and migration to and from Kafka's metadata topic."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from functools import partial
from typing import Annotated

import typer
from aquifer_client.rebuild.plan import Action, PlannedSegment, find_gaps
from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.text.amounts import as_bytes

from aquifer_admin.commands import metadata_topic
from aquifer_admin.commands.metadata_topic import REFUSED_COLUMNS
from aquifer_admin.output.documents import Document
from aquifer_admin.output.values import as_time
from aquifer_admin.recovery import expiration, procedure
from aquifer_admin.recovery.clients import Clients
from aquifer_admin.recovery.cluster_restore import ClusterRestore
from aquifer_admin.recovery.rebuild_plan import PartitionKey
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.bounds import MAX_INT32
from aquifer_admin.terminal.columns import END, ERROR, PARTITION, START, TOPIC, TOPIC_ID
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.findings import finding_documents, finding_lines
from aquifer_admin.terminal.prompts import YesOption, confirm_loss
from aquifer_admin.terminal.render import Column, Report, details, stacked, stages, table

app = typer.Typer(
    help="Rebuild remote segment metadata, or move it to and from Kafka's metadata topic.",
    no_args_is_help=True,
)
metadata_topic.add_to(app)

_GAPS = Column(key="gaps", header="GAPS", wraps=True, bad=bool)
_IDENTITY = (TOPIC, TOPIC_ID, PARTITION)
_PARTITION = (
    *_IDENTITY,
    START,
    END,
    Column(key="add", header="ADD", justify="right"),
    Column(key="finish", header="FINISH", justify="right"),
    Column(key="known", header="KNOWN", justify="right"),
    Column(key="superseded", header="SUPERSEDED", justify="right"),
    Column(key="retire", header="RETIRE", justify="right"),
    Column(key="incomplete", header="INCOMPLETE", justify="right", bad=bool),
    Column(key="add_bytes", header="BYTES TO ADD", show=as_bytes, justify="right"),
    Column(key="past_retention", header="PAST RETENTION", justify="right", bad=bool),
    _GAPS,
)
_JOURNAL = (
    *_IDENTITY,
    START,
    Column(key="untiered_from", header="UNTIERED FROM", justify="right"),
    Column(key="reordered_from", header="REORDERED FROM", justify="right"),
    Column(key="next_offset", header="NEXT", justify="right"),
    Column(key="left_out", header="LEFT OUT", justify="right"),
    Column(key="open_transactions", header="OPEN TRANSACTIONS", justify="right", bad=bool),
    _GAPS,
)
_REACH = (
    TOPIC,
    PARTITION,
    Column(key="readable_until_offset", header="READABLE UNTIL", justify="right"),
    Column(key="readable_until_ms", header="ITS TIME", show=as_time),
    Column(key="newest_ms", header="NEWEST RECORD", show=as_time),
    _GAPS,
)
_UNUSED = (
    TOPIC,
    PARTITION,
    Column(key="offsets", header="OFFSETS"),
    Column(key="action", header="ACTION"),
    Column(key="cause", header="CAUSE", wraps=True, bad=bool),
)
_UNUSED_CAPTION = "What has not arrived may still do so; see docs/operate/lost-region.md."
_STALE = (TOPIC, PARTITION, Column(key="stale_files", header="WAL FILES", wraps=True))
_STALE_CAPTION = (
    "Their brokers appear to have failed before the commit, and they would undo later writes of "
    "their keys. To append them anyway, repeat with --keep-stale before you start a broker."
)
_OVERTAKEN = (
    TOPIC,
    PARTITION,
    Column(key="overtaken", header="OFFSETS", wraps=True),
    Column(key="overwriting", header="UNDO LATER WRITES", wraps=True, bad=bool),
)
_OVERTAKEN_CAPTION = (
    "They follow records that were written later, and may never have been acknowledged. They may "
    "also be those of a gap, which consumers get twice if its segment returns after brokers have "
    "run. Where they undo later writes, read them, and write or erase those keys again."
)
_DAMAGE = (ERROR,)
_DAMAGE_CAPTION = (
    "Restore the objects and repeat before you start a broker, or go on and accept the loss with "
    "`aquifer scrub --accept-loss TOPIC`."
)
_CLUSTER = (
    Column(key="cluster_id", header="CLUSTER ID"),
    Column(key="source", header="SETTINGS FROM"),
    Column(key="manifest_written_ms", header="MANIFEST WRITTEN", show=as_time),
    Column(key="corrupt_manifests", header="CORRUPT MANIFESTS", bad=bool),
    Column(key="brokers", header="BROKERS"),
    Column(key="topics", header="TOPICS"),
    Column(key="dropped_topics", header="DELETED SINCE THE BACKUP"),
    Column(key="trashed_topics", header="IN THE TRASH"),
    Column(key="group_offsets", header="GROUP OFFSETS"),
    Column(key="read_only", header="READ-ONLY STORE"),
)
_OTHER = (TOPIC, TOPIC_ID, Column(key="ownership", header="OWNERSHIP"))
_OTHER_CAPTION = "Not recovered, except an unproven topic whose log is on a broker."
_EXPIRING = (
    TOPIC,
    PARTITION,
    Column(key="retention_ms", header="RETENTION.MS", justify="right"),
    Column(key="retention_bytes", header="RETENTION.BYTES", justify="right"),
    Column(key="segments", header="SEGMENTS", justify="right", bad=bool),
    Column(key="bytes", header="BYTES", show=as_bytes, justify="right"),
    Column(key="end_offset", header="THROUGH OFFSET", justify="right"),
    ERROR,
)


@command(app, "rebuild")
async def rebuild(
    session: Session,
    *,
    topic: Annotated[
        str | None,
        typer.Option("--topic", help="Only topics with this name; implies --segments-only."),
    ] = None,
    write: Annotated[
        bool, typer.Option("--apply", help="Write the changes. The default is a dry run.")
    ] = False,
    segments_only: Annotated[
        bool, typer.Option("--segments-only", help="Restore no topics: for Apache Kafka clusters.")
    ] = False,
    cluster_id: Annotated[
        str | None,
        typer.Option("--cluster-id", help="The cluster to restore, if the store has several."),
    ] = None,
    brokers: Annotated[
        list[int] | None,
        typer.Option(
            "--broker",
            min=0,
            max=MAX_INT32,
            help="Id of a broker of the recovered cluster; repeat for each. Default: all known.",
        ),
    ] = None,
    keep_stale: Annotated[
        bool,
        typer.Option(
            "--keep-stale",
            help="Also append old batches that would undo later writes of their keys.",
        ),
    ] = False,
) -> Report:
    """Restore a lost or outdated database from the object store: segments, topics, settings, group
    offsets and the journal.

    Stop brokers and managers first; while brokers are running, only segments are added. Expiration
    stays paused until `aquifer metadata confirm`. May be repeated. Exit code 1 if an object is
    corrupt, a segment is rejected or lacks its data, or a coordinated partition has a gap; the rest
    is restored. Refused while the cluster runs on another database; other clusters' topics are left
    alone. A cluster that used the metadata topic continues on PostgreSQL.
    """
    clients = Clients.of(session)
    with stages() as progress:
        plan = await procedure.plan(
            clients,
            topic=topic,
            segments_only=segments_only,
            cluster_id=cluster_id,
            brokers=brokers or (),
            keep_stale=keep_stale,
            progress=progress,
        )
        run = procedure.apply if write else procedure.preview
        outcome = await run(clients, plan, progress)
    return _report(outcome, applied=write)


@command(app, "confirm", nodes_only=True)
async def confirm(
    session: Session,
    topic: Annotated[str | None, typer.Option("--topic", help="Only this topic.")] = None,
    write: Annotated[
        bool, typer.Option("--apply", help="Resume expiration. The default is a dry run.")
    ] = False,
    gives_up_late_files: Annotated[
        bool,
        typer.Option(
            "--give-up-late-files",
            help=(
                "With --apply, also let the WAL files go that have arrived after the rebuild, "
                "with the records that only they have."
            ),
        ),
    ] = False,
    yes: YesOption = False,
) -> Report:
    """Show what retention would delete from recovered topics; with --apply, let it.

    Brokers and managers must be running. A topic that cannot be previewed stays paused, and the exit code is 1.
    """
    if gives_up_late_files and (topic or not write):
        raise typer.BadParameter("--give-up-late-files needs --apply, and is about all topics")
    # `expiration.confirm` calls `ask` before it lets retention delete records.
    ask = None if yes else partial(confirm_loss, yes=False)
    if gives_up_late_files:
        confirm_loss("The records that only late WAL files have are deleted for good.", yes=yes)
    found = await expiration.confirm(session, topic, write=write, ask=ask)
    if gives_up_late_files:
        await session.metadata.give_up_late_wal_files()
    paused, resumed = found.paused, found.resumed
    rows = [asdict(partition) for partition in found.partitions]
    failed = any(partition.error for partition in found.partitions)
    if not paused:
        summary = "No topic has expiration paused."
    elif write:
        summary = f"Expiration resumed for {len(resumed)} of {len(paused)} topics."
    else:
        summary = (
            "Expiration is still paused. Correct retention with "
            "`aquifer topics alter TOPIC --set retention.ms=DURATION`, then repeat with --apply."
        )
        if found.frees_wal_files:
            summary += (
                " That also frees the WAL files and mirror objects that the rebuild has used."
            )
    if gives_up_late_files:
        summary += " The late WAL files are no longer kept."
    return Report(
        document={"ok": not failed, "applied": write, "resumed": resumed, "partitions": rows},
        body=stacked(table("Retention deletes", _EXPIRING, rows), summary),
        exit_code=int(failed),
    )


def _report(outcome: procedure.Outcome, *, applied: bool) -> Report:
    """Reports what a rebuild has restored, or would restore if it is not `applied`.

    The tables show the segments of each partition, the journal of the coordinated partitions, any
    problems, and the cluster's settings. Exits with 1 if anything was corrupt, refused, lost or
    overwritten.
    """
    holdings, planned, restore = outcome.plan.holdings, outcome.segments, outcome.restore
    refused, journal, findings = outcome.refused, outcome.journal, outcome.findings
    rows = [_partition_row(key, segments, restore) for key, segments in planned.items()]
    totals = Counter(str(segment.action) for segments in planned.values() for segment in segments)
    refusals = [{"segment_id": segment_id, "error": text} for segment_id, text in refused.items()]
    damage = [{"error": damage} for damage in journal.damage] if journal else []
    journal_rows = _journal_rows(outcome)
    reach = [asdict(row) | {"gaps": list(map(offsets_text, row.gaps))} for row in outcome.reach]
    unused = _unused_rows(outcome)
    # A stale batch is in a WAL file, but was probably never committed. The rebuild has either left
    # it out (`stale_files`), or appended it after records that were written later (`overtaken`).
    stale = [log for log in journal_rows if log["stale_files"]]
    overtaken = [log for log in journal_rows if log["overtaken"]]
    failed = not outcome.is_complete
    cluster = None if restore is None else _cluster_row(restore)
    others = [
        {"topic": name, "topic_id": topic_id, "ownership": str(ownership)}
        for name, topic_id, ownership in outcome.plan.other_topics
    ]
    journal_document = None
    if journal:
        journal_document = {
            "generation": journal.generation,
            "partitions": journal_rows,
            "damage": journal.damage,
        }
    document: Document = {
        "ok": not failed,
        "applied": applied,
        "stored_segments": holdings.segments.total,
        **{str(action): totals[action] for action in Action},
        "damage": holdings.damage,
        "refused": refusals,
        "partitions": rows,
        "reach": reach,
        "unused_segments": unused,
        "other_topics": others,
        "cluster": cluster,
        "journal": journal_document,
        "findings": finding_documents(findings),
    }
    title = "Rebuilt segments" if applied else "Segments to rebuild; --apply writes them"
    optional_tables = (
        ("Damage to the journal", _DAMAGE, damage, _DAMAGE_CAPTION),
        ("Stale batches left out", _STALE, stale, _STALE_CAPTION),
        ("Stale batches appended", _OVERTAKEN, overtaken, _OVERTAKEN_CAPTION),
        ("Unusable segments", _UNUSED, unused, _UNUSED_CAPTION),
        ("How far the store reaches", _REACH, reach, None),
        ("Refused", REFUSED_COLUMNS, refusals, None),
        ("Other topics", _OTHER, others, _OTHER_CAPTION),
    )
    body = stacked(
        table(title, _PARTITION, rows, caption=holdings.damage),
        *([table("Coordinated partitions", _JOURNAL, journal_rows)] if journal else []),
        *(
            table(name, columns, table_rows, caption=text)
            for name, columns, table_rows, text in optional_tables
            if table_rows
        ),
        *([details("Cluster", _CLUSTER, cluster)] if cluster else []),
        *finding_lines(findings),
        _next_step(restore, applied=applied),
    )
    return Report(document=document, body=body, exit_code=int(failed))


def _journal_rows(outcome: procedure.Outcome) -> list[Document]:
    """Returns a row for each partition of the rebuilt journal, with its offset ranges as text."""
    if not outcome.journal:
        return []
    rows = []
    for partition in outcome.journal.partitions:
        row = asdict(partition)
        for name in ("gaps", "overtaken", "overwriting"):
            row[name] = list(map(offsets_text, getattr(partition, name)))
        rows.append(row)
    return rows


def _unused_rows(outcome: procedure.Outcome) -> list[Document]:
    """Returns a row for each stored segment that is unreadable, lacks objects or came too late."""
    rows: list[Document] = []
    for key, segments in outcome.segments.items():
        rows += (
            _unused_row(key, segment)
            for segment in segments
            if segment.is_lacking or segment.stored.missing_keys or segment.action is Action.LATE
        )
    return rows


def _next_step(restore: ClusterRestore | None, *, applied: bool) -> str:
    """Tells the operator what to do after a rebuild. `restore` is None if it has only segments."""
    if restore is None:
        return (
            "Segments only. Topics are restored when no broker is running and neither --topic nor "
            "--segments-only is given."
        )
    if not (restore.result.brokers or restore.options.restores_journal):
        return "No broker is known. To recover topics from broker disks, name every broker with --broker."
    if not applied:
        return (
            "Check that BROKERS lists every broker that has a disk (override with --broker), then "
            "repeat with --apply."
        )
    services = "managers, the coordinators" if restore.options.restores_journal else "managers"
    brokers = "all of these brokers" if restore.result.brokers else "the brokers"
    trash_hint = (
        " A topic that was restored from the trash after the manifest is there again; repeat "
        "`aquifer trash restore TOPIC`."
    )
    return (
        f"Start the {services} and {brokers}. Groups resume at the manifest's offsets, and repeat "
        "any later work. Expiration is paused until `aquifer metadata confirm --apply`. Any ACLs "
        "and SCRAM users are suspended until `aquifer access confirm --apply`; the bucket has no "
        "SCRAM users, so create any missing ones "
        f"again.{trash_hint if restore.result.trashed_topics else ''}"
    )


def _cluster_row(restore: ClusterRestore) -> Document:
    result = restore.result
    return {
        "cluster_id": result.cluster_id or None,
        "source": result.source,
        "manifest_written_ms": restore.written_ms,
        "corrupt_manifests": restore.corrupt,
        "brokers": list(result.brokers),
        "topics": list(result.topics),
        "dropped_topics": list(result.dropped_topics),
        "trashed_topics": sorted(result.trashed_topics.values()),
        "group_offsets": result.group_offsets,
        "read_only": restore.read_only,
    }


def _unused_row(key: PartitionKey, segment: PlannedSegment) -> Document:
    """Returns the row of a stored segment that the rebuild cannot use, with the cause."""
    missing = list(segment.stored.missing_keys)
    if missing:
        cause = f"missing or of another size: {', '.join(missing)}"
    elif segment.action is Action.LATE:
        cause = (
            "it has arrived after its offsets were given to other records, and stays in the store"
        )
    else:
        cause = "it could return a key that compaction has erased"
    topic, _, partition = key
    return {
        "topic": topic,
        "partition": partition,
        "segment_id": segment.metadata.segment_id.id,
        "offsets": offsets_text(segment.offsets),
        "action": str(segment.action),
        "missing_keys": missing,
        "cause": cause,
    }


def _partition_row(
    key: PartitionKey, segments: Sequence[PlannedSegment], restore: ClusterRestore | None
) -> Document:
    """Summarizes a partition's stored segments: their offsets, their count by action, and gaps.

    `past_retention` is None if no topics are restored.
    """
    topic, topic_id, partition = key
    counts = Counter(str(segment.action) for segment in segments)
    return {
        "topic": topic,
        "topic_id": topic_id,
        "partition": partition,
        "start_offset": min(segment.metadata.start_offset for segment in segments),
        "end_offset": max(segment.metadata.end_offset for segment in segments),
        **{str(action): counts[action] for action in Action},
        "incomplete": sum(bool(segment.stored.missing_keys) for segment in segments),
        "add_bytes": sum(
            segment.metadata.segment_size_bytes
            for segment in segments
            if segment.action is Action.ADD
        ),
        "past_retention": restore and restore.past_retention(topic_id, segments),
        "gaps": list(map(offsets_text, find_gaps(segments))),
    }
