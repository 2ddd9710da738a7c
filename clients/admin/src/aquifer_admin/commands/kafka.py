"""`aquifer kafka`: the Apache Kafka clusters that tier through the plugin."""

from dataclasses import asdict
from typing import Annotated

import typer
from aquifer_core.errors import ErrorReason, RemoteResourceNotFoundError

from aquifer_admin.health.forgetting import forgetting_warning
from aquifer_admin.health.kafka_settings import check_kafka
from aquifer_admin.output.documents import Document
from aquifer_admin.output.values import as_count, counted
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.bounds import MAX_INT32
from aquifer_admin.terminal.columns import TOPIC, TOPIC_ID
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.findings import finding_documents, finding_lines
from aquifer_admin.terminal.render import Column, Report, stacked, table, with_notices
from aquifer_admin.views.plugin_counts import count_by_plugin

app = typer.Typer(
    help="Check an Apache Kafka cluster, count its segments by plugin, or forget it.",
    no_args_is_help=True,
)

_COUNTS = {
    "aquifer_segments": "AQUIFER",
    "other_plugin_segments": "OTHER PLUGIN",
    "unchecked_segments": "UNCHECKED",
}
_TOPIC = (
    TOPIC,
    *(
        Column(key=key, header=heading, show=as_count, justify="right")
        for key, heading in _COUNTS.items()
    ),
    Column(key="cluster_id", header="CLUSTER"),
    TOPIC_ID,
)
# Stored by 0.3.0: imported segments without a record of which plugin wrote them.
_UNCHECKED = (
    "The unchecked segments were imported without a record of their plugin; "
    "`aquifer scrub TOPIC --shallow` counts the other plugin's among them."
)


@command(app, "check", asks_kafka=True)
async def check(session: Session) -> Report:
    """Name what is missing or harmful for tiering in a running cluster's settings, with the line to
    add.

    Needs --bootstrap, and a user who may describe the configs of the cluster and its topics. Exits
    with 1 if tiering cannot work.
    """
    checked = await check_kafka(session)
    cluster, ok = checked.cluster, not any(finding.is_error for finding in checked.findings)
    brokers = [broker.broker_id for broker in cluster.brokers if broker.alive]
    tiered = sum(topic.is_tiered and not topic.is_gone for topic in cluster.topics)
    verdict = (
        f"Cluster {cluster.cluster_id}, with {counted(len(brokers), 'broker')} and {counted(tiered, 'tiered topic')},"
        f" {'is set up for tiering' if ok else 'needs the changes above'}."
    )
    if checked.releases:
        verdict += f" It runs {' and '.join(sorted(set(checked.releases.values())))}."
    document = {
        "ok": ok,
        "cluster_id": cluster.cluster_id,
        "brokers": brokers,
        "releases": {str(broker_id): text for broker_id, text in checked.releases.items()},
        "tiered_topics": tiered,
        "findings": finding_documents(checked.findings),
    }
    body = stacked(*finding_lines(checked.findings), verdict)
    return Report(document=document, body=body, exit_code=int(not ok))


@command(app, "segments", asks_kafka=True)
async def segments(
    session: Session,
    topic: Annotated[str | None, typer.Argument(metavar="[TOPIC]", help="Default: all.")] = None,
) -> Report:
    """Count the remote segments by the storage plugin that wrote them. A plugin is needed until its count is 0."""
    counts, notices = await count_by_plugin(session, topic)
    rows = list(map(asdict, counts))
    totals: Document = {}
    for key in _COUNTS:
        topic_counts = [row[key] for row in rows]
        # None is an unknown count, which makes the total unknown too.
        totals[key] = None if None in topic_counts else sum(topic_counts)
    other_count = totals["other_plugin_segments"]
    all_checked = not totals["unchecked_segments"]
    columns = list(_TOPIC)
    if all_checked:
        columns = [column for column in columns if column.key != "unchecked_segments"]
    summary = (
        f"Aquifer has {counted(totals['aquifer_segments'], 'segment')},"
        f" and other plugins have {'an unknown number' if other_count is None else as_count(other_count)}."
    )
    body = stacked(
        table("Segments", columns, rows), summary, *([] if all_checked else [_UNCHECKED])
    )
    return with_notices(Report(document={**totals, "topics": rows}, body=body), notices)


@command(app, "forget", asks_kafka=True)
async def forget(
    session: Session,
    cluster_id: Annotated[str, typer.Argument(metavar="CLUSTER", help="Kafka's cluster id.")],
    broker_id: Annotated[
        int | None,
        typer.Argument(
            metavar="[BROKER]", min=0, max=MAX_INT32, help="Default: the whole cluster."
        ),
    ] = None,
) -> Report:
    """Stop expecting reports from a broker or cluster that is gone for good. No segment is deleted.

    The topics of a forgotten cluster go to the next cluster that reports their ids. With
    --bootstrap, a running broker that would lose tiered records is not forgotten.
    """
    warning = await forgetting_warning(session, cluster_id, broker_id)
    answer = await session.metadata.forget_kafka_brokers(cluster_id=cluster_id, broker_id=broker_id)
    subject = ("" if broker_id is None else f"broker {broker_id} of ") + f"cluster {cluster_id}"
    if not answer.broker_ids and not answer.released_topics:
        raise RemoteResourceNotFoundError(
            f"{subject} is not known; see `aquifer brokers list`",
            reason=ErrorReason.BROKER_NOT_FOUND,
        )
    document = {
        "cluster_id": cluster_id,
        "broker_ids": list(answer.broker_ids),
        "released_topics": answer.released_topics,
    }
    body = stacked(f"Forgot {subject}. A broker that still runs the plugin will report again.")
    return with_notices(Report(document=document, body=body), [warning] if warning else [])
