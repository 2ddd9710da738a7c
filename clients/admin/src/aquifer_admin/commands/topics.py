"""`aquifer topics`: list, describe, create, alter and delete topics.

A *view* gives the same access to the broker nodes' cluster and to an Apache Kafka cluster. Its
`kafka_cluster_id` is None for the broker nodes, and empty for segments that no cluster has claimed.
*Extents* are the measured sizes of topics.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Annotated

import typer
from aquifer_core.cluster_metadata.topology import (
    ConfigChange,
    ConfigOperation,
    NewTopic,
    TopicInfo,
    TopicResult,
)
from aquifer_core.config.declared import implied_of
from aquifer_core.config.linked import link_of
from aquifer_core.config.topic import (
    DISKLESS_ENABLE,
    DISKLESS_MODE,
    REMOTE_STORAGE_ENABLE,
    is_coordinated,
    may_have_placeholders,
)
from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    InvalidRequestError,
    RemoteResourceNotFoundError,
)
from aquifer_core.text.amounts import as_bytes
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.cluster.lookup import has_broker_nodes, is_expiration_paused
from aquifer_admin.costs.extents import Extents, PartitionExtents, TopicExtents, read_extents
from aquifer_admin.output import documents
from aquifer_admin.output.documents import Document
from aquifer_admin.output.kinds import Kind, kind_of
from aquifer_admin.output.values import as_configs
from aquifer_admin.recovery.deleted_topic import resume_notice
from aquifer_admin.recovery.returned_topic import audit_returned_topic
from aquifer_admin.services.connection import Session
from aquifer_admin.services.in_turn import in_turn
from aquifer_admin.terminal.bounds import MAX_INT32, MAX_REPLICAS
from aquifer_admin.terminal.columns import PARTITION, TOPIC, TOPIC_ID
from aquifer_admin.terminal.command import TopicIdOption, command
from aquifer_admin.terminal.findings import with_audit
from aquifer_admin.terminal.kafka_options import TopicArgument
from aquifer_admin.terminal.prompts import YesOption, confirm, confirm_loss, is_interactive
from aquifer_admin.terminal.render import (
    Column,
    Report,
    details,
    sentences,
    stacked,
    table,
    with_notices,
)
from aquifer_admin.terminal.units import topic_config_value
from aquifer_admin.topics.changes import Alteration, alter_topic, delete_topics
from aquifer_admin.topics.creation import create_topic
from aquifer_admin.trash.contents import hint_for
from aquifer_admin.trash.losses import change_text, deletion_texts
from aquifer_admin.views.cluster_view import ClusterView
from aquifer_admin.views.lookup import Clusters, find_view, read_clusters

app = typer.Typer(help="List, describe, create, change and delete topics.", no_args_is_help=True)

_SIZES = (
    Column(key="remote_segments", header="REMOTE SEGMENTS", justify="right"),
    Column(key="remote_bytes", header="REMOTE BYTES", show=as_bytes, justify="right"),
    Column(key="wal_bytes", header="WAL BYTES", show=as_bytes, justify="right"),
)
_TOPIC = (
    TOPIC,
    TOPIC_ID,
    Column(key="partition_count", header="PARTITIONS", justify="right"),
    Column(key="replication_factor", header="REPLICAS", justify="right"),
    Column(key="leaderless_partitions", header="LEADERLESS", justify="right", bad=bool),
    Column(key="topic_kind", header="KIND"),
)
_PARTITION = (
    PARTITION,
    Column(key="leader", header="LEADER", justify="right", bad=lambda leader: leader is None),
    Column(key="leader_epoch", header="EPOCH", justify="right"),
    Column(key="replicas", header="REPLICAS"),
    Column(key="isr", header="ISR"),
)
_LINK = Column(key="link", header="LINK")
_CLUSTER = Column(key="cluster_id", header="KAFKA CLUSTER")
_CONFIGS = Column(key="configs", header="SETTINGS", show=as_configs)
_OUTCOME = (TOPIC, TOPIC_ID)
_SHAPE = tuple(column for column in _TOPIC[2:] if column.key != "leaderless_partitions")
_OTHER_FORMS = "Other forms of --kind"
_KIND_CONFIGS = {
    Kind.COORDINATED: {DISKLESS_ENABLE: "true", DISKLESS_MODE: "coordinator"},
    Kind.TIERED: {REMOTE_STORAGE_ENABLE: "true"},
    Kind.LEADER_BASED: {DISKLESS_ENABLE: "true", DISKLESS_MODE: "leader"},
}

CheckOnly = Annotated[
    bool, typer.Option("--validate-only", help="Validate the request without changing anything.")
]


@command(app, "list", asks_kafka=True, on_read_replica=True)
async def list_topics(
    session: Session,
    sizes: Annotated[
        bool, typer.Option("--sizes", help="Count the bytes in remote segments and WAL files.")
    ] = False,
) -> Report:
    """List all topics."""
    clusters = await read_clusters(session, logs=False)
    # The view with the id "" has segments that no cluster has claimed. It is left out if there are
    # broker nodes, because a rebuild may have restored those segments for the broker nodes.
    has_nodes = has_broker_nodes(clusters.nodes.snapshot)
    views = (view for view in clusters.views if view.kafka_cluster_id != "" or not has_nodes)
    topics_with_views = [(topic, view) for view in views for topic in view.snapshot.topics]
    topics_with_views.sort(key=lambda pair: pair[0].name)
    rows = [_row(topic, view) for topic, view in topics_with_views]
    columns = [*_TOPIC, *_columns_in_use((_LINK, _CLUSTER), rows)]
    notices: Sequence[str] = clusters.notices
    if sizes:
        extents = await _read_sizes(session, clusters, None)
        by_id = {topic.topic_id: topic for topic in extents.topics}
        for (topic, _), row in zip(topics_with_views, rows, strict=True):
            if measured := by_id.get(row["topic_id"]):
                row.update(_topic_sizes(topic, measured))
        # The size columns replace the topic id, so that a row stays on one line.
        columns = [column for column in columns if column.key != "topic_id"]
        columns += _columns_in_use(_SIZES, rows)
        notices = extents.notices
    # The table needs every column in every row, so a missing field becomes None.
    blank = dict.fromkeys(column.key for column in columns)
    body = table(
        "Topics", columns, [blank | row for row in rows], caption=" ".join(notices) or None
    )
    return Report(document={"topics": rows} | _notices(notices), body=body)


@command(app, "describe", asks_kafka=True)
async def describe(
    session: Session, topic: TopicArgument, topic_id: TopicIdOption = None
) -> Report:
    """Show a topic's settings, leaders, remote data and records in WAL files."""
    found, view, clusters = await find_view(session, topic, topic_id)
    row, extents = _row(found, view), await _read_sizes(session, clusters, topic)
    measured = next(
        (candidate for candidate in extents.topics if candidate.topic_id == row["topic_id"]), None
    )
    if measured is None:
        raise RemoteResourceNotFoundError(
            f"topic {topic!r} has only unfinished segments; see `aquifer segments list {shell_arguments(topic)}`",
            reason=ErrorReason.TOPIC_NOT_FOUND,
        )
    row |= _topic_sizes(found, measured)
    columns = _columns_in_use((*_TOPIC, _LINK, _CLUSTER, *_SIZES, _CONFIGS), [row])
    if view.kafka_cluster_id is None and (implied := implied_of(found.configs)):
        row["implied_configs"] = implied
        columns.append(Column(key="implied_configs", header="IMPLIED", show=as_configs))
    size_columns = _columns_in_use(_SIZES, [row])
    # Without its settings, a topic is known only from Apache Kafka's reports, which have no ISR.
    unknown_fields = {} if view.knows_settings(found) else {"isr": None}
    partitions = [
        documents.topic_partition(partition)
        | _partition_sizes(partition_extents, size_columns)
        | unknown_fields
        for partition, partition_extents in zip(found.partitions, measured.partitions, strict=True)
    ]
    caption = " ".join(extents.notices) or None
    body = stacked(
        details("Topic", columns, row),
        table("Partitions", (*_PARTITION, *size_columns), partitions, caption=caption),
    )
    document = {"topic": {**row, "partitions": partitions}} | _notices(extents.notices)
    # For a link's copy, a notice says why the topic refuses writes.
    linked = link_of(found.configs)
    notices = [f"The {linked.refusal(found.name)}."] if linked else []
    return with_notices(Report(document=document, body=body), notices)


