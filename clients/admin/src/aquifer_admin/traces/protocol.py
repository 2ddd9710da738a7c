"""The collector's query service: unary gRPC on its OTLP port, with JSON messages.

The console and the collector come from one installation, so this is not among the versioned APIs in `protos`.
"""

import hashlib
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from aquifer_rpc.auth.tokens import read_lines
from pydantic import TypeAdapter

from aquifer_admin.traces.values import Activity, RelatedTrace, TraceDetail, TraceSummary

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
class Query[Req, Res]:
    """A method and the codecs of its messages. A request begins with the caller's `proof_of`, or an empty string."""

    name: str
    request: TypeAdapter[tuple[str, Req]]
    response: TypeAdapter[Res]


RECENT: Final[Query[Search, list[TraceSummary]]] = Query(
    "Recent", TypeAdapter(tuple[str, Search]), TypeAdapter(list[TraceSummary])
)
TRACE: Final[Query[str, list[TraceDetail]]] = Query(
    "Trace", TypeAdapter(tuple[str, str]), TypeAdapter(list[TraceDetail])
)
"""The list holds one trace or none, because gRPC takes a message of None for a failure to parse."""
RELATED: Final[Query[str, list[RelatedTrace]]] = Query(
    "Related", TypeAdapter(tuple[str, str]), TypeAdapter(list[RelatedTrace])
)


def proof_of(token_file: Path) -> str:
    """Returns a digest that shows the collector that the caller has a token.

    The token itself is never sent without TLS.

    Raises:
        InvalidConfigurationError: the file cannot be read.
    """
    return hashlib.sha256(
        "\n".join([SERVICE, *read_lines(token_file).values()]).encode()
    ).hexdigest()
