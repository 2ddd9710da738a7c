"""`aquifer metadata`: recovery from the object store, and migration to and from Kafka's metadata topic."""

import time
from collections import Counter
from collections.abc import Container, Sequence
from dataclasses import asdict
from typing import Annotated

import typer
from aquifer_core.cluster_metadata.gaps import offsets_text
from aquifer_core.cluster_metadata.metadata_topic import TopicState, state_of
from aquifer_core.health.findings import Finding
from aquifer_core.text.amounts import as_bytes
from aquifer_rpc.request_context import despite_outdated_database
from rich.progress import Progress

from aquifer_admin.cluster.lookup import in_parallel, read_snapshot, topic_in
from aquifer_admin.commands import metadata_topic
from aquifer_admin.health.audit import audit_database
from aquifer_admin.metadata_topic.state import read_topic_in_use, set_state
from aquifer_admin.output.documents import Document
from aquifer_admin.output.values import as_time
from aquifer_admin.recovery import expiration
from aquifer_admin.recovery.cluster_restore import (
    ClusterRestore,
    describe_recovery,
    plan_own_restore,
)
from aquifer_admin.recovery.database import complete_segment_rebuild
from aquifer_admin.recovery.journal.rebuild import RebuiltJournal, rebuild_journal
from aquifer_admin.recovery.journal.tiered import Segment
from aquifer_admin.recovery.ownership import Ownership
from aquifer_admin.recovery.rebuild_plan import (
    Action,
    PartitionKey,
    PlannedSegment,
    by_partition,
    find_gaps,
)
from aquifer_admin.recovery.rebuilding import Holdings, apply, plan, read_holdings
from aquifer_admin.services.connection import Role, Session
from aquifer_admin.terminal.bounds import MAX_INT32
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.findings import finding_documents, finding_lines
from aquifer_admin.terminal.render import Column, Report, details, progress_by_count, stacked, table

app = typer.Typer(
    help="Rebuild remote segment metadata, or move it to and from Kafka's metadata topic.",
    no_args_is_help=True,
)
metadata_topic.add_to(app)

_PARTITION = (
    Column(key="topic", header="TOPIC"),
    Column(key="topic_id", header="TOPIC ID"),
    Column(key="partition", header="PARTITION", justify="right"),
    Column(key="start_offset", header="START", justify="right"),
    Column(key="end_offset", header="END", justify="right"),
    Column(key="add", header="ADD", justify="right"),
    Column(key="finish", header="FINISH", justify="right"),
    Column(key="known", header="KNOWN", justify="right"),
    Column(key="superseded", header="SUPERSEDED", justify="right"),
    Column(key="add_bytes", header="BYTES TO ADD", show=as_bytes, justify="right"),
    Column(key="past_retention", header="PAST RETENTION", justify="right", bad=bool),
    Column(key="gaps", header="GAPS", wraps=True, bad=bool),
)
_JOURNAL = (
    *_PARTITION[:4],
    Column(key="untiered_from", header="UNTIERED FROM", justify="right"),
    Column(key="reordered_from", header="REORDERED FROM", justify="right"),
    Column(key="next_offset", header="NEXT", justify="right"),
    Column(key="left_out", header="LEFT OUT", justify="right"),
    Column(key="open_transactions", header="OPEN TRANSACTIONS", justify="right", bad=bool),
    _PARTITION[-1],
)
_DAMAGE = (Column(key="error", header="ERROR", wraps=True, bad=bool),)
_DAMAGE_CAPTION = "Restore the objects and repeat before you start a broker, or go on and accept the loss with `aquifer scrub --accept-loss`."
_CLUSTER = (
    Column(key="cluster_id", header="CLUSTER ID"),
    Column(key="source", header="SETTINGS FROM"),
    Column(key="manifest_written_ms", header="MANIFEST WRITTEN", show=as_time),
    Column(key="corrupt_manifests", header="CORRUPT MANIFESTS", bad=bool),
    Column(key="brokers", header="BROKERS"),
    Column(key="topics", header="TOPICS"),
    Column(key="dropped_topics", header="DELETED SINCE THE BACKUP"),
    Column(key="group_offsets", header="GROUP OFFSETS"),
    Column(key="read_only", header="READ-ONLY STORE"),
)
_OTHER = (*_PARTITION[:2], Column(key="ownership", header="OWNERSHIP"))
_OTHER_CAPTION = "Not recovered, except an unproven topic whose log is on a broker."
_EXPIRING = (
    Column(key="topic", header="TOPIC"),
    Column(key="partition", header="PARTITION", justify="right"),
    Column(key="retention_ms", header="RETENTION.MS", justify="right"),
    Column(key="retention_bytes", header="RETENTION.BYTES", justify="right"),
    Column(key="segments", header="SEGMENTS", justify="right", bad=bool),
    Column(key="bytes", header="BYTES", show=as_bytes, justify="right"),
    Column(key="end_offset", header="THROUGH OFFSET", justify="right"),
    Column(key="error", header="ERROR", wraps=True, bad=bool),
)
_DEFAULT_RETENTION_MS = 7 * 86_400_000
_REFUSED = (
    Column(key="segment_id", header="SEGMENT ID"),
    Column(key="error", header="ERROR", wraps=True, bad=bool),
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
) -> Report:
    """Restore a lost or outdated database from the object store: segments, topics, settings, group offsets and the journal.

    Stop brokers and managers first; while brokers are running, only segments are added. Expiration stays paused until
    `aquifer metadata confirm`. May be repeated. Exit code 1 if an object is corrupt, a segment is rejected or a coordinated
    partition has a gap; the rest is restored.
    Refused while the cluster runs on another database; other clusters' topics are left alone. A cluster that used the metadata topic continues on PostgreSQL.
    """
    metadata, storage = session.peer(Role.METADATA), session.peer(Role.STORAGE)
    segments_only = segments_only or topic is not None
    if segments_only and (cluster_id or brokers):
        raise typer.BadParameter(
            "--cluster-id and --broker cannot be combined with --topic or --segments-only"
        )
    state = await describe_recovery(metadata)
    offline = state is not None and not state.live_brokers
    with despite_outdated_database(), progress_by_count() as progress:
        replaced = await read_topic_in_use(metadata) if offline and not segments_only else None
        holdings = await read_holdings(storage, topic, progress)
        segments, restore = holdings.segments, None
        if state is not None and not segments_only:
            current_id = "" if offline else state.cluster_id
            restore = await plan_own_restore(
                session,
                holdings,
                current_id=current_id,
                wanted_id=cluster_id,
                brokers=brokers or (),
            )
        ownership = restore.ownership if restore else {}
        if state is not None and restore is not None:
            segments = restore.without_foreign(segments)
            if not (offline or brokers or state.outdated or restore.result.source == "manifest"):
                restore = None
            elif write:
                await restore.require_stopped(session)
        if write and replaced is not None:
            await set_state(metadata, replaced, state_of(replaced), TopicState.RETIRED)
            replaced = None
        planned = await plan(metadata, segments, offline=offline, replaces_topic=bool(replaced))
        # Segments first: a broker that starts with some of them missing would raise its log start offset.
        refused = await apply(metadata, planned, progress) if write else {}
        if write and restore is not None:
            await restore.take_over(session)
            if refused:
                # The restore may have cancelled the partition deletion that rejected them.
                again = await plan(metadata, segments, offline=offline)
                refused = await apply(metadata, again, progress)
        if write and topic is None and not (restore and restore.result.version):
            await complete_segment_rebuild(metadata)
        journal = await _rebuild_journal(session, restore, planned, refused, progress)
        findings = await audit_database(metadata, topic or "") if write else []
    return _report(
        holdings,
        planned,
        refused,
        restore,
        ownership,
        journal=journal,
        findings=findings,
        applied=write,
    )