@command(app, "create", kafka_tool="kafka-topics.sh")
async def create(
    session: Session,
    topic: TopicArgument,
    *,
    kind: Annotated[
        Kind | None,
        typer.Option(
            "--kind",
            metavar="KIND",
            help=(
                "coordinated, tiered, classic or leader-based. Default: coordinated if all "
                "brokers are stateless, or else classic."
            ),
        ),
    ] = None,
    partitions: Annotated[
        int, typer.Option(min=-1, max=MAX_INT32, help="Partitions; -1: the cluster's default.")
    ] = -1,
    replication_factor: Annotated[
        int, typer.Option(min=-1, max=MAX_REPLICAS, help="Replicas; -1: the cluster's default.")
    ] = -1,
    config: Annotated[
        list[str] | None,
        typer.Option(
            "--config",
            metavar="KEY=VALUE",
            help="Topic setting, such as retention.ms=7d; repeatable.",
        ),
    ] = None,
    tiered: Annotated[
        bool, typer.Option("--tiered", help="Turns tiering on.", rich_help_panel=_OTHER_FORMS)
    ] = False,
    diskless: Annotated[
        bool,
        typer.Option(
            "--diskless",
            help="Makes the topic coordinated, unless a mode is given.",
            rich_help_panel=_OTHER_FORMS,
        ),
    ] = False,
    diskless_mode: Annotated[
        str | None,
        typer.Option(
            metavar="leader|coordinator",
            help=f"Sets {DISKLESS_MODE}.",
            rich_help_panel=_OTHER_FORMS,
        ),
    ] = None,
    topic_id: Annotated[
        str | None,
        typer.Option(
            metavar="ID",
            help="Reuse a topic id: restores a topic from the trash, or attaches rebuilt remote segments.",
        ),
    ] = None,
    validate_only: CheckOnly = False,
) -> Report:
    """Create a topic."""
    configs = dict(_pair("--config", text) for text in config or ())
    # `_imply` adds a config, and raises if `--config` has given it another value.
    if tiered:
        _imply(configs, "--tiered", REMOTE_STORAGE_ENABLE, "true")
    if diskless:
        _imply(configs, "--diskless", DISKLESS_ENABLE, "true")
    if diskless_mode is not None:
        _imply(configs, "--diskless-mode", DISKLESS_ENABLE, "true")
        _imply(configs, "--diskless-mode", DISKLESS_MODE, diskless_mode)
    if kind is not None:
        configs = _KIND_CONFIGS.get(kind, {}) | configs
        if topic_id is not None:
            raise typer.BadParameter("--kind contradicts --topic-id, whose topic keeps its kind")
        # The other options have overridden the kind's configs, and must not have changed the kind.
        wants_coordinated = kind is Kind.COORDINATED
        if kind_of(configs) is not kind or is_coordinated(configs) != wants_coordinated:
            raise typer.BadParameter(f"--kind {kind} contradicts another option; omit one")
    new = NewTopic(
        name=topic,
        num_partitions=partitions,
        replication_factor=replication_factor,
        configs=configs,
    )
    creation = await create_topic(session, new, topic_id, validate_only=validate_only, kind=kind)
    # A topic that reuses an id gets its old records back, so they are audited below.
    has_failed = bool(creation.result.reason)
    was_restored = topic_id is not None and not validate_only and not has_failed
    recovery_state = await session.metadata.describe_recovery() if was_restored else None
    report = _outcomes("Would be created" if validate_only else "Created", [creation.result])
    report = with_notices(
        report, [*creation.notices, *await _trash_notices(session, creation.result)]
    )
    if recovery_state is None or report.exit_code:
        return report
    # The audit fails the command only if records are lost. A broker or a manager that has yet to
    # start is no failure, because the topic has been created.
    return with_audit(report, await audit_returned_topic(session, topic, recovery_state))


