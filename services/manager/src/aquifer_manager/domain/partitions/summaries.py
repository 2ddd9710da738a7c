"""Looks up partition summaries, batched where the metadata plugin supports it."""

from collections.abc import Sequence
from typing import Final

from aquifer_core.capabilities.partition_summary import PartitionSummaries, PartitionSummary
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager
from aquifer_core.runtime.gathered import RequestBatcher

from aquifer_manager.domain.backoff import RETRIABLE

_PER_CALL: Final = 500


class SummaryLookup:
    """Announces leaders and reads summaries; concurrent runs share a call."""

    def __init__(
        self, metadata: RemoteLogMetadataManager, summaries: PartitionSummaries | None
    ) -> None:
        """`summaries` is None if the metadata plugin has none."""
        self._metadata = metadata
        self._summaries = summaries
        # One batcher is for announcements of leader epochs, and the other is for summaries.
        self._leaders: RequestBatcher[tuple[TopicIdPartition, int], None] = RequestBatcher(
            self._announce, most_together=_PER_CALL, is_of_one=_is_of_one
        )
        self._batcher: RequestBatcher[TopicIdPartition, PartitionSummary | None] = RequestBatcher(
            self._summarize, most_together=_PER_CALL, is_of_one=_is_of_one
        )

    async def announce(self, tip: TopicIdPartition, leader_epoch: int) -> None:
        """Announce a leader epoch to metadata, fencing older leaders. Idempotent."""
        await self._leaders.answer((tip, leader_epoch))

    async def summary(self, tip: TopicIdPartition) -> PartitionSummary | None:
        """A partition's summary; None if the plugin does not support summaries."""
        return None if self._summaries is None else await self._batcher.answer(tip)

    async def _announce(self, leaders: Sequence[tuple[TopicIdPartition, int]]) -> list[None]:
        epochs: dict[TopicIdPartition, int] = {}
        for tip, epoch in leaders:
            epochs[tip] = max(epoch, epochs.get(tip, epoch))
        await self._metadata.on_partition_leadership_changes(epochs, [])
        return [None] * len(leaders)

    async def _summarize(
        self, partitions: Sequence[TopicIdPartition]
    ) -> list[PartitionSummary | None]:
        assert self._summaries is not None
        return await self._summaries.partition_summaries([(tip, None) for tip in partitions])


def _is_of_one(error: Exception) -> bool:
    """Whether the error may concern a single partition, as opposed to an outage."""
    return isinstance(error, AquiferError) and not isinstance(error, RETRIABLE)
