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
        """Yields the part of a read that earlier attempts have not delivered.

        The read consists of `first` and then `pieces`, and starts from the beginning on every
        attempt. The plan is yielded once, before the first bytes. If `first` is None, the read is
        empty and nothing is yielded.
        """
        if first is None:
            return
        if self.plan is None:
            self.plan = plan
            yield plan
        bytes_to_skip = self.sent_bytes
        async for piece in _after(first, pieces):
            skipped = min(bytes_to_skip, len(piece))
            bytes_to_skip -= skipped
            if skipped == len(piece):
                continue
            rest = memoryview(piece)[skipped:] if skipped else piece
            self.sent_bytes += len(rest)
            yield rest


async def _after(first: Piece, pieces: AsyncIterator[Piece]) -> AsyncGenerator[Piece]:
    yield first
    async for piece in pieces:
        yield piece