async def _rebuild_journal(
    session: Session,
    restore: ClusterRestore | None,
    planned: dict[PartitionKey, list[PlannedSegment]],
    refused: Container[str],
    progress: Progress,
) -> RebuiltJournal | None:
    if restore is None or not restore.options.restores_journal:
        return None
    metadata, storage = session.peer(Role.METADATA), session.peer(Role.STORAGE)

    async def list_again(topic: str) -> list[Segment]:
        stored = (await read_holdings(storage, topic, progress)).segments
        again = await plan(
            metadata, restore.without_foreign(stored), offline=True, replaces_topic=True
        )
        return _recorded(
            again, await apply(metadata, again, progress) if restore.result.version else ()
        )

    return await rebuild_journal(
        session, restore, _recorded(planned, refused), list_again, progress
    )


def _recorded(
    planned: dict[PartitionKey, list[PlannedSegment]], refused: Container[str]
) -> list[Segment]:
    return [
        each.metadata
        for segments in planned.values()
        for each in segments
        if each.action is not Action.SUPERSEDED and each.metadata.segment_id.id not in refused
    ]


@command(app, "confirm")
async def confirm(
    session: Session,
    topic: Annotated[str | None, typer.Option("--topic", help="Only this topic.")] = None,
    write: Annotated[
        bool, typer.Option("--apply", help="Resume expiration. The default is a dry run.")
    ] = False,
) -> Report:
    """Show what retention would delete from recovered topics; with --apply, let it.

    Brokers and managers must be running. A topic that cannot be previewed stays paused, and the exit code is 1.
    """
    snapshot = await read_snapshot(session.peer(Role.METADATA))
    named = snapshot.topics if topic is None else [topic_in(snapshot, topic)]
    paused = [each for each in named if expiration.is_paused(each)]
    rows = await in_parallel(
        expiration.preview(session, snapshot, each, partition)
        for each in paused
        for partition in each.partitions
    )
    failed = {row["topic"] for row in rows if row["error"]}
    resumed = [each.name for each in paused if write and each.name not in failed]
    for name in resumed:
        await expiration.resume(session, name)
    if not paused:
        summary = "No topic has expiration paused."
    elif write:
        summary = f"Expiration resumed for {len(resumed)} of {len(paused)} topics."
    else:
        summary = "Expiration is still paused. Correct retention with `aquifer topics alter`, then repeat with --apply."
    return Report(
        document={"ok": not failed, "applied": write, "resumed": resumed, "partitions": rows},
        body=stacked(table("Retention deletes", _EXPIRING, rows), summary),
        exit_code=int(bool(failed)),
    )