@command(app, "delete", kafka_tool="kafka-topics.sh")
async def delete(
    session: Session,
    topics: Annotated[list[str], typer.Argument(metavar="TOPIC...", help="Names of topics.")],
    topic_id: TopicIdOption = None,
    yes: YesOption = False,
) -> Report:
    """Delete topics with their remote data. `aquifer trash restore` undoes that within the grace period."""
    if not yes:
        texts = await deletion_texts(session, topics) if is_interactive() else []
        confirm(
            f"Delete {', '.join(topics)} with all remote data?", sentences(texts) if texts else None
        )
    results = await delete_topics(session.metadata, topics, topic_id)
    return _outcomes("Deleted", [await _with_trash_hint(session, result) for result in results])


@command(app, "restore", hidden=True)
async def restore(
    _session: Session, topic: Annotated[str | None, typer.Argument(metavar="[TOPIC]")] = None
) -> Report:
    """Point to the command that restores a deleted topic."""
    raise InvalidRequestError(
        f"the command for that is `aquifer trash restore {shell_arguments(topic or 'TOPIC')}`"
    )


async def _with_trash_hint(session: Session, result: TopicResult) -> TopicResult:
    """Returns `result`, with a message about the trash if the topic was not found but is there."""
    if result.reason is ErrorReason.TOPIC_NOT_FOUND:
        with suppress(AquiferError):
            return replace(result, message=await hint_for(session, result.name) or result.message)
    return result


