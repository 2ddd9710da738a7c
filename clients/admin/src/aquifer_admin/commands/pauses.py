"""`aquifer partitions pause`, `resume` and `pauses`: pause copying and expiration."""

import getpass
import socket
from typing import Annotated

import typer

from aquifer_admin.output import documents
from aquifer_admin.output.documents import Document
from aquifer_admin.output.values import as_time
from aquifer_admin.segments.pauses import Switched, pause_tasks, resume_tasks
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.bounds import MAX_INT32
from aquifer_admin.terminal.columns import FAILURE, PARTITION, TOPIC, TOPIC_ID
from aquifer_admin.terminal.command import TopicIdOption, command
from aquifer_admin.terminal.kafka_options import TopicArgument
from aquifer_admin.terminal.render import Column, Report, stacked, table

_SWITCHED = (
    TOPIC,
    PARTITION,
    Column(key="paused", header="PAUSED"),
    Column(key="manager", header="MANAGER"),
)
PAUSE_COLUMNS = (
    TOPIC,
    PARTITION,
    Column(key="since_ms", header="SINCE", show=as_time),
    Column(key="paused_by", header="BY"),
    Column(key="reason", header="REASON", wraps=True),
    TOPIC_ID,
)
_UNTOLD = (Column(key="manager", header="MANAGER"), *FAILURE)
_IN_MEMORY = (
    "NOT DURABLE: the metadata plugin of a manager does not store pauses. This pause is"
    " lost when these managers restart or others take over"
)
_WHOLE_TOPICS = "a pause without a partition covers the whole topic, even if it is recreated"

OptionalPartition = Annotated[
    int | None,
    typer.Argument(metavar="[PARTITION]", min=0, max=MAX_INT32, help="Default: the whole topic."),
]


def add_to(app: typer.Typer) -> None:
    """Registers the commands."""
    command(app, "pause", kafka_tool="remote.log.copy.disable with kafka-configs.sh")(pause)
    command(app, "resume", kafka_tool="remote.log.copy.disable with kafka-configs.sh")(resume)
    command(app, "pauses", nodes_only=True)(list_pauses)


async def pause(
    session: Session,
    topic: TopicArgument,
    partition: OptionalPartition = None,
    *,
    topic_id: TopicIdOption = None,
    reason: Annotated[str, typer.Option("--reason", help="Reason to record with the pause.")] = "",
) -> Report:
    """Pause copying and expiration on all managers until resumed. The exit code is 1 unless the
    pause survives restarts.
    """
    switched = await pause_tasks(
        session, topic, partition, topic_id, paused_by=_who(), reason=reason
    )
    return _report(topic, partition, switched)


async def resume(
    session: Session,
    topic: TopicArgument,
    partition: OptionalPartition = None,
    topic_id: TopicIdOption = None,
) -> Report:
    """Resume copying and expiration. A topic-wide pause must be resumed for the whole topic."""
    return _report(topic, partition, await resume_tasks(session, topic, partition, topic_id))


async def list_pauses(session: Session) -> Report:
    """List pauses with their start time, author and reason."""
    rows = [documents.task_pause(pause) for pause in await session.metadata.pauses()]
    return Report(
        document={"pauses": rows}, body=table("Paused", PAUSE_COLUMNS, rows, caption=_WHOLE_TOPICS)
    )


def _report(topic: str, partition: int | None, switched: Switched) -> Report:
    """Reports a pause or resumption: the partitions' states, and the managers that were not reached."""
    rows = [
        {
            "topic": managed.state.topic_id_partition.topic,
            "partition": managed.state.topic_id_partition.partition,
            "paused": managed.state.paused,
            "manager": managed.manager,
        }
        for managed in switched.partitions
    ]
    unreached = [
        {"manager": address, "error_reason": error.reason.value, "error": error.message}
        for address, error in switched.unreached
    ]
    document: Document = {
        "topic": topic,
        "partition": partition,
        "paused": switched.paused,
        "durable": switched.durable,
        "partitions": rows,
        "untold": unreached,
    }
    parts = [table("Tasks", _SWITCHED, rows)]
    if switched.paused and not switched.durable:
        parts.append(_IN_MEMORY)
    if unreached:
        parts.append(table("Not notified", _UNTOLD, unreached))
    return Report(document=document, body=stacked(*parts), exit_code=int(not switched.is_done))


def _who() -> str:
    """Returns `user@host` of whoever runs the command."""
    try:
        user = getpass.getuser()
    except OSError, KeyError:  # the uid has no user name, as in some containers
        user = "unknown"
    return f"{user}@{socket.gethostname()}"[:200]