def _report(
    holdings: Holdings,
    planned: dict[PartitionKey, list[PlannedSegment]],
    refused: dict[str, str],
    restore: ClusterRestore | None,
    ownership: dict[str, Ownership],
    *,
    journal: RebuiltJournal | None,
    findings: Sequence[Finding],
    applied: bool,
) -> Report:
    rows = [_partition_row(key, segments, restore) for key, segments in planned.items()]
    totals = Counter(str(each.action) for segments in planned.values() for each in segments)
    refusals = [{"segment_id": segment_id, "error": text} for segment_id, text in refused.items()]
    damage = [{"error": each} for each in journal.damage] if journal else []
    failed = bool(refusals or holdings.damage or damage or (restore and restore.corrupt))
    failed |= any(each.is_error for each in findings)
    cluster = None if restore is None else _cluster_row(restore)
    others = [
        {"topic": name, "topic_id": topic_id, "ownership": str(ownership[topic_id])}
        for name, topic_id in sorted({key[:2] for key in by_partition(holdings.segments)})
        if ownership.get(topic_id, Ownership.OWN) is not Ownership.OWN
    ]
    document: Document = {
        "ok": not failed,
        "applied": applied,
        "stored_segments": len(holdings.segments),
        **{str(action): totals[action] for action in Action},
        "damage": holdings.damage,
        "refused": refusals,
        "partitions": rows,
        "other_topics": others,
        "cluster": cluster,
        "journal": journal and asdict(journal),
        "findings": finding_documents(findings),
    }
    title = "Rebuilt" if applied else "To rebuild; nothing is written without --apply"
    body = stacked(
        table(title, _PARTITION, rows, caption=holdings.damage),
        *([table("Coordinated partitions", _JOURNAL, journal.partitions)] if journal else []),
        *(
            [table("Damage to the journal", _DAMAGE, damage, caption=_DAMAGE_CAPTION)]
            if damage
            else []
        ),
        *([table("Refused", _REFUSED, refusals)] if refusals else []),
        *([table("Other topics", _OTHER, others, caption=_OTHER_CAPTION)] if others else []),
        *([details("Cluster", _CLUSTER, cluster)] if cluster else []),
        *finding_lines(findings),
        _next_step(restore, applied=applied),
    )
    return Report(document=document, body=body, exit_code=int(failed))


def _next_step(restore: ClusterRestore | None, *, applied: bool) -> str:
    if restore is None:
        return "Segments only. Topics are restored when no broker is running and neither --topic nor --segments-only is given."
    if not (restore.result.brokers or restore.options.restores_journal):
        return "No broker is known. To recover topics from broker disks, name every broker with --broker."
    if not applied:
        return "Check that BROKERS lists every broker that has a disk (override with --broker), then repeat with --apply."
    services = "managers, the coordinators" if restore.options.restores_journal else "managers"
    brokers = "all of these brokers" if restore.result.brokers else "the brokers"
    return f"Start the {services} and {brokers}. Groups resume at the restored offsets, so even exactly-once applications repeat later work. Expiration is paused until `aquifer metadata confirm --apply`. Any ACLs and SCRAM users are suspended until `aquifer access confirm --apply`."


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
        "group_offsets": result.group_offsets,
        "read_only": restore.read_only,
    }


def _past_retention(topic_id: str, segments: list[PlannedSegment], restore: ClusterRestore) -> int:
    """Counts segments older than `retention.ms`. An estimate: the brokers' defaults are not known yet."""
    if restore.ownership.get(topic_id) is Ownership.UNPROVEN:
        return 0
    retention_ms = restore.result.retention_ms.get(topic_id, _DEFAULT_RETENTION_MS)
    cutoff_ms = time.time() * 1000 - retention_ms
    return sum(
        retention_ms >= 0 and each.metadata.max_timestamp_ms < cutoff_ms for each in segments
    )


def _partition_row(
    key: PartitionKey, segments: list[PlannedSegment], restore: ClusterRestore | None
) -> Document:
    topic, topic_id, partition = key
    counts = Counter(str(each.action) for each in segments)
    return {
        "topic": topic,
        "topic_id": topic_id,
        "partition": partition,
        "start_offset": min(each.metadata.start_offset for each in segments),
        "end_offset": max(each.metadata.end_offset for each in segments),
        **{str(action): counts[action] for action in Action},
        "add_bytes": sum(
            each.metadata.segment_size_bytes for each in segments if each.action is Action.ADD
        ),
        "past_retention": restore and _past_retention(topic_id, segments, restore),
        "gaps": list(map(offsets_text, find_gaps(segments))),
    }
