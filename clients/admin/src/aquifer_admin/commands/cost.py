"""`aquifer cost`: what each topic costs a month, and what it would cost as another kind.

A topic's *extents* are its measured sizes. Its *estimate* has a *bill* for its current kind, and
one for each alternative kind that it could have.
"""

import math
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Annotated, Final

import typer
from aquifer_core.errors import InvalidRequestError
from aquifer_core.text.amounts import as_bytes, as_duration
from rich.console import RenderableType
from rich.text import Text

from aquifer_admin.cluster.lookup import topic_in
from aquifer_admin.cluster.retention import Limit
from aquifer_admin.costs.extents import read_extents
from aquifer_admin.costs.model import Assumptions, Bill, Costs, Estimate, TopicCost, estimate_costs
from aquifer_admin.costs.prices import PRICES_VARIABLE, load_prices
from aquifer_admin.costs.trash import read_trash_costs
from aquifer_admin.output.documents import Document
from aquifer_admin.output.kinds import Kind
from aquifer_admin.output.values import as_count, as_money
from aquifer_admin.services.connection import Session
from aquifer_admin.terminal.columns import TOPIC
from aquifer_admin.terminal.command import command
from aquifer_admin.terminal.render import Column, Report, sentences, stacked, table

_MAX_ASSUMED: Final = 10_000
_MAX_ADVISED: Final = 3

_MEASURED: Final = (
    TOPIC,
    Column(key="kind", header="KIND"),
    Column(key="disk_bytes", header="ON DISKS", show=as_bytes, justify="right"),
    Column(key="wal_bytes", header="IN WAL FILES", show=as_bytes, justify="right"),
    Column(key="remote_bytes", header="IN SEGMENTS", show=as_bytes, justify="right"),
    Column(key="remote_segments", header="SEGMENTS", show=as_count, justify="right"),
)
_PENDING: Final = (
    TOPIC,
    Column(key="unmerged_segments", header="UNMERGED SEGMENTS", show=as_count, justify="right"),
    Column(key="uncompacted_bytes", header="UNCOMPACTED", show=as_bytes, justify="right"),
    Column(key="replaced_bytes", header="REPLACED, NOT DELETED", show=as_bytes, justify="right"),
)
_TRASH: Final = (
    TOPIC,
    Column(key="segments", header="SEGMENTS", show=as_count, justify="right"),
    Column(key="store_bytes", header="IN THE BUCKET", show=as_bytes, justify="right"),
    Column(key="store_cost", header="COST", show=as_money, justify="right"),
)
_ESTIMATED: Final = (
    TOPIC,
    Column(
        key="write_bytes_per_s",
        header="WRITE RATE",
        show=lambda rate: "-" if rate is None else f"{as_bytes(round(rate))}/s",
        justify="right",
    ),
    Column(key="window_ms", header="AVERAGED OVER", show=as_duration, justify="right"),
    Column(key="puts", header="PUTS", show=as_count, justify="right"),
    Column(key="gets", header="GETS", show=as_count, justify="right"),
    Column(key="cross_zone_bytes", header="BETWEEN ZONES", show=as_bytes, justify="right"),
)
_STORED: Final = (
    TOPIC,
    Column(key="retention", header="RETENTION", justify="right"),
    Column(key="local_retention", header="LOCAL IF TIERED", justify="right"),
    Column(key="disk_bytes", header="ON DISKS", show=as_bytes, justify="right"),
    Column(key="store_bytes", header="IN THE BUCKET", show=as_bytes, justify="right"),
)
_PRICED: Final = {
    "disk_cost": "DISKS",
    "store_cost": "BUCKET",
    "request_cost": "REQUESTS",
    "traffic_cost": "TRAFFIC",
    "total_cost": "TOTAL",
}
_ALTERNATIVES: Final = {"untiered": "IF CLASSIC", "tiered": "IF TIERED", "diskless": "IF DISKLESS"}
_RELEASED_NAMES: Final = {Kind.CLASSIC: "untiered", Kind.LEADER_BASED: "diskless"}
_COSTS: Final = (
    TOPIC,
    *(
        Column(key=key, header=header, show=as_money, justify="right")
        for key, header in (_PRICED | _ALTERNATIVES).items()
    ),
)
app = typer.Typer()


