"""`aquifer metadata import` and `export`: move segment metadata between a topic and PostgreSQL.

The topic is Kafka's `__remote_log_metadata`. An import writes to PostgreSQL, and an export to the
topic. For a cluster of broker nodes, either also switches the whole cluster over.
"""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from aquifer_client.kafka.brokers import address_text
from aquifer_core.cluster_metadata.metadata_topic import USE_POSTGRESQL, USE_TOPIC
from aquifer_core.ids import TopicIdPartition

from aquifer_admin.health.audit import audit_database
from aquifer_admin.kafka.settings import ClientSettings, security_of
from aquifer_admin.metadata_topic import apache_kafka
from aquifer_admin.metadata_topic.moving import Action, Move, PartitionKey
from aquifer_admin.metadata_topic.topic import MetadataTopic
from aquifer_admin.output.documents import Document
from aquifer_admin.output.errors import UsageError
from aquifer_admin.services.connection import Session
from aquifer_admin.services.metadata import Metadata
from aquifer_admin.terminal import kafka_options
from aquifer_admin.terminal.bounds import MAX_REPLICAS
from aquifer_admin.terminal.columns import ERROR, PARTITION, SEGMENT_ID, TOPIC, TOPIC_ID
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.findings import with_audit
from aquifer_admin.terminal.render import Column, Report, stacked, stages, table

if TYPE_CHECKING:
    from aquifer_admin.metadata_topic.node_cluster import ClusterMove

_PARTITION = (
    TOPIC,
    TOPIC_ID,
    PARTITION,
    *(Column(key=str(action), header=str(action).upper(), justify="right") for action in Action),
)
REFUSED_COLUMNS = (SEGMENT_ID, ERROR)
_UNSAFE = (TOPIC, ERROR)

TopicOption = Annotated[
    str | None, typer.Option("--topic", help="Only segments of topics with this name.")
]
ApplyOption = Annotated[
    bool, typer.Option("--apply", help="Apply the changes; the default is a dry run.")
]


def add_to(app: typer.Typer) -> None:
    """Add both commands to a group."""
    command(app, "import")(import_topic)
    command(app, "export")(export_topic)


async def import_topic(
    session: Session,
    bootstrap_server: kafka_options.RequiredBootstrapOption = None,
    *,
    command_config: kafka_options.ConfigOption = None,
    kafka_property: kafka_options.PropertyOption = None,
    topic: TopicOption = None,
    write: ApplyOption = False,
) -> Report:
    """Import segment metadata from `__remote_log_metadata` into PostgreSQL. Safe to repeat.

    Broker nodes: also switches the whole cluster to PostgreSQL, or cancels an unfinished export.

    Apache Kafka: known segments are kept and deleted ones are removed. The highest offset of a
    leader epoch is kept even if all its segments are deleted ("remember"), provided the topic still
    records it. Segments below the log start offset are refused, because Kafka would delete them.
    Exits with 1 if a segment is refused; the others are still imported.
    """
    metadata = session.metadata
    kafka = _topic(session, bootstrap_server, command_config, kafka_property)
    if nodes := await _node_cluster(metadata, kafka, topic, {}):
        report = _move_report("import", await nodes.to_postgresql(write=write), written=write)
        return with_audit(report, await audit_database(metadata, "") if write else [])
    with stages() as progress:
        imported = await apache_kafka.import_segments(
            metadata, kafka, topic, progress, write=write, storage=session.storage
        )
    report = _report("import", _rows(imported.moves), written=write, refused=imported.refused)
    return with_audit(report, await audit_database(metadata, topic or "") if write else [])


async def export_topic(
    session: Session,
    bootstrap_server: kafka_options.RequiredBootstrapOption = None,
    *,
    command_config: kafka_options.ConfigOption = None,
    kafka_property: kafka_options.PropertyOption = None,
    topic: TopicOption = None,
    replication_factor: Annotated[
        int,
        typer.Option(
            min=1,
            max=MAX_REPLICAS,
            help="Replication factor of the metadata topic, if it must be created.",
        ),
    ] = 3,
    metadata_topic: Annotated[
        str | None, typer.Option(help="Broker nodes: remote.log.metadata.topic.name.")
    ] = None,
    partitions: Annotated[
        int | None, typer.Option(help="Broker nodes: remote.log.metadata.topic.num.partitions.")
    ] = None,
    write: ApplyOption = False,
) -> Report:
    """Export segment metadata from PostgreSQL to `__remote_log_metadata`. Safe to repeat.

    Creates the topic, by default with 50 partitions. Broker nodes: also switches the whole cluster to it.

    Apache Kafka: with --apply, exits with 1 if a switch to Kafka's manager could lose records, because
    a tiered topic lacks remote.log.copy.disable=true or a tiered offset has no segment.
    """
    metadata = session.metadata
    kafka = _topic(session, bootstrap_server, command_config, kafka_property)
    settings = {
        "name": metadata_topic,
        "num.partitions": partitions,
        "replication.factor": replication_factor,
    }
    if nodes := await _node_cluster(metadata, kafka, topic, settings):
        return _move_report("export", await nodes.to_topic(write=write), written=write)
    if (metadata_topic, partitions) != (None, None):
        raise typer.BadParameter("--metadata-topic and --partitions apply only to broker nodes")
    with stages() as progress:
        exported = await apache_kafka.export_segments(
            metadata, kafka, topic, progress, replication_factor=replication_factor, write=write
        )
    notes = []
    if topic is not None:
        notes.append("Only this topic was checked; export all topics before you switch a broker.")
    if not exported.compared_local_logs:
        notes.append(
            "These connection settings do not allow a comparison with the brokers' local logs;"
            " check that their PartitionsIncomplete metric is 0 before you switch one."
        )
    return _export_report(_rows(exported.moves), exported.unsafe, notes, written=write)


