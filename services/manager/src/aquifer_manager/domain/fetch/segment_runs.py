"""Looks up consecutive segments in one request where the metadata plugin supports it."""

from aquifer_core.capabilities.segment_run import SegmentRun, SegmentRuns
from aquifer_core.ports import RemoteLogMetadataManager

from aquifer_manager.domain.fetch.plan import FetchRequest
from aquifer_manager.domain.fetch.segment_finder import SegmentFinder


class RunLookup:
    """Looks up runs. Nothing is cached, since the absence of a transaction index can go stale; see
    `AbortedTransactions`.
    """

    def __init__(self, metadata: RemoteLogMetadataManager, finder: SegmentFinder) -> None:
        self._runs = metadata if isinstance(metadata, SegmentRuns) else None
        self._finder = finder

    async def find(self, request: FetchRequest) -> SegmentRun | None:
        """A reader's next segments; None if metadata is unavailable or does not support runs."""
        if (run := await self._finder.run(request)) is not None:
            return run
        runs, tip = self._runs, request.topic_id_partition
        if runs is None:
            return None
        return await self._finder.hint(
            tip,
            lambda: runs.segment_run(
                tip, request.leader_epoch, request.fetch_offset, request.reach_bytes
            ),
        )
