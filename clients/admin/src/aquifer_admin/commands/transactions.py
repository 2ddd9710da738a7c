"""`aquifer transactions`: decide a transaction whose outcome is lost."""

from typing import Annotated

import typer

from aquifer_admin.recovery.transactions import end_hanging
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.bounds import MAX_INT32
from aquifer_admin.terminal.columns import PARTITION, TOPIC
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Report, stacked, table

app = typer.Typer(
    help="End the hanging transactions that `aquifer status` reports.", no_args_is_help=True
)

_ENDED = (TOPIC, PARTITION)

ProducerId = Annotated[
    int, typer.Argument(metavar="PRODUCER_ID", min=0, max=2**63 - 1, help="As in the finding.")
]
OnlyTopic = Annotated[str, typer.Option("--topic", help="Only in this topic.", show_default=False)]
OnlyPartition = Annotated[
    int | None,
    typer.Option("--partition", min=0, max=MAX_INT32, help="Only in this partition of it."),
]


@command(app, "abort", kafka_tool="kafka-transactions.sh")
async def abort(
    session: Session,
    producer_id: ProducerId,
    topic: OnlyTopic = "",
    partition: OnlyPartition = None,
) -> Report:
    """Hide the records of a producer's hanging transaction, in every partition where it hangs. It cannot be undone."""
    return await _end(session, producer_id, topic, partition, commit=False)


@command(app, "commit", kafka_tool="kafka-transactions.sh")
async def commit(
    session: Session,
    producer_id: ProducerId,
    topic: OnlyTopic = "",
    partition: OnlyPartition = None,
) -> Report:
    """Reveal the records of a producer's hanging transaction, if its other partitions show it as
    committed. It cannot be undone.
    """
    return await _end(session, producer_id, topic, partition, commit=True)


async def _end(
    session: Session, producer_id: int, topic: str, partition: int | None, *, commit: bool
) -> Report:
    """Commits or aborts a producer's hanging transactions, and reports their partitions.

    An empty `topic` means all topics. Exits with 1 if a partition fails, or if no transaction
    hangs.
    """
    if partition is not None and not topic:
        raise typer.BadParameter("--partition needs --topic")
    ended = await end_hanging(session, producer_id, topic, partition, commit=commit)
    rows = [{"topic": name, "partition": number} for name, number in ended.partitions]
    errors = [f"{error.message}; repeat the command" for error in ended.errors]
    if not (rows or errors):
        errors.append(f"no such transaction of producer {producer_id} hangs; see `aquifer status`")
    return Report(
        document={"producer_id": producer_id, "committed": commit, "partitions": rows},
        body=table("Committed" if commit else "Aborted", _ENDED, rows) if rows else stacked(),
        exit_code=int(bool(errors)),
        errors=errors,
    )
