"""Finds out whether a read replica's broker can read its source, by reading it as a consumer would."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, NamedTuple

from aquifer_core.cluster_metadata.read_replica import SourceRange
from aquifer_core.errors import (
    AquiferError,
    DeadlineExceededError,
    ErrorReason,
    OffsetOutOfRangeError,
    PermissionDeniedError,
    QuotaExceededError,
    UnauthenticatedError,
)
from aquifer_core.health.findings import Finding, FindingCode
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import RemoteLogMetadataManager, RemoteStorageManager
from aquifer_core.runtime.streams import closing
from aquifer_core.segment import IsolationLevel, RemoteLogSegmentMetadata
from aquifer_core.state import RemoteLogSegmentState

from aquifer_broker.read_replica.damage import is_loss, unreadable
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch

_SAMPLED_PARTITIONS: Final = 3
_SEARCHED_PARTITIONS: Final = 500
_DEADLINE_S: Final = 10.0


class _Service(NamedTuple):
    """A service of the source, and the broker's setting with its address."""

    name: str
    key: str


_METADATA: Final = _Service("metadata service", "remote.log.metadata.endpoints")
_MANAGER: Final = _Service("manager", "aquifer.manager.endpoints")
_STORAGE: Final = _Service("storage service", "remote.log.storage.endpoints")


class _UnusableError(Exception):
    """Nothing can be read. The arguments are the cause and the remedy."""


