"""`aquifer topics`: list, describe, create, alter and delete topics."""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Annotated

import typer
from aquifer.metadata.v1 import cluster_metadata_service_pb2 as cluster_pb2
from aquifer_core.config.declared import implied_of
from aquifer_core.config.topic import DISKLESS_ENABLE, DISKLESS_MODE, may_have_placeholders
from aquifer_core.errors import ErrorReason, RemoteResourceNotFoundError
from aquifer_core.text.amounts import as_bytes
from aquifer_core.text.escaping import shell_arguments

from aquifer_admin.apache.lookup import find_apache_topic
from aquifer_admin.apache.reader import read_apache
from aquifer_admin.apache.view import Apache, ApacheTopic
from aquifer_admin.cluster.lookup import find_topic, has_broker_nodes
from aquifer_admin.costs.extents import Extents, PartitionExtents, TopicExtents, read_extents
from aquifer_admin.kafka.settings import ClientSettings
from aquifer_admin.output import documents
from aquifer_admin.output.documents import REMOTE_STORAGE_ENABLE, Document
from aquifer_admin.output.values import as_configs
from aquifer_admin.recovery.returned_topic import audit_returned_topic
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.bounds import MAX_INT32, MAX_REPLICAS
from aquifer_admin.terminal.command import TopicIdOption, command
from aquifer_admin.terminal.findings import with_audit
from aquifer_admin.terminal.kafka_options import ConfigOption, TopicArgument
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
from aquifer_admin.topics.changes import alter_topic, delete_topics
from aquifer_admin.topics.creation import create_topic
from aquifer_admin.trash.losses import change_text, deletion_texts

app = typer.Typer(help="List, describe, create, change and delete topics.", no_args_is_help=True)

_SIZES = (
    Column(key="remote_segments", header="REMOTE SEGMENTS", justify="right"),
    Column(key="remote_bytes", header="REMOTE BYTES", show=as_bytes, justify="right"),
    Column(key="wal_bytes", header="WAL BYTES", show=as_bytes, justify="right"),
)
_TOPIC = (
    Column(key="topic", header="TOPIC"),
    Column(key="topic_id", header="TOPIC ID"),
    Column(key="partition_count", header="PARTITIONS", justify="right"),
    Column(key="replication_factor", header="REPLICAS", justify="right"),
    Column(key="leaderless_partitions", header="LEADERLESS", justify="right", bad=bool),
    Column(key="tiered", header="TIERED"),
)
_PARTITION = (
    Column(key="partition", header="PARTITION", justify="right"),
    Column(key="leader", header="LEADER", justify="right", bad=lambda leader: leader is None),
    Column(key="leader_epoch", header="EPOCH", justify="right"),
    Column(key="replicas", header="REPLICAS"),
    Column(key="isr", header="ISR"),
)
_DISKLESS = Column(key="diskless_mode", header="DISKLESS")
_CLUSTER = Column(key="cluster_id", header="KAFKA CLUSTER")
_CONFIGS = Column(key="configs", header="SETTINGS", show=as_configs)
_OUTCOME = (Column(key="topic", header="TOPIC"), Column(key="topic_id", header="TOPIC ID"))
_SHAPE = (*(column for column in _TOPIC[2:] if column.key != "leaderless_partitions"), _DISKLESS)
_OPERATIONS = {
    "set": cluster_pb2.CONFIG_OPERATION_SET,
    "append": cluster_pb2.CONFIG_OPERATION_APPEND,
    "subtract": cluster_pb2.CONFIG_OPERATION_SUBTRACT,
}

CheckOnly = Annotated[
    bool, typer.Option("--validate-only", help="Validate the request without changing anything.")
]


@command(app, "list", asks_kafka=True, on_replica=True)
async def list_topics(
    session: Session,
    sizes: Annotated[
        bool, typer.Option("--sizes", help="Count the bytes in remote segments and WAL files.")
    ] = False,
) -> Report:
    """List all topics."""
    snapshot = await session.metadata.snapshot()
    apache = await read_apache(session, snapshot, logs=False)
    found: list[tuple[cluster_pb2.Topic, ApacheTopic | None]] = [
        (topic, None) for topic in snapshot.topics
    ]
    # Beside broker nodes, segments without an owner may be their own rebuilt ones.
    found += [
        (topic.known, topic)
        for topic in apache.topics
        if not topic.is_gone and (topic.cluster_id or not has_broker_nodes(snapshot))
    ]
    found.sort(key=lambda pair: pair[0].name)
    rows = [_row(*pair) for pair in found]
    shown = [
        *_TOPIC,
        *(column for column in (_DISKLESS, _CLUSTER) if any(column.key in row for row in rows)),
    ]
    notices: Sequence[str] = apache.notices
    if sizes:
        extents = await _read_sizes(session, snapshot, None, apache)
        by_id = {topic.topic_id: topic for topic in extents.topics}
        for (topic, _), row in zip(found, rows, strict=True):
            if measured := by_id.get(topic.topic_id):
                row.update(_topic_sizes(topic, measured))
        # The id makes way, so that a row stays on one line.
        shown = [column for column in shown if column.key != "topic_id"]
        shown += [column for column in _SIZES if any(column.key in row for row in rows)]
        notices = extents.notices
    blank = dict.fromkeys(column.key for column in shown)
    body = table("Topics", shown, [blank | row for row in rows], caption=" ".join(notices) or None)
    return Report(document={"topics": rows} | _notices(notices), body=body)


