"""Progress of a retryable fetch."""

from collections.abc import AsyncGenerator, AsyncIterator

from aquifer_core.remote_log.fetch_plan import FetchPlan

from aquifer_manager.domain.fetch.plan import FetchRequest

Piece = bytes | memoryview


class FetchProgress:
    """The plan and the bytes already delivered for a fetch."""

    def __init__(self, request: FetchRequest) -> None:
        self.request = request
        self.plan: FetchPlan | None = None
        self.sent_bytes = 0

    async def rest(
        self, plan: FetchPlan, first: Piece | None, pieces: AsyncIterator[Piece]
    ) -> AsyncGenerator[FetchPlan | Piece]:
        """The undelivered remainder of a restarted read; the plan comes with the first bytes."""
        if first is None:
            return
        if self.plan is None:
            self.plan = plan
            yield plan
        skip = self.sent_bytes
        async for piece in _after(first, pieces):
            cut = min(skip, len(piece))
            skip -= cut
            if cut == len(piece):
                continue
            rest = memoryview(piece)[cut:] if cut else piece
            self.sent_bytes += len(rest)
            yield rest


async def _after(first: Piece, pieces: AsyncIterator[Piece]) -> AsyncGenerator[Piece]:
    yield first
    async for piece in pieces:
        yield piece