def _export_report(
    rows: list[Document], unsafe: Sequence[tuple[str, str]], notes: list[str], *, written: bool
) -> Report:
    """Reports an export for Apache Kafka. Exits with 1 if it was `written` and a topic is unsafe.

    `unsafe` has the topics that could lose records after a switch to Kafka's metadata manager, each
    with the reason.
    """
    report = _report("export", rows, written=written, refused={})
    unsafe_rows = [{"topic": topic, "error": text} for topic, text in sorted(unsafe)]
    warning = (
        [table("Do not switch to Kafka's manager yet", _UNSAFE, unsafe_rows)] if unsafe_rows else []
    )
    failed = written and bool(unsafe_rows)
    return Report(
        document={**report.document, "ok": not failed, "unsafe": unsafe_rows, "notes": notes},
        body=stacked(report.body, *warning, *notes),
        exit_code=int(failed),
    )


def _topic(
    session: Session, bootstrap: str | None, file: Path | None, properties: Sequence[str] | None
) -> MetadataTopic:
    """Returns a client of the metadata topic, configured from the command's connection options."""
    settings = ClientSettings.read(bootstrap and _with_ports(bootstrap), file, properties)
    if not settings.bootstrap:
        raise UsageError("give --bootstrap-server, or bootstrap.servers in --command-config")
    servers = {"bootstrap.servers": ",".join(map(address_text, settings.bootstrap))}
    given = {**settings.tuning, **settings.security, **servers}
    return MetadataTopic(given, session.options.timeout_s)


def _with_ports(bootstrap: str) -> str:
    """Adds Kafka's default port to each host in a list that lacks a port.

    These commands also accept librdkafka's form of the list, in which the port is optional.
    """
    hosts = bootstrap.replace(",", " ").split()
    return ",".join(host if re.search(r":\d+$", host) else f"{host}:9092" for host in hosts)


async def _node_cluster(
    metadata: Metadata, kafka: MetadataTopic, topic: str | None, settings: Mapping[str, object]
) -> ClusterMove | None:
    """Returns the object that moves the segment metadata of a cluster of broker nodes.

    Returns None if the brokers that `kafka` connects to are not this metadata service's broker
    nodes. `settings` are those of the metadata topic.
    """
    if not (addresses := await apache_kafka.broker_node_addresses(metadata, kafka)):
        return None
    if topic is not None:
        raise typer.BadParameter("broker nodes move all topics together", param_hint="--topic")
    # Imported on use: kio and aiokafka would slow down the start of every command.
    from aquifer_admin.metadata_topic.node_cluster import ClusterMove  # noqa: PLC0415

    client = {**security_of(kafka.properties), "bootstrap.servers": ",".join(addresses)}
    return ClusterMove(metadata, client, settings)


def _move_report(verb: str, counts: Mapping[TopicIdPartition, int], *, written: bool) -> Report:
    """Reports a move of broker nodes, with the setting to change next.

    `verb` is `import` or `export`, and `counts` has the number of segments in each partition.
    """
    rows = []
    for where, count in sorted(counts.items()):
        key = PartitionKey(where.topic, str(where.topic_id), where.partition)
        # Every segment counts as added, and the other actions' columns are 0.
        rows.append(_row(key, ()) | {str(Action.ADD): count})
    report = _report(verb, rows, written=written, refused={})
    remedy = USE_TOPIC if verb == "export" else USE_POSTGRESQL
    step = f"{'Now' if written else 'Afterwards'} {remedy}, then restart the brokers and managers."
    return Report(document=report.document, body=stacked(report.body, step))


def _report(
    verb: str, rows: list[Document], *, written: bool, refused: Mapping[str, str]
) -> Report:
    """Reports an `import` or `export` (the `verb`), with one row for each partition.

    `refused` has the reasons for refused segments by their id; with any, the exit code is 1.
    """
    refusals = [{"segment_id": segment_id, "error": text} for segment_id, text in refused.items()]
    document: Document = {
        "ok": not refusals,
        "applied": written,
        **{str(action): sum(row[str(action)] for row in rows) for action in Action},
        "refused": refusals,
        "partitions": rows,
    }
    title = (
        f"{verb.capitalize()}ed" if written else f"To {verb}; nothing is written without --apply"
    )
    parts = [table(title, _PARTITION, rows)]
    if refusals:
        parts.append(table("Refused", REFUSED_COLUMNS, refusals))
    return Report(document=document, body=stacked(*parts), exit_code=int(bool(refusals)))


def _rows(planned: Mapping[PartitionKey, Sequence[Move]]) -> list[Document]:
    return [_row(key, moves) for key, moves in sorted(planned.items())]


def _row(key: PartitionKey, moves: Sequence[Move]) -> Document:
    counts = Counter(move.action for move in moves)
    return key._asdict() | {str(action): counts[action] for action in Action}