@command(app, "describe", asks_kafka=True)
async def describe(
    session: Session, topic: TopicArgument, topic_id: TopicIdOption = None
) -> Report:
    """Show a topic's settings, leaders, remote data and records in WAL files."""
    snapshot = await session.metadata.snapshot()
    of_kafka, apache = await find_apache_topic(session, snapshot, topic, topic_id)
    found = (
        of_kafka.known
        if of_kafka
        else await find_topic(session.metadata, topic, topic_id, snapshot=snapshot)
    )
    extents = await _read_sizes(session, snapshot, topic, apache)
    measured = next((topic for topic in extents.topics if topic.topic_id == found.topic_id), None)
    if measured is None:
        raise RemoteResourceNotFoundError(
            f"topic {topic!r} has only unfinished segments; see `aquifer segments list {shell_arguments(topic)}`",
            reason=ErrorReason.TOPIC_NOT_FOUND,
        )
    row = _row(found, of_kafka) | _topic_sizes(found, measured)
    columns = [
        column for column in (*_TOPIC, _DISKLESS, _CLUSTER, *_SIZES, _CONFIGS) if column.key in row
    ]
    if of_kafka is None and (implied := implied_of(found.configs)):
        row["implied_configs"] = implied
        columns.append(Column(key="implied_configs", header="IMPLIED", show=as_configs))
    ordered = sorted(found.partitions, key=lambda partition: partition.partition)
    sizes = [column for column in _SIZES if column.key in row]
    unknown = {"isr": None} if of_kafka and of_kafka.settings is None else {}
    partitions = [
        documents.topic_partition(partition) | _partition_sizes(part, sizes) | unknown
        for partition, part in zip(ordered, measured.partitions, strict=True)
    ]
    caption = " ".join(extents.notices) or None
    body = stacked(
        details("Topic", columns, row),
        table("Partitions", (*_PARTITION, *sizes), partitions, caption=caption),
    )
    document = {"topic": {**row, "partitions": partitions}} | _notices(extents.notices)
    return Report(document=document, body=body)


