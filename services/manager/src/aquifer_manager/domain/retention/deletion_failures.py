"""Tracks and publishes failed segment deletions.

Expiration keeps retrying on its own. The topic is a compacted view of pending deletions: the segment id as
key, a JSON value, and a tombstone once the segment is deleted.
"""

import json
from dataclasses import dataclass, replace
from typing import Protocol

import structlog
from aquifer_core.errors import AquiferError
from aquifer_core.ports import Clock, RemoteStorageManager
from aquifer_core.remote_log.replacement import REPLACED_BROKER_ID
from aquifer_core.segment import RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

logger = structlog.get_logger(__name__)


class FailureTopic(Protocol):
    """Where failures are published."""

    async def publish(self, key: str, value: bytes | None) -> None:
        """Writes one record; None is a tombstone. Raises `UnavailableError` if the write fails."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class FailedDeletion:
    """A segment whose deletion failed, `attempts` times as far as this process knows."""

    segment: RemoteLogSegmentMetadata
    reason: str
    attempts: int
    first_failure_ms: int
    last_failure_ms: int

    def document(self, object_keys: tuple[str, ...]) -> bytes:
        """The value to publish."""
        segment = self.segment
        return json.dumps(
            {
                "topic": segment.topic_id_partition.topic,
                "topicId": str(segment.topic_id_partition.topic_id),
                "partition": segment.topic_id_partition.partition,
                "segmentId": str(segment.segment_id.id),
                "startOffset": segment.start_offset,
                "endOffset": segment.end_offset,
                "objectKeys": list(object_keys),
                "reason": self.reason,
                "attempts": self.attempts,
                "firstFailureMs": self.first_failure_ms,
                "lastFailureMs": self.last_failure_ms,
            }
        ).encode()


class DeletionFailures:
    """Records failures, without blocking or raising, and publishes them on `flush`."""

    def __init__(
        self, storage: RemoteStorageManager, topic: FailureTopic | None, *, clock: Clock
    ) -> None:
        """Without a `topic`, failures are kept in memory only."""
        self._storage = storage
        self._topic = topic
        self._clock = clock
        # Both have the segment id as their key. In `_unpublished`, None stands for a tombstone.
        self._failed: dict[str, FailedDeletion] = {}
        self._unpublished: dict[str, FailedDeletion | None] = {}

    def failed(self, segment: RemoteLogSegmentMetadata, error: AquiferError) -> None:
        """Records a failed attempt to delete a segment, and queues it for publication."""
        key, now_ms = str(segment.segment_id.id), self._clock.now_ms()
        known = self._failed.get(key) or FailedDeletion(
            segment=segment, reason="", attempts=0, first_failure_ms=now_ms, last_failure_ms=now_ms
        )
        entry = replace(
            known, reason=error.reason.value, attempts=known.attempts + 1, last_failure_ms=now_ms
        )
        self._failed[key] = self._unpublished[key] = entry

    def deleted(self, segment: RemoteLogSegmentMetadata) -> None:
        """Records that a segment was deleted, and queues a tombstone if a failure may be published.

        `segment` has the state from before this attempt. If its deletion had already started, an
        earlier attempt may have published a failure that this process does not know of.
        """
        key = str(segment.segment_id.id)
        known = self._failed.pop(key, None)
        is_started = segment.state is RemoteLogSegmentState.DELETE_SEGMENT_STARTED
        # A segment that a rewrite has replaced is an exception, and gets a tombstone only after a
        # known failure. Otherwise each compaction of the failure topic would write new tombstones
        # to that topic, without end.
        if known is not None or (is_started and segment.broker_id != REPLACED_BROKER_ID):
            self._unpublished[key] = None

    def last_failure_ms(self, segment: RemoteLogSegmentMetadata) -> int:
        """Wall-clock time of a segment's last failed deletion; 0 if none."""
        known = self._failed.get(str(segment.segment_id.id))
        return 0 if known is None else known.last_failure_ms

    def failing(self) -> list[FailedDeletion]:
        """Segments whose last deletion failed."""
        return list(self._failed.values())

    async def flush(self) -> None:
        """Publishes the changes since the last flush.

        Raises:
            UnavailableError: it could not be published; the next flush tries again.
        """
        if self._topic is None:
            self._unpublished.clear()
            return
        for key in list(self._unpublished):
            entry = self._unpublished[key]
            value = None if entry is None else entry.document(await self._object_keys(entry))
            await self._topic.publish(key, value)
            # A newer entry may have replaced it during the write.
            if self._unpublished[key] is entry:
                del self._unpublished[key]

    async def _object_keys(self, entry: FailedDeletion) -> tuple[str, ...]:
        """The segment's object keys; empty if the store is unavailable, as is likely while deletions fail."""
        try:
            return (await self._storage.describe_segment(entry.segment)).object_keys
        except AquiferError as error:
            logger.debug(
                "objects_unknown", segment_id=str(entry.segment.segment_id.id), error=error
            )
            return ()
