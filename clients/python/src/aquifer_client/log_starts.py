"""Declares log starts before records are deleted, so that the audit does not report a loss."""

from collections.abc import Sequence

from aquifer_core.health.bounds import Declaration
from aquifer_core.ids import TopicIdPartition
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert.known_bounds import BOUNDS_PER_MESSAGE

from aquifer_client.services.metadata import MetadataServiceClient


class SharedDeclarations:
    """Declares the log starts of concurrent callers in one request."""

    def __init__(self, channel: Channel) -> None:
        self._metadata = MetadataServiceClient(channel)
        self._batcher: RequestBatcher[tuple[TopicIdPartition, int], None] = RequestBatcher(
            self._send, most_together=BOUNDS_PER_MESSAGE
        )

    async def declare(self, starts: Sequence[tuple[TopicIdPartition, int]]) -> None:
        """Returns once the log starts are recorded."""
        for start in starts:
            await self._batcher.answer(start)

    async def _send(self, starts: Sequence[tuple[TopicIdPartition, int]]) -> list[None]:
        # `dict` keeps the last value of a key, which after sorting is a partition's highest start.
        highest = dict(sorted(starts))
        await self._metadata.declare_log_starts(Declaration(*start) for start in highest.items())
        return [None] * len(starts)