@command(app, "cost", asks_kafka=True)
async def cost(
    session: Session,
    topics: Annotated[
        list[str] | None, typer.Argument(metavar="[TOPIC...]", help="Default: all topics.")
    ] = None,
    *,
    price_file: Annotated[
        Path | None,
        typer.Option(
            "--prices", envvar=PRICES_VARIABLE, metavar="FILE", help="Your prices, in TOML or JSON."
        ),
    ] = None,
    print_prices: Annotated[
        bool, typer.Option("--print-prices", help="Only print the prices, as a file to edit.")
    ] = False,
    consumers: Annotated[
        int, typer.Option(min=0, max=_MAX_ASSUMED, help="How many times each record is read.")
    ] = 1,
    zones: Annotated[
        int | None,
        typer.Option(
            min=1, max=_MAX_ASSUMED, help="Price as if in this many zones; default: broker.rack."
        ),
    ] = None,
    brokers: Annotated[
        int | None,
        typer.Option(
            min=1,
            max=_MAX_ASSUMED,
            help="Price diskless uploads as if from this many brokers or workers; default: those running.",
        ),
    ] = None,
) -> Report:
    """Estimate what each topic costs a month, and what it would cost as another kind. The exit code
    is 1 if a broker is not counted.
    """
    try:
        prices = load_prices(price_file)
    except InvalidRequestError as error:
        raise typer.BadParameter(error.message) from error
    if print_prices:
        return Report(document=asdict(prices), body=Text(prices.as_toml()))
    extents = await read_extents(session, ask_storage=True)
    for name in sorted(set(topics or ()) - {topic.name for topic in extents.topics}):
        # This raises the usual error for an unknown topic.
        topic_in(extents.clusters.nodes.snapshot, name)
    assumptions = Assumptions(consumers=consumers, zones=zones, brokers=brokers)
    costs = estimate_costs(extents, prices, assumptions, only=topics or None)
    trash = await read_trash_costs(session, prices, only=topics or None)
    trash_rows = None
    if trash is not None:
        trash_rows = [asdict(row) | {"store_cost": _rounded(row.store_cost)} for row in trash]
    document: Document = {
        "prices": asdict(prices),
        "total_cost": _rounded(costs.total_cost),
        "all_diskless_cost": _rounded(costs.all_diskless_cost),
        "topics": [_document(topic) for topic in costs.topics],
        "trash": trash_rows,
        "assumptions": list(costs.assumed),
        "notices": list(costs.notices),
        "advice": _advice(costs),
    }
    body = _body(costs, document["advice"], price_file)
    if trash:
        title = f"In the trash, and not in the totals; {prices.currency} a month at this size"
        body = stacked(body, table(title, _TRASH, document["trash"]))
    return Report(document=document, body=body, exit_code=int(not extents.is_complete))


def _body(costs: Costs, advice: Sequence[str], price_file: Path | None) -> RenderableType:
    """Renders the tables of measurements and estimates, followed by the notices and the advice."""
    if not costs.topics:
        return stacked("Topics: none")
    measured = [
        _measured(topic) | {"topic": _name(topic), "kind": topic.extents.kind.value}
        for topic in costs.topics
    ]
    tables = [table("Measured: stored now", _MEASURED, measured)]
    pending = []
    for topic in costs.topics:
        backlog = topic.extents.pending
        if backlog and any(backlog):  # A backlog of only zeros gets no row.
            pending.append(backlog._asdict() | {"topic": _name(topic)})
    if pending:
        tables.append(table("Measured: awaiting merging and compaction", _PENDING, pending))
    texts = [*costs.notices, *costs.omissions]
    rows = [_row(_name(topic), topic.estimate) for topic in costs.topics if topic.estimate]
    if rows:
        total = [_total(rows, costs)] if len(rows) > 1 and costs.total_cost is not None else []
        tables += [
            table("Estimated: requests and traffic a month", _ESTIMATED, rows),
            table("Estimated: stored at full retention", _STORED, rows),
            table(f"Estimated cost, {costs.prices.currency} a month", _COSTS, rows + total),
        ]
        texts += [_prices_text(costs, price_file), *costs.assumed]
    return stacked(*tables, sentences([*texts, *advice]))


def _advice(costs: Costs) -> list[str]:
    """Returns advice on freeing disks, for the few most expensive topics that it applies to.

    The candidates are the topics that would be cheaper tiered, and the tiered topics. A tiered
    topic has an `advice` only if it keeps all records on disk too, and so pays for them twice.
    `costs.topics` has the most expensive topic first.
    """
    texts = []
    for costed in costs.topics:
        topic, estimate = costed.extents, costed.estimate
        is_cheaper_tiered = (
            estimate
            and estimate.tiered
            and estimate.tiered.total_cost < estimate.current.total_cost
        )
        if is_cheaper_tiered or topic.kind is Kind.TIERED:
            texts.append(topic.advice)
    return list(filter(None, texts))[:_MAX_ADVISED]