async def _trash_notices(session: Session, created: TopicResult) -> list[str]:
    """Returns a notice about the trash for a topic that was just created, if one applies.

    For a restored topic, it says how to resume expiration. For a new topic, it says that the trash
    has an earlier topic of the same name.
    """
    if created.topic is None or created.reason:
        return []
    if is_expiration_paused(created.topic):
        notice = resume_notice(await session.metadata.snapshot(), created.topic)
        return [notice] if notice else []
    with suppress(AquiferError):
        pages = await session.metadata.list_trashed_topics(topic=created.name)
        if any(page.topics for page in pages):
            command = f"aquifer trash restore {shell_arguments(created.name, options='--replace')}"
            return [f"The trash has an earlier topic of this name, which `{command}` brings back."]
    return []


@command(app, "alter", kafka_tool="kafka-configs.sh or kafka-topics.sh")
async def alter(
    session: Session,
    topics: Annotated[list[str], typer.Argument(metavar="TOPIC...", help="Names of topics.")],
    *,
    topic_id: TopicIdOption = None,
    assign: Annotated[
        list[str] | None,
        typer.Option(
            "--set", metavar="KEY=VALUE", help="Change a setting, such as retention.bytes=10GiB."
        ),
    ] = None,
    unset: Annotated[
        list[str] | None,
        typer.Option("--unset", metavar="KEY", help="Reset a setting to its default."),
    ] = None,
    append: Annotated[
        list[str] | None, typer.Option("--append", metavar="KEY=VALUE", help="Add to a list.")
    ] = None,
    subtract: Annotated[
        list[str] | None,
        typer.Option("--subtract", metavar="KEY=VALUE", help="Remove from a list."),
    ] = None,
    partitions: Annotated[
        int | None,
        typer.Option("--partitions", min=1, max=MAX_INT32, help="New total number of partitions."),
    ] = None,
    validate_only: CheckOnly = False,
    yes: YesOption = False,
) -> Report:
    """Change settings of topics, or add partitions. If that deletes records now, it asks first;
    without a terminal it warns.
    """
    changes = [
        *_changes(ConfigOperation.SET, assign),
        *_changes(ConfigOperation.APPEND, append),
        *_changes(ConfigOperation.SUBTRACT, subtract),
        *(
            ConfigChange(key=key, value=None, operation=ConfigOperation.DELETE)
            for key in unset or ()
        ),
    ]
    if not changes and partitions is None:
        raise typer.BadParameter(
            "nothing to change; pass --set, --unset, --append, --subtract or --partitions"
        )
    names = list(dict.fromkeys(topics))
    if topic_id is not None and len(names) > 1:
        raise typer.BadParameter("--topic-id names one topic; give only that one")
    # For each topic, a warning about the records that the changes would delete at once, if any.
    loss_warnings: dict[str, str | None] = {}
    if changes and not yes:
        loss_warnings = {name: await change_text(session, name, changes) for name in names}
    joined_warnings = " ".join(filter(None, loss_warnings.values()))
    # `--validate-only` deletes nothing, so it needs no confirmation.
    confirm_loss(joined_warnings or None, yes=validate_only)

    async def alter_one(name: str) -> Report:
        done = await alter_topic(
            session.metadata,
            name,
            topic_id,
            changes=changes,
            partitions=partitions,
            validate_only=validate_only,
        )
        return _alteration(name, done, loss_warnings.get(name), validate_only=validate_only)

    if len(topics) == 1:
        return await alter_one(names[0])
    return _joined_report(*await in_turn(names, alter_one))


def _joined_report(reports: Sequence[Report], failed: Sequence[tuple[str, AquiferError]]) -> Report:
    """Joins the reports of several topics, and the errors of the topics that were refused."""
    errors = [error for report in reports for error in report.errors]
    errors += (f"{name}: {error.message}" for name, error in failed)
    return Report(
        document={
            "results": [report.document for report in reports],
            "failed": [{"topic": name, "error": error.message} for name, error in failed],
        },
        body=stacked(*(report.body for report in reports)),
        exit_code=int(bool(errors)),
        errors=errors,
    )