class SourceProbe:
    """Reads the newest segment of a sample of up to three partitions.

    The sample stays the same between runs, so that the source answers from its caches. An *extent*
    is a partition's range of tiered offsets at the source.

    `partitions` lists the read replica's partitions, and `is_known` tells whether a partition is
    one of them. `check_storage` raises unless a storage service is ready.
    """

    def __init__(
        self,
        *,
        broker: str,
        partitions: Callable[[], Sequence[TopicIdPartition]],
        is_known: Callable[[TopicIdPartition], bool],
        ranges: Callable[[Sequence[TopicIdPartition]], Awaitable[Sequence[SourceRange]]],
        check_storage: Callable[[], Awaitable[None]],
        manager: ManagerClient,
        metadata: RemoteLogMetadataManager,
        storage: RemoteStorageManager,
    ) -> None:
        self._broker = broker
        self._partitions = partitions
        self._is_known = is_known
        self._ranges = ranges
        self._check_storage = check_storage
        self._manager = manager
        self._metadata = metadata
        self._storage = storage
        self._sample: list[TopicIdPartition] = []
        # The partitions that have yet to be considered for the sample.
        self._unsearched: deque[TopicIdPartition] = deque()

    async def run(self) -> list[Finding]:
        """Returns one finding if the source is unreadable, or else one for each lost segment met."""
        try:
            return await self._read_sample()
        except _UnusableError as error:
            cause, remedy = error.args
            cause = f"{self._broker} cannot read the source's records: {cause}"
            return [FindingCode.SOURCE_UNAVAILABLE.found(self._broker, cause, remedy)]

    async def _read_sample(self) -> list[Finding]:
        """Reads the newest segment of each sampled partition, and returns a finding for each lost one.

        If a newest segment is lost and no segment has been read yet, the partition's oldest segment
        is tried too. That tells a single loss from a source of which nothing is readable.

        Raises:
            _UnusableError: A service of the source fails, or every segment that was tried is lost.
        """
        losses: list[tuple[TopicIdPartition, int, AquiferError]] = []
        has_read = False
        for tip, extent in await self._refresh_sample():
            if (newest := await self._newest_segment(tip, extent)) is None:
                continue
            if (loss := await self._loss_of(newest)) is not None:
                # The manager's caches may have named a segment that was deleted or replaced.
                if (newest := await self._newest_segment(tip, extent, fresh=True)) is None:
                    continue
                loss = await self._loss_of(newest)
            if loss is None:
                has_read = True
                continue
            losses.append((tip, max(newest.start_offset, extent.start_offset), loss))
            if not has_read and (oldest := await self._oldest_segment(tip)) is not None:
                has_read = await self._loss_of(oldest) is None
        # The reads may have come from a cache, so check separately that the store is available.
        with _asking(_STORAGE):
            await self._check_storage()
        if losses and not has_read:
            # Perhaps only these partitions are lost. Shrink the sample, so that the next run adds
            # other partitions to it.
            self._sample = self._sample[:1]
            _, _, error = losses[0]
            raise _UnusableError(
                f"none of the sampled segments is readable: {error.message}",
                "give the source's storage service that key"
                if error.reason is ErrorReason.ENCRYPTION_KEY_UNAVAILABLE
                else f"check that {_STORAGE.key} names a storage service on the source's bucket and key"
                " prefix; if it does, restore the objects",
            )
        return [unreadable(tip, offset, error.message) for tip, offset, error in losses]

    async def _refresh_sample(self) -> list[tuple[TopicIdPartition, SourceRange]]:
        """Updates the sample, and returns its partitions with their extents.

        A partition leaves the sample if it has no tiered records. While the sample is too small,
        each call considers up to `_SEARCHED_PARTITIONS` more partitions.

        Raises:
            _UnusableError: Some partitions have tiered records, but the source knows the extent of
                none of them.
        """
        tips = self._sample
        if len(tips) < _SAMPLED_PARTITIONS:
            if not self._unsearched:
                self._unsearched = deque(self._partitions())
            unsearched = self._unsearched
            count = min(len(unsearched), _SEARCHED_PARTITIONS)
            tips = [*tips, *(unsearched.popleft() for _ in range(count))]
        tips = list(filter(self._is_known, dict.fromkeys(tips)))
        with _asking(_METADATA):
            extents = await self._ranges(tips)
        tiered = [
            (tip, extent) for tip, extent in zip(tips, extents, strict=True) if _has_records(extent)
        ]
        found = [(tip, extent) for tip, extent in tiered if extent.is_known]
        if tiered and not found:
            tip, _ = tiered[0]
            self._sample = [tip]
            raise _UnusableError(
                f"no leader has reported {tip.topic}-{tip.partition} to the source's database, as after a rebuild",
                "start the source's brokers, and run `aquifer status` at the source",
            )
        sample, rest = found[:_SAMPLED_PARTITIONS], found[_SAMPLED_PARTITIONS:]
        if rest:
            # These partitions qualify too, so they are considered first when the sample has room.
            self._unsearched.extendleft(tip for tip, _ in reversed(rest))
        self._sample = [tip for tip, _ in sample]
        return sample

    async def _newest_segment(
        self, tip: TopicIdPartition, extent: SourceRange, *, fresh: bool = False
    ) -> RemoteLogSegmentMetadata | None:
        """Asks the manager which segment has the last tiered offset. `fresh` bypasses its caches.

        Returns None if the segment has just been deleted, or the manager is busy.
        """
        offset = extent.end_offset - 1
        request = RemoteFetch(
            topic_id_partition=tip,
            leader_epoch=extent.last_epoch,
            fetch_offset=offset,
            max_bytes=1,
            min_one_batch=False,
            isolation=IsolationLevel.READ_UNCOMMITTED,
            lineage=((extent.last_epoch, offset),),
            local_log_start_offset=extent.end_offset,
        )
        with _asking(_MANAGER):
            try:
                return (await self._manager.plan_fetch(request, _DEADLINE_S, fresh=fresh)).segment
            except OffsetOutOfRangeError, QuotaExceededError:
                return None

    async def _oldest_segment(self, tip: TopicIdPartition) -> RemoteLogSegmentMetadata | None:
        with _asking(_METADATA):
            async with (
                asyncio.timeout(_DEADLINE_S),
                closing(self._metadata.list_remote_log_segments(tip)) as listing,
            ):
                async for segment in listing:
                    if segment.state is RemoteLogSegmentState.COPY_SEGMENT_FINISHED:
                        return segment
        return None

    async def _loss_of(self, segment: RemoteLogSegmentMetadata) -> AquiferError | None:
        """Test-reads a segment, and returns the error if it is lost, or else None.

        The read asks for the last offset, so the storage service decodes the segment's last chunk.
        Its limit is one byte, so no records are sent. A failure that is neither a loss nor an
        exceeded quota raises `_UnusableError`.
        """
        records = self._storage.fetch_records(segment, segment.end_offset, 1, min_one_batch=False)
        with _asking(_STORAGE):
            try:
                async with asyncio.timeout(_DEADLINE_S), closing(records):
                    await anext(records, None)
            except QuotaExceededError:
                pass  # Storage is busy serving other reads.
            except AquiferError as error:
                if not is_loss(error):
                    raise
                return error
        return None


def _has_records(extent: SourceRange) -> bool:
    last = extent.end_offset - 1
    is_given_up = any(gap.accepted and last in gap.offsets for gap in extent.gaps)
    return extent.start_offset <= last and not is_given_up


@contextmanager
def _asking(service: _Service) -> Iterator[None]:
    """Turns a failed call to a service of the source into an `_UnusableError` with a remedy."""
    name = f"the source's {service.name}"
    try:
        yield
    except (PermissionDeniedError, UnauthenticatedError) as error:
        raise _UnusableError(
            f"{name} refuses it: {error.message}",
            "give the broker's credential the role replica there",
        ) from error
    except (AquiferError, TimeoutError) as error:
        failure = error if isinstance(error, AquiferError) else DeadlineExceededError("timed out")
        remedy = f"check {service.key}, and run `aquifer status` at the source"
        if failure.reason is ErrorReason.PEER_UNAVAILABLE:
            remedy = f"start it, or correct {service.key} and the broker's TLS settings"
        raise _UnusableError(f"{name}: {failure.message}", remedy) from error