def _document(priced: TopicCost) -> Document:
    """Returns a topic's entry in the JSON output.

    `kind` keeps the names of the kinds that earlier releases printed; `topic_kind` has the
    documented ones.
    """
    topic = priced.extents
    return {
        "topic": topic.name,
        "topic_id": topic.topic_id,
        "topic_kind": topic.kind.value,
        "kind": _RELEASED_NAMES.get(topic.kind, topic.kind.value),
        "apache_kafka": topic.is_apache_kafka,
        **({} if topic.kafka_cluster_id is None else {"cluster_id": topic.kafka_cluster_id}),
        "measured": _measured(priced),
        "pending": topic.pending and topic.pending._asdict(),
        "estimated": priced.estimate and _estimated(priced.estimate),
        "no_estimate": priced.no_estimate and priced.no_estimate.value,
    }


def _measured(priced: TopicCost) -> Document:
    topic = priced.extents
    return {
        "disk_bytes": topic.disk_bytes,
        "wal_bytes": topic.wal_bytes,
        "remote_bytes": topic.remote_bytes,
        "remote_segments": topic.remote_segments,
    }


def _estimated(estimate: Estimate) -> Document:
    return {
        "write_bytes_per_s": round(estimate.rate.bytes_per_s, 1),
        "window_ms": estimate.rate.window_ms,
        "retention": _limit(estimate.retention),
        "local_retention": _limit(estimate.local_retention),
        **{name: _bill(getattr(estimate, name)) for name in ("current", *_ALTERNATIVES)},
    }


def _limit(limit: Limit | None) -> Document | None:
    """Converts a limit for the JSON output. Unlimited is -1, as in the configs."""
    if limit is None:
        return None
    return {key: -1 if math.isinf(value) else value for key, value in asdict(limit).items()}


def _bill(bill: Bill | None) -> Document | None:
    if bill is None:
        return None
    return asdict(bill) | {key: _rounded(getattr(bill, key)) for key in _PRICED}


def _rounded(amount: float | None) -> float | None:
    """Rounds to nine significant digits, which hides the noise of floating point and keeps tiny amounts."""
    return None if amount is None else float(f"{amount:.9g}")


def _name(priced: TopicCost) -> str:
    topic = priced.extents
    if topic.kafka_cluster_id is not None:
        return f"{topic.name} (Apache Kafka {topic.kafka_cluster_id[:6]})"
    return f"{topic.name} (Apache Kafka)" if topic.is_apache_kafka else topic.name


def _row(name: str, estimate: Estimate) -> Document:
    """Flattens an estimate into a table row: the current bill, and each alternative's total cost."""
    estimated = _estimated(estimate)
    return {
        **estimated,
        **estimated["current"],
        **{key: estimated[key] and estimated[key]["total_cost"] for key in _ALTERNATIVES},
        "topic": name,
        "retention": estimate.retention.text if estimate.retention else "compacted",
        "local_retention": estimate.local_retention and estimate.local_retention.text,
    }


def _total(rows: Sequence[Document], costs: Costs) -> Document:
    """Returns the last row of the cost table, with the total of each column.

    A topic may have no cost in a column, as a compacted topic has none under IF TIERED. Its current
    cost is added to that column instead. The diskless total is not a sum of rows, because diskless
    topics share WAL files.
    """
    name = "(all)" if len(rows) == len(costs.topics) else f"({len(rows)} of {len(costs.topics)})"
    return {"topic": name, "diskless": costs.all_diskless_cost} | {
        key: sum(row["total_cost"] if row[key] is None else row[key] for row in rows)
        for key in (*_PRICED, "untiered", "tiered")
    }


def _prices_text(costs: Costs, path: Path | None) -> str:
    prices = costs.prices
    source = "Default prices (--prices)" if path is None else f"Prices of {path}"
    return (
        f"{source}, in {prices.currency}: {prices.disk_per_gib_month:g} per GiB-month of disk,"
        f" {prices.store_per_gib_month:g} per GiB-month in the bucket, {prices.per_1000_puts:g} per 1,000 PUTs,"
        f" {prices.per_1000_gets:g} per 1,000 GETs, {prices.cross_zone_per_gib:g} per GiB between zones."
        " Machines, PostgreSQL, free disk space and cold reads are not included."
    )