def _alteration(
    topic: str, alteration: Alteration, loss: str | None, *, validate_only: bool
) -> Report:
    """Reports one topic's added partitions, its changed settings, or both.

    `loss` warns of records that the change deletes. It is shown only with `validate_only`, because
    otherwise the operator has already seen it.
    """
    title = "Would be extended" if validate_only else "Extended"
    parts = [] if alteration.extended is None else [_outcomes(title, [alteration.extended])]
    if alteration.configs is not None:
        notices = list(alteration.notices)
        if loss and validate_only:
            notices.append(loss)
        parts.append(
            with_notices(_settings(topic, alteration.configs, alteration.omitted_configs), notices)
        )
    # There are one or two parts. The first gives the exit code and the errors, because only the
    # report of added partitions can have any.
    first, last = parts[0], parts[-1]
    return replace(
        first,
        document=last.document | first.document,
        body=stacked(*(part.body for part in parts)),
    )


def _settings(topic: str, configs: Mapping[str, str], omitted: int) -> Report:
    row: Document = {"topic": topic, "configs": dict(sorted(configs.items()))}
    columns = [TOPIC, _CONFIGS]
    if omitted:
        row["omitted_configs"] = omitted
        columns.append(Column(key="omitted_configs", header="SETTINGS NOT SHOWN"))
    return Report(document=row, body=details("Settings", columns, row))


def _columns_in_use(columns: Sequence[Column], rows: Sequence[Document]) -> list[Column]:
    return [column for column in columns if any(column.key in row for row in rows)]


def _row(topic: TopicInfo, view: ClusterView) -> Document:
    row = documents.topic(topic) | documents.kafka_fields(view.kafka_cluster_id)
    if view.kafka_cluster_id is not None and not row["replication_factor"]:
        row.update(replication_factor=None, leaderless_partitions=None)  # only segments are known
    return row


def _layout_fields(result: TopicResult) -> Document:
    known = documents.topic(result.topic) if result.topic else {}
    keys = (*(column.key for column in _SHAPE), "tiered", "diskless_mode")
    return {key: known[key] for key in keys if key in known}


def _outcomes(title: str, results: Iterable[TopicResult]) -> Report:
    """Reports topics that were created, extended or deleted: a table of successes, and the errors."""
    rows = [documents.topic_outcome(result) | _layout_fields(result) for result in results]
    succeeded = [row for row in rows if not row["error_reason"]]
    columns = [
        *_OUTCOME,
        *(column for column in _SHAPE if all(column.key in row for row in succeeded)),
    ]
    errors = [
        f"{row['topic']}: {row['error']} ({row['error_reason']})"
        for row in rows
        if row["error_reason"]
    ]
    return Report(
        document={"topics": rows},
        body=table(title, columns, succeeded) if succeeded else stacked(),
        exit_code=int(bool(errors)),
        errors=errors,
    )


async def _read_sizes(session: Session, clusters: Clusters, name: str | None) -> Extents:
    """Measures the topics called `name`, or all topics.

    The brokers are asked only if one of the topics is or was diskless, because an operator's
    machine may be unable to reach them.
    """
    chosen = (topic for topic in clusters.nodes.snapshot.topics if name in (None, topic.name))
    ask_brokers = any(may_have_placeholders(topic.configs) for topic in chosen)
    return await read_extents(session, name, clusters=clusters, ask_brokers=ask_brokers)


def _topic_sizes(topic: TopicInfo, measured: TopicExtents) -> Document:
    """Returns a topic's sizes. Only a topic that is or was diskless has `wal_bytes`."""
    sizes = {"remote_segments": measured.remote_segments, "remote_bytes": measured.remote_bytes}
    return sizes | (
        {"wal_bytes": measured.wal_bytes} if may_have_placeholders(topic.configs) else {}
    )


def _partition_sizes(measured: PartitionExtents, columns: Sequence[Column]) -> Document:
    sizes = {
        "remote_segments": measured.segments,
        "remote_bytes": measured.bucket and measured.bucket.size_bytes,
        "wal_bytes": measured.wal and measured.wal.size_bytes,
    }
    return {column.key: sizes[column.key] for column in columns}


def _notices(notices: Sequence[str]) -> Document:
    return {"notices": list(notices)} if notices else {}


def _changes(operation: ConfigOperation, texts: Sequence[str] | None) -> list[ConfigChange]:
    pairs = (_pair(f"--{operation.name.lower()}", text) for text in texts or ())
    return [ConfigChange(key=key, value=value, operation=operation) for key, value in pairs]


def _imply(configs: dict[str, str], option: str, key: str, value: str) -> None:
    if configs.setdefault(key, value).lower() != value.lower():
        raise typer.BadParameter(f"{option} contradicts --config {key}; omit one")


def _pair(option: str, text: str) -> tuple[str, str]:
    key, found, value = text.partition("=")
    if not (found and key.strip()):
        raise typer.BadParameter(f"{option} {text!r} has no value; use {option} KEY=VALUE")
    return key.strip(), topic_config_value(key.strip(), value)
