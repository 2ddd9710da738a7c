"""The components that all links of a manager share, and the shared state of one link."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import IO, Final

from aquifer.metadata.v1 import link_service_pb2 as pb
from aquifer_client.services.metadata import MetadataServiceClient
from aquifer_client.tiered_ranges import TieredRanges
from aquifer_core.bounds.services import SEGMENT_CHANGES
from aquifer_core.cluster_metadata.links import LinkPatterns
from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.errors import ConcurrentUpdateError, ErrorReason, InvalidRequestError
from aquifer_core.health.findings import Finding
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock, RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.runtime.gathered import RequestBatcher
from aquifer_core.segment import RemoteLogSegmentMetadataUpdate
from aquifer_rpc.channel import Channel
from aquifer_rpc.convert import segment_update_to_pb

from aquifer_manager.domain.links.configs import REMOTE_BYTES, REMOTE_MINUTES
from aquifer_manager.domain.partitions.topic_config import RetentionOverrides
from aquifer_manager.domain.ports import Telemetry
from aquifer_manager.domain.quota import ByteQuota
from aquifer_manager.domain.retention.segment_deletion import SegmentDeletion

_UPLOADS: Final = 32
_GATHER_S: Final = 0.2


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkParts:
    """The components that all links use.

    Attributes:
        channels: To the metadata service and to the storage service.
        history: The services that may have a source's tiered segments. They are only read.
        scratch: Opens an empty file that is gone once it is closed.
        require_store: Raises if storage uses the wrong store.
        write_manifest: Returns once the bucket has the present cluster metadata.
        audited_loss: Returns a loss that an audit has found in a topic; see `Audits.loss_in`.
    """

    channels: tuple[Channel, Channel]
    metadata: RemoteLogMetadataManager
    storage: RemoteStorageManager
    history: tuple[RemoteLogMetadataManager, RemoteStorageManager]
    deletion: SegmentDeletion
    scratch: Callable[[], IO[bytes]]
    require_store: Callable[[], Awaitable[None]]
    write_manifest: Callable[[], Awaitable[None]]
    audited_loss: Callable[[str, float], Finding | None]
    clock: Clock
    telemetry: Telemetry
    retention: RetentionOverrides


class LinkContext:
    """One link on this manager.

    Attributes:
        link, patterns: The definition; empty until it has been read.
        extents: Reads which offsets of a partition have been copied to this cluster. Concurrent
            calls share one request.
        finishes: Marks uploaded segments as finished. Concurrent calls share one request.
        uploads: Limits the uploads that run at once.
        quota: Limits the bytes per second that are read from the source.
        overridden: The keys among `FOREIGN_DEFAULTS` that this manager or a broker sets.
        reaches_source: The last reading of the source's topics and offsets has succeeded.
        enforces_acls: This cluster denies what no ACL allows.
        guards_protected, withholding_brokers: As in `SyncLinkResponse`.
        delay_ms: The time between two segments of a partition that has caught up.
        broker_bytes, bucket_bytes: What has been read from the source's brokers, and from its segments.
    """

    def __init__(self, parts: LinkParts, run: pb.LinkRun) -> None:
        self.parts: Final = parts
        self.run: Final = run
        self.clock: Final = parts.clock
        self.service: Final = MetadataServiceClient(parts.channels[0])
        self.ranges: Final = TieredRanges(parts.channels[0])
        self.extents: Final = RequestBatcher(
            self._extents, most_at_once=1, most_together=1000, is_of_one=lambda _: False
        )
        self.finishes: Final = RequestBatcher(
            self._finish,
            most_at_once=1,
            most_together=SEGMENT_CHANGES.most,
            is_of_one=lambda error: isinstance(error, ConcurrentUpdateError | InvalidRequestError),
        )
        self.uploads: Final = asyncio.Semaphore(_UPLOADS)
        self.quota: Final = ByteQuota(None, reason=ErrorReason.COPY_QUOTA, clock=parts.clock)
        self.link, self.patterns = pb.Link(), LinkPatterns("")
        retention = {
            REMOTE_MINUTES: parts.retention.minutes,
            REMOTE_BYTES: parts.retention.size_bytes,
        }
        self.overridden: Final = {key for key, value in retention.items() if value is not None}
        self.reaches_source = self.enforces_acls = self.guards_protected = False
        self.withholding_brokers: Sequence[int] = ()
        self.delay_ms = 0
        self.broker_bytes = self.bucket_bytes = 0

    async def _extents(self, partitions: Sequence[TopicIdPartition]) -> list[SourceRange]:
        found = await self.ranges.of(partitions)
        return [found[partition] for partition in partitions]

    async def _finish(self, updates: Sequence[RemoteLogSegmentMetadataUpdate]) -> list[None]:
        finished = map(segment_update_to_pb, updates)
        await self.service.finish_linked_segments(run=self.run, finished=finished)
        # Other partitions keep the uploads busy during this wait, and the next batch gets larger.
        if self.uploads.locked():
            await asyncio.sleep(_GATHER_S)
        return [None] * len(updates)