@command(app, "create", kafka_tool="kafka-topics.sh")
async def create(
    session: Session,
    topic: TopicArgument,
    *,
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
        bool, typer.Option("--tiered", help=f"Short for --config {REMOTE_STORAGE_ENABLE}=true.")
    ] = False,
    diskless: Annotated[
        bool, typer.Option("--diskless", help=f"Short for --config {DISKLESS_ENABLE}=true.")
    ] = False,
    diskless_mode: Annotated[
        str | None,
        typer.Option(
            metavar="leader|coordinator",
            help=f"Short for --diskless --config {DISKLESS_MODE}=MODE. A coordinated topic stays one.",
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
    command_config: ConfigOption = None,
) -> Report:
    """Create a topic."""
    configs = dict(_pair("--config", text) for text in config or ())
    if tiered:
        configs[REMOTE_STORAGE_ENABLE] = "true"
    if diskless:
        _imply(configs, "--diskless", DISKLESS_ENABLE, "true")
    if diskless_mode is not None:
        _imply(configs, "--diskless-mode", DISKLESS_ENABLE, "true")
        _imply(configs, "--diskless-mode", DISKLESS_MODE, diskless_mode)
    new = cluster_pb2.NewTopic(
        name=topic,
        num_partitions=partitions,
        replication_factor=replication_factor,
        configs=configs,
        topic_id=topic_id,
    )
    made = await create_topic(
        session,
        new,
        validate_only=validate_only,
        login=lambda: ClientSettings.read(file=command_config),
    )
    report = _outcomes("Would be created" if validate_only else "Created", [made.result])
    report = with_notices(report, made.notices)
    if topic_id is None or validate_only or report.exit_code:
        return report
    # The topic exists now. Only a loss fails the command, not a broker or a manager that has yet to start.
    return with_audit(report, await audit_returned_topic(session, topic))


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
    return _outcomes("Deleted", await delete_topics(session.metadata, topics, topic_id))


@command(app, "alter", kafka_tool="kafka-configs.sh or kafka-topics.sh")
async def alter(
    session: Session,
    topic: TopicArgument,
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
    """Change settings of a topic, or add partitions. If that deletes records now, it asks first; without a terminal it warns."""
    changes = [
        *_changes("set", assign),
        *_changes("append", append),
        *_changes("subtract", subtract),
        *(
            cluster_pb2.ConfigChange(key=key, operation=cluster_pb2.CONFIG_OPERATION_DELETE)
            for key in unset or ()
        ),
    ]
    if not changes and partitions is None:
        raise typer.BadParameter(
            "nothing to change; pass --set, --unset, --append, --subtract or --partitions"
        )
    loss = await change_text(session, topic, changes) if changes and not yes else None
    confirm_loss(loss, yes=validate_only)
    done = await alter_topic(
        session.metadata,
        topic,
        topic_id,
        changes=changes,
        partitions=partitions,
        validate_only=validate_only,
    )
    title = "Would be extended" if validate_only else "Extended"
    parts = [] if done.extended is None else [_outcomes(title, [done.extended])]
    if done.settings is not None:
        parts.append(
            with_notices(
                _settings(topic, done.settings),
                [*done.notices, *([loss] if loss and validate_only else ())],
            )
        )
    return replace(
        parts[0],
        document=parts[-1].document | parts[0].document,
        body=stacked(*(part.body for part in parts)),
    )


def _settings(topic: str, answer: cluster_pb2.AlterConfigsResponse) -> Report:
    row: Document = {"topic": topic, "configs": dict(sorted(answer.configs.items()))}
    columns = [Column(key="topic", header="TOPIC"), _CONFIGS]
    if answer.omitted_configs:
        row["omitted_configs"] = answer.omitted_configs
        columns.append(Column(key="omitted_configs", header="SETTINGS NOT SHOWN"))
    return Report(document=row, body=details("Settings", columns, row))


def _row(known: cluster_pb2.Topic, of_kafka: ApacheTopic | None) -> Document:
    if of_kafka is None:
        return documents.topic(known)
    row = documents.topic(known) | documents.kafka_fields(of_kafka.cluster_id)
    # Only its segments are known.
    unknown = () if row["replication_factor"] else ("replication_factor", "leaderless_partitions")
    return row | dict.fromkeys(unknown)


def _shape(result: cluster_pb2.TopicResult) -> Document:
    known = documents.topic(result.topic) if result.HasField("topic") else {}
    return {column.key: known[column.key] for column in _SHAPE if column.key in known}


def _outcomes(title: str, results: Iterable[cluster_pb2.TopicResult]) -> Report:
    rows = [documents.topic_outcome(result) | _shape(result) for result in results]
    done = [row for row in rows if not row["error_reason"]]
    columns = [*_OUTCOME, *(column for column in _SHAPE if all(column.key in row for row in done))]
    errors = [
        f"{row['topic']}: {row['error']} ({row['error_reason']})"
        for row in rows
        if row["error_reason"]
    ]
    return Report(
        document={"topics": rows},
        body=table(title, columns, done) if done else stacked(),
        exit_code=int(bool(errors)),
        errors=errors,
    )


async def _read_sizes(
    session: Session, snapshot: cluster_pb2.ClusterSnapshot, topic: str | None, apache: Apache
) -> Extents:
    """Only diskless topics need the brokers, which an operator's machine may be unable to reach."""
    chosen = (listed for listed in snapshot.topics if topic in (None, listed.name))
    ask_brokers = any(may_have_placeholders(topic.configs) for topic in chosen)
    return await read_extents(
        session, topic, snapshot=snapshot, ask_brokers=ask_brokers, apache=apache
    )


def _topic_sizes(topic: cluster_pb2.Topic, measured: TopicExtents) -> Document:
    """Only a topic that is or was diskless has `wal_bytes`."""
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


def _changes(operation: str, texts: Sequence[str] | None) -> list[cluster_pb2.ConfigChange]:
    pairs = [_pair(f"--{operation}", text) for text in texts or ()]
    return [
        cluster_pb2.ConfigChange(key=key, value=value, operation=_OPERATIONS[operation])
        for key, value in pairs
    ]


def _imply(configs: dict[str, str], option: str, key: str, value: str) -> None:
    if configs.setdefault(key, value).lower() != value.lower():
        raise typer.BadParameter(f"{option} contradicts --config {key}; omit one")


def _pair(option: str, text: str) -> tuple[str, str]:
    key, found, value = text.partition("=")
    if not (found and key.strip()):
        raise typer.BadParameter(f"{option} {text!r} has no value; use {option} KEY=VALUE")
    return key.strip(), topic_config_value(key.strip(), value)
