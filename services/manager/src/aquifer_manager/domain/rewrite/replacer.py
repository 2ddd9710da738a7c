"""Replaces remote segments (the inputs) with one new segment (the output): begin, upload, commit.

After any failure the output is rolled back. That is safe even if the outcome of the commit is
unknown, because metadata refuses to roll back a committed output.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace

import structlog
from aquifer_core.capabilities.segment_replacement import Replacement, SegmentReplacement
from aquifer_core.errors import AquiferError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import RemoteStorageManager
from aquifer_core.segment import LogSegmentData, RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.ports import segment_log_fields
from aquifer_manager.domain.remote_index.indexes import RemoteIndexes
from aquifer_manager.domain.retention.segment_deletion import SegmentDeletion

logger = structlog.get_logger(__name__)


class Replacer:
    """Replaces remote segments of any partition. It keeps no state.

    `require_store` raises if storage uses the wrong store.
    """

    def __init__(
        self,
        metadata: SegmentReplacement,
        storage: RemoteStorageManager,
        deletion: SegmentDeletion,
        indexes: RemoteIndexes,
        require_store: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._metadata = metadata
        self._storage = storage
        self._deletion = deletion
        self._indexes = indexes
        self._require_store = require_store

    async def replace(
        self, replacement: Replacement, data: LogSegmentData, *, keep_inputs_ms: int
    ) -> RemoteLogSegmentMetadata:
        """Uploads the output, commits it in place of the inputs, and returns its finished metadata.

        The replaced inputs stay in the store for `keep_inputs_ms`.

        Raises:
            AquiferError: A step failed. The commit may still have succeeded, so either the inputs
                or the output serve the offsets; a listing shows which.
        """
        if self._require_store:
            await self._require_store()
        # Metadata allots the generation with which the output must be uploaded.
        replacement = replacement.at(await self._metadata.begin_replacement(replacement))
        output = replacement.output
        try:
            result = await self._storage.copy_log_segment_data(output, data)
            output = replace(output, custom_metadata=result.custom_metadata)
            await self._metadata.commit_replacement(
                replace(replacement, output=output), keep_inputs_ms=keep_inputs_ms
            )
        except AquiferError:
            with suppress(AquiferError):  # the next run finds what is left
                await self.roll_back(output)
            raise
        output = replace(output, state=RemoteLogSegmentState.COPY_SEGMENT_FINISHED)
        self._indexes.replaced(output, result.remote_log_index)
        logger.info(
            "segments_replaced",
            **segment_log_fields(output),
            start_offset=output.start_offset,
            end_offset=output.end_offset,
            inputs=len(replacement.input_ids),
            compacted=replacement.compacts,
        )
        return output

    async def obstacle(self, partition: TopicIdPartition, *, compacts: bool) -> str:
        """Returns why a partition's segments cannot be replaced now, or an empty string if they can."""
        return await self._metadata.replacement_obstacle(partition, compacts=compacts)

    async def roll_back(self, output: RemoteLogSegmentMetadata) -> None:
        """Deletes an output unless it was committed."""
        await self._deletion.roll_back(output)

    async def delete_superseded(self, partition: TopicIdPartition) -> bool:
        """Deletes a compacted partition's data that has no manifest and that other segments cover.

        Returns False, and deletes nothing, if metadata forbids compaction for now.
        """
        if await self.obstacle(partition, compacts=True):
            return False
        await self._deletion.delete_remains(partition, superseded=True)
        return True
