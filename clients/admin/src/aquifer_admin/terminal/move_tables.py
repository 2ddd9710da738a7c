"""Tables of plans and of moves in progress."""

from collections.abc import Sequence

from aquifer_core.config.definitions import LONG_MAX
from aquifer_core.text.amounts import as_bytes
from rich.console import RenderableType

from aquifer_admin.output.documents import Document
from aquifer_admin.terminal.columns import PARTITION
from aquifer_admin.terminal.render import Column, table

_MAX_ROWS = 20
_NAME = (
    Column(key="topic", header="TOPIC", wraps=True),
    PARTITION,
    Column(key="original_replicas", header="FROM", wraps=True),
    Column(key="target_replicas", header="TO", wraps=True),
)
_PLANNED = (*_NAME, Column(key="copy_bytes", header="TO COPY", show=as_bytes, justify="right"))
_MOVING = (
    *_NAME,
    Column(key="waiting_for", header="WAITING FOR", wraps=True),
    Column(key="remaining_bytes", header="TO COPY", show=as_bytes, justify="right"),
    Column(key="blocked_by", header="BLOCKED", wraps=True, bad=bool),
)
_BROKER = (
    Column(key="broker_id", header="BROKER", justify="right"),
    Column(key="rack", header="RACK", wraps=True),
    Column(key="replicas", header="REPLICAS", justify="right"),
    Column(key="replicas_after", header="AFTER", justify="right"),
    Column(key="preferred_leaders", header="PREFERRED LEADERS", justify="right"),
    Column(key="preferred_leaders_after", header="AFTER", justify="right"),
)


def plan_tables(moves: Sequence[Document], brokers: Sequence[Document]) -> list[RenderableType]:
    """The planned moves, and what they do to each broker."""
    if not moves:
        return []
    return [*_first_rows("Plan", _PLANNED, moves), table("Brokers", _BROKER, brokers)]


def moving_tables(title: str, moves: Sequence[Document]) -> list[RenderableType]:
    """The moves in progress, the blocked ones first."""
    return _first_rows(title, _MOVING, sorted(moves, key=lambda row: row["blocked_by"] is None))


def as_throttle(bytes_per_s: int | None) -> str:
    """Formats a throttle as `at most 50.0 MiB/s per broker`, or `unthrottled`."""
    if bytes_per_s in (None, LONG_MAX):
        return "unthrottled"
    return f"at most {as_bytes(bytes_per_s)}/s per broker"


def _first_rows(
    title: str, columns: Sequence[Column], rows: Sequence[Document]
) -> list[RenderableType]:
    parts = [table(title, columns, rows[:_MAX_ROWS])] if rows else []
    if len(rows) > _MAX_ROWS:
        parts.append(f"{len(rows) - _MAX_ROWS:,} more are listed in the JSON output.")
    return parts
