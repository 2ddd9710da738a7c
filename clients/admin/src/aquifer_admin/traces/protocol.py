"""The collector's query service: unary gRPC on its OTLP port, with JSON messages.

The console and the collector come from one installation, so this is not among the versioned APIs in `protos`.
"""

from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from pydantic import TypeAdapter

from aquifer_admin.traces.values import Activity, RelatedTrace, TraceDetail, TraceSummary

Req = TypeVar("Req")
Res = TypeVar("Res")

SERVICE: Final = "aquifer.standalone.TraceQueries"
MAX_RESULTS: Final = 200


@dataclass(frozen=True, slots=True, kw_only=True)
class Search:
    """Arguments of `TraceQueries.recent`."""

    topic: str | None
    activity: Activity | None
    failed_only: bool
    limit: int


@dataclass(frozen=True, slots=True)
class Query(Generic[Req, Res]):
    """A method and the codecs of its messages."""

    name: str
    request: TypeAdapter[Req]
    response: TypeAdapter[Res]


RECENT: Final[Query[Search, list[TraceSummary]]] = Query(
    "Recent", TypeAdapter(Search), TypeAdapter(list[TraceSummary])
)
TRACE: Final[Query[str, list[TraceDetail]]] = Query(
    "Trace", TypeAdapter(str), TypeAdapter(list[TraceDetail])
)
"""The list holds one trace or none, because gRPC takes a message of None for a failure to parse."""
RELATED: Final[Query[str, list[RelatedTrace]]] = Query(
    "Related", TypeAdapter(str), TypeAdapter(list[RelatedTrace])
)
