"""Explains why an offset cannot be read from remote storage, using a trial read."""

import asyncio
from typing import Final

from aquifer_core.errors import (
    AquiferError,
    CorruptDataError,
    ErrorReason,
    RemoteResourceNotFoundError,
)
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_manager.domain.explain.evidence import Evidence, Unknown, reason_of_error
from aquifer_manager.domain.explain.listing import Holding, read_listing
from aquifer_manager.domain.explain.reasons import Explanation, WhyQuestion, WhyReason

_READ_TIMEOUT_S: Final = 10.0
_State = RemoteLogSegmentState
_REASONS_BY_STATE: Final = (
    (_State.COPY_SEGMENT_STARTED, WhyReason.COPY_NOT_FINISHED),
    (_State.DELETE_SEGMENT_STARTED, WhyReason.BEING_DELETED),
    (_State.COPY_SEGMENT_FINISHED, WhyReason.NOT_IN_LINEAGE),
)


class ReadExplainer:
    """Tries what a cold read does: the lookup by leader epoch, then one batch from the store."""

    def __init__(self, storage: RemoteStorageManager, metadata: RemoteLogMetadataManager) -> None:
        self._storage = storage
        self._metadata = metadata

    async def explain(self, tip: TopicIdPartition, evidence: Evidence, offset: int) -> Explanation:
        """Why an offset can or cannot be read."""
        log = evidence.log
        if isinstance(log, Unknown):
            return _explanation(offset, log.reason, log.text, error=log.error)
        if offset < log.log_start_offset:
            text = f"the log starts at {log.log_start_offset}"
            return _explanation(offset, WhyReason.BELOW_LOG_START, text)
        if offset >= log.log_end_offset:
            return _explanation(
                offset, WhyReason.ABOVE_LOG_END, f"the log ends at {log.log_end_offset}"
            )
        if offset >= log.local_log_start_offset:
            text = f"the local log starts at {log.local_log_start_offset}"
            return _explanation(offset, WhyReason.READ_LOCALLY, text)
        epoch = log.epoch_cache().epoch_for_offset(offset)
        if epoch is None:
            text = f"the leader's epochs are {log.lineage()}"
            return _explanation(offset, WhyReason.NO_LEADER_EPOCH, text)
        return await self._looked_up(tip, offset, epoch)

    async def _looked_up(self, tip: TopicIdPartition, offset: int, epoch: int) -> Explanation:
        """Looks up the segment for an offset and leader epoch, and tries a read if there is one."""
        try:
            segment = await self._metadata.remote_log_segment_metadata(tip, epoch, offset)
        except RemoteResourceNotFoundError as error:
            return _explanation(offset, WhyReason.NO_SEGMENT, error.message, error=error)
        except AquiferError as error:
            reason = reason_of_error(error.reason.value, WhyReason.METADATA_UNREACHABLE)
            return _explanation(offset, reason, error.message, error=error)
        if segment is not None:
            return await self._tried(segment, offset)
        return await self._not_found(tip, offset, epoch)

    async def _not_found(self, tip: TopicIdPartition, offset: int, epoch: int) -> Explanation:
        """Explains why the lookup found no segment, by the states of the segments that hold the offset."""
        try:
            listing = await read_listing(self._metadata, tip, Holding(offset), to_offset=offset)
        except AquiferError as error:
            reason = reason_of_error(error.reason.value, WhyReason.METADATA_UNREACHABLE)
            return _explanation(offset, reason, error.message, error=error)
        by_state = {candidate.state: candidate for candidate in listing.chosen}
        for state, reason in _REASONS_BY_STATE:
            if state in by_state:
                segment = by_state[state]
                text = (
                    f"the leader wrote it in epoch {epoch}; the segment has "
                    f"{dict(segment.segment_leader_epochs)} and is {state.name}"
                )
                return _explanation(offset, reason, text, segment.segment_id.id)
        text = f"metadata has no segment for offset {offset} in leader epoch {epoch}"
        return _explanation(offset, WhyReason.NO_SEGMENT, text)

    async def _tried(self, segment: RemoteLogSegmentMetadata, offset: int) -> Explanation:
        """Reads one batch at `offset` from the store, and explains the outcome."""
        segment_id = segment.segment_id.id
        size_bytes = 0
        try:
            async with (
                asyncio.timeout(_READ_TIMEOUT_S),
                closing(self._storage.fetch_records(segment, offset, 1)) as pieces,
            ):
                async for piece in pieces:
                    size_bytes += len(piece)
        except TimeoutError:
            text = f"the store did not respond within {_READ_TIMEOUT_S:g} s"
            return _explanation(offset, WhyReason.STORE_UNREACHABLE, text, segment_id)
        except AquiferError as error:
            return _explanation(offset, _reason_of_read(error), error.message, segment_id, error)
        text = f"a trial read returned a batch of {size_bytes} bytes"
        return _explanation(offset, WhyReason.READABLE, text, segment_id)


def _reason_of_read(error: AquiferError) -> WhyReason:
    if error.reason is ErrorReason.ENCRYPTION_KEY_UNAVAILABLE:
        return WhyReason.ENCRYPTION_KEY_UNAVAILABLE
    if isinstance(error, RemoteResourceNotFoundError):
        return WhyReason.OBJECTS_MISSING
    if isinstance(error, CorruptDataError):
        return WhyReason.OBJECTS_CORRUPT
    return WhyReason.STORE_UNREACHABLE


def _explanation(
    offset: int,
    reason: WhyReason,
    text: str,
    segment_id: KafkaUuid | None = None,
    error: AquiferError | None = None,
) -> Explanation:
    return Explanation(
        question=WhyQuestion.UNREADABLE,
        reason=reason,
        text=text,
        start_offset=offset,
        end_offset=offset,
        segment_id=segment_id,
        last_error_reason="" if error is None else error.reason.value,
        last_error="" if error is None else error.message,
    )
