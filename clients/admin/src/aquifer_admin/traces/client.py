"""Client of the embedded collector's query service."""

from pathlib import Path
from typing import Self

from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_rpc.channel import connect
from aquifer_rpc.client.calls import call_unary
from aquifer_rpc.errors import is_unimplemented

from aquifer_admin.services.peer import cause
from aquifer_admin.traces import protocol
from aquifer_admin.traces.protocol import Query, Search
from aquifer_admin.traces.values import Activity, RelatedTrace, TraceDetail, TraceSummary


class TraceQueries:
    """Reads the traces that `aquifer-standalone` keeps. An async context manager.

    Every query raises `UnavailableError`, with the address and a remedy, if the collector does not answer.
    """

    def __init__(
        self, endpoint: str, *, timeout_s: float = 5.0, token_file: Path | None = None
    ) -> None:
        """`endpoint` is the collector's OTLP endpoint, as `http://host:port` or `host:port`.

        A secured cluster's collector needs `token_file`.
        """
        self._address = endpoint.removeprefix("http://").rstrip("/")
        self._timeout_s = timeout_s
        self._token_file = token_file

    async def __aenter__(self) -> Self:
        self._channel = connect(self._address)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._channel.close()

    async def recent(
        self,
        topic: str | None = None,
        *,
        activity: Activity | None = None,
        failed_only: bool = False,
        limit: int = 50,
    ) -> list[TraceSummary]:
        """Returns the newest matching traces, newest first, and at most `protocol.MAX_RESULTS`.

        If more than `limit` match, the kinds of activity share the list, so that the many produce
        traces do not hide copies and cold fetches.
        """
        search = Search(topic=topic, activity=activity, failed_only=failed_only, limit=limit)
        return await self._ask(protocol.RECENT, search)

    async def trace(self, trace_id: str) -> TraceDetail | None:
        """Returns one trace; None if the collector does not have it, or no longer does."""
        found = await self._ask(protocol.TRACE, trace_id)
        return found[0] if found else None

    async def related(self, trace_id: str) -> list[RelatedTrace]:
        """Traces that share offsets, a segment, a WAL file or a span link with this one, oldest first."""
        return await self._ask(protocol.RELATED, trace_id)

    async def _ask[Req, Res](self, query: Query[Req, Res], request: Req) -> Res:
        """Sends one query without retries, and returns its response.

        The request begins with a digest that proves that the caller has a token, if it has one.
        """
        method = self._channel.unary_unary(
            f"/{protocol.SERVICE}/{query.name}",
            request_serializer=query.request.dump_json,
            response_deserializer=query.response.validate_json,
        )
        proof = protocol.proof_of(self._token_file) if self._token_file else ""
        try:
            answer: Res = await call_unary(
                method, (proof, request), deadline_s=self._timeout_s, retry=False
            )
        except AquiferError as error:
            problem = (
                "it is not the collector of aquifer-standalone; use your own trace viewer"
                if is_unimplemented(error)
                else f"{cause(error)}; check `aquifer-standalone status`"
            )
            raise UnavailableError(f"trace collector at {self._address}: {problem}") from error
        return answer
