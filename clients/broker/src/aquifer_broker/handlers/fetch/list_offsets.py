"""ListOffsets: earliest, latest, tiered and by timestamp.

A *lookup* is the query for one partition. It is a *search* if it must look through the records'
timestamps, which may read the disk or remote storage.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from enum import IntEnum
from typing import Final

import structlog
from aquifer_core.errors import (
    AquiferError,
    ErrorReason,
    OffsetOutOfRangeError,
    RemoteStorageUnavailableError,
)
from kio.schema.errors import ErrorCode

from aquifer_broker.handlers.services import ApiHandler
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.log.base import Log
from aquifer_broker.log.values import TimestampAndOffset
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.protocol.messages.requests import ListOffsetsPartition, ListOffsetsRequest
from aquifer_broker.protocol.messages.responses import (
    ListOffsetsPartitionResponse,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)

logger = structlog.get_logger(__name__)


class _Special(IntEnum):
    """Timestamps with a special meaning."""

    LATEST = -1
    EARLIEST = -2
    MAX_TIMESTAMP = -3
    EARLIEST_LOCAL = -4
    LATEST_TIERED = -5
    EARLIEST_PENDING_UPLOAD = -6


_SINCE_VERSION: Final = {
    _Special.LATEST: 1,
    _Special.EARLIEST: 1,
    _Special.MAX_TIMESTAMP: 7,
    _Special.EARLIEST_LOCAL: 8,
    _Special.LATEST_TIERED: 9,
    _Special.EARLIEST_PENDING_UPLOAD: 11,
}
_OFFSET_NOT_AVAILABLE_SINCE: Final = 5
_LOCAL_SEARCHES: Final = 8
_REMOTE_SEARCHES: Final = 64
_UNBOUNDED: Final = (_Special.LATEST, _Special.EARLIEST, _Special.EARLIEST_LOCAL)


class _Searches:
    """Bounds the searches of one request, which share disk threads and the manager with all others."""

    def __init__(self) -> None:
        self.local = asyncio.Semaphore(_LOCAL_SEARCHES)
        self.remote = asyncio.Semaphore(_REMOTE_SEARCHES)


@dataclass(frozen=True, slots=True, kw_only=True)
class _Lookup:
    hosted: Partition
    timestamp: int
    version: int
    names_replica: bool
    read_committed: bool
    searches: _Searches

    @property
    def is_search(self) -> bool:
        return self.timestamp >= 0 or self.timestamp == _Special.MAX_TIMESTAMP

    @property
    def log(self) -> Log:
        return self.hosted.log

    @property
    def last_fetchable_offset(self) -> int:
        return self.log.last_stable_offset if self.read_committed else self.log.high_watermark


@dataclass(frozen=True, slots=True, kw_only=True)
class _Found:
    offset: int = -1
    timestamp_ms: int = -1
    leader_epoch: int = -1


_NOT_FOUND: Final = _Found()


class ListOffsetsHandler(ApiHandler):
    """Handles ListOffsets v1 to v11."""

    async def __call__(self, call: Call[ListOffsetsRequest]) -> ListOffsetsResponse:
        """Looks up the offset of each partition.

        Searches run concurrently, and each times out on its own at the request's deadline. As in
        Kafka, a partition that the request names twice gets INVALID_REQUEST. A coordinated
        partition whose tail could not catch up with the journal gets NOT_LEADER_OR_FOLLOWER.
        """
        body = call.body
        timeout_ms = millis(body.timeout)
        if timeout_ms <= 0:
            timeout_ms = self._services.config.remote_list_offsets_timeout_ms
        deadline_s = asyncio.get_running_loop().time() + timeout_ms / 1000
        times_named = Counter(
            (topic.name, part.partition_index) for topic in body.topics for part in topic.partitions
        )
        behind = await self._services.partitions.catch_up(
            (topic.name, (partition.partition_index for partition in topic.partitions))
            for topic in body.topics
        )
        searches = _Searches()
        topics: list[ListOffsetsTopicResponse] = []
        async with asyncio.TaskGroup() as group:
            for topic in body.topics:
                partitions = []
                for partition in topic.partitions:
                    # The branches below replace this error, unless the partition is named twice.
                    result = _response(partition.partition_index, ErrorCode.invalid_request)
                    partitions.append(result)
                    key = (topic.name, partition.partition_index)
                    if key in behind:
                        result["error_code"] = ErrorCode.not_leader_or_follower
                    elif times_named[key] == 1:
                        lookup = self._lookup(call, topic.name, partition, searches)
                        if isinstance(lookup, ErrorCode):
                            result["error_code"] = lookup
                        elif lookup.is_search:
                            group.create_task(self._fill(result, lookup, deadline_s))
                        else:
                            await self._fill(result, lookup, deadline_s)
                    await call.pace.pause()
                topics.append({"name": topic.name, "partitions": partitions})
                await call.pace.pause()
        return {"topics": topics}

    def _lookup(
        self,
        call: Call[ListOffsetsRequest],
        topic: str,
        requested: ListOffsetsPartition,
        searches: _Searches,
    ) -> _Lookup | ErrorCode:
        """Returns the lookup for a requested partition, or the error if it is not served here."""
        epoch = requested.current_leader_epoch
        hosted = self._services.partitions.serving(topic, requested.partition_index, epoch)
        if isinstance(hosted, ErrorCode):
            return hosted
        return _Lookup(
            hosted=hosted,
            timestamp=requested.timestamp,
            version=call.version,
            names_replica=call.body.replica_id >= 0,
            read_committed=call.body.isolation_level != 0,
            searches=searches,
        )

    async def _fill(
        self, result: ListOffsetsPartitionResponse, lookup: _Lookup, deadline_s: float
    ) -> None:
        """Runs a lookup until `deadline_s`, and writes its offset or its error into `result`."""
        try:
            async with asyncio.timeout_at(deadline_s):
                answer = _unless_stale(lookup, await self._answer(lookup))
        except TimeoutError:
            answer = ErrorCode.request_timed_out
        except AquiferError as failure:
            answer = error_code_of(failure, unavailable=ErrorCode.kafka_storage_error)
        except Exception:
            logger.exception("list_offsets_failed", partition=str(lookup.hosted.topic_id_partition))
            answer = ErrorCode.unknown_server_error
        result.update(_response(result["partition_index"], answer))

    async def _answer(self, lookup: _Lookup) -> _Found | ErrorCode:
        """Returns the offset for a real timestamp, or for one of Kafka's special values.

        `_bounded` turns an offset that the client may not fetch yet into "not found".
        """
        if lookup.timestamp >= 0:
            return _bounded(lookup, await self._by_time(lookup))
        try:
            special = _Special(lookup.timestamp)
        except ValueError:
            return ErrorCode.unsupported_version
        if special is _Special.MAX_TIMESTAMP and lookup.names_replica:
            # From a replica, -3 asks for the local log start: it was NEXT_LOCAL_TIMESTAMP in the
            # tiered storage proposal.
            return await _earliest_local(lookup)
        if lookup.version < _SINCE_VERSION[special]:
            return ErrorCode.unsupported_version
        found = await _ANSWERS[special](lookup)
        if special is _Special.MAX_TIMESTAMP:
            found = await self._with_remote_maximum(lookup, found)
        return found if special in _UNBOUNDED else _bounded(lookup, found)

    async def _with_remote_maximum(self, lookup: _Lookup, local: _Found) -> _Found:
        """Returns a remote record with a timestamp at least as large as `local`'s, or else `local`.

        `local` is the record with the largest timestamp in the local log. As in Kafka, a log on
        disk is searched only locally. A tail is searched from the log start, which may be remote.
        """
        log, remote = lookup.log, self._services.remote
        if remote is None or log.max_timestamp_start_offset >= log.local_log_start_offset:
            return local
        async with lookup.searches.remote:
            timestamps = await remote.max_timestamps(log)
        # These are the segments' maxima, in descending order. The largest may belong to a deleted
        # record, so each is tried in turn.
        for timestamp_ms in timestamps:
            if timestamp_ms < max(0, local.timestamp_ms):
                break
            found = await self._by_time(replace(lookup, timestamp=timestamp_ms))
            if found.offset >= 0:
                return found
        return local

    async def _by_time(self, lookup: _Lookup) -> _Found:
        """Returns the first record at or after the lookup's timestamp, or offset -1 if there is none.

        It searches the remote segments, and then the local log.
        """
        log = lookup.log
        remote = self._services.remote
        record: TimestampAndOffset | None = None
        # The highest remote offset is briefly unknown after a restart. Remote data is then evident
        # from a local log that starts above the log start.
        has_remote_part = (
            log.highest_offset_in_remote_storage >= 0
            or log.log_start_offset < log.local_log_start_offset
        )
        if log.lacks_leader_epochs:
            # Without leader epochs the remote search would find nothing, and a later record would be
            # returned.
            raise RemoteStorageUnavailableError(
                f"the leader epochs of {log.topic_id_partition} were lost and are not restored yet",
                reason=ErrorReason.NOT_READY,
            )
        if remote is not None and log.tiering_enabled and has_remote_part:
            async with lookup.searches.remote:
                record = await remote.offset_for_timestamp(log, lookup.timestamp)
        if record is None:
            try:
                async with lookup.searches.local:
                    record = await log.offset_for_timestamp(lookup.timestamp)
            except OffsetOutOfRangeError:
                # Diskless records left the local log during the search.
                return await self._by_time(lookup)
        return _of_record(record)


def _unless_stale(lookup: _Lookup, result: _Found | ErrorCode) -> _Found | ErrorCode:
    """Returns `result`, or a retriable error if a new leader's result may be too low.

    Until its high watermark reaches the start of its epoch, a new leader may trail its predecessor,
    and offsets must not go backwards (KIP-207). That affects the latest offset, and a search that
    found nothing.
    """
    if isinstance(result, ErrorCode):
        return result
    has_caught_up = lookup.log.high_watermark >= lookup.hosted.epoch_start_offset
    if has_caught_up:
        return result
    is_affected = lookup.timestamp == _Special.LATEST or (lookup.is_search and result.offset < 0)
    if not is_affected:
        return result
    if lookup.version < _OFFSET_NOT_AVAILABLE_SINCE:
        return ErrorCode.leader_not_available
    return ErrorCode.offset_not_available


def _response(index: int, answer: _Found | ErrorCode) -> ListOffsetsPartitionResponse:
    found = _NOT_FOUND if isinstance(answer, ErrorCode) else answer
    return {
        "partition_index": index,
        "error_code": answer if isinstance(answer, ErrorCode) else ErrorCode.none,
        "timestamp": found.timestamp_ms,
        "offset": found.offset,
        "leader_epoch": found.leader_epoch,
    }


def _of_record(record: TimestampAndOffset | None) -> _Found:
    if record is None:
        return _Found()
    epoch = record.leader_epoch if record.leader_epoch is not None else -1
    return _Found(offset=record.offset, timestamp_ms=record.timestamp_ms, leader_epoch=epoch)


def _bounded(lookup: _Lookup, found: _Found) -> _Found:
    """Hide offsets that the client could not fetch."""
    return _Found() if found.offset >= lookup.last_fetchable_offset else found


def _at(log: Log, offset: int) -> _Found:
    epoch = log.leader_epochs.epoch_for_offset(offset)
    return _Found(offset=offset, leader_epoch=-1 if epoch is None else epoch)


async def _latest(lookup: _Lookup) -> _Found:
    """Returns the end of what the client may fetch, with the newest leader epoch that is known."""
    hosted, log_epoch = lookup.hosted, lookup.log.latest_epoch
    # The metadata's epoch counts only for a leader that stamps its epoch on new batches.
    metadata_epoch = hosted.leader_epoch if hosted.writes_batches else -1
    # A coordinated partition's log may get records of a new leader epoch before this broker hears of
    # that epoch. With the older epoch, the offset would later look truncated.
    epoch = max(metadata_epoch, -1 if log_epoch is None else log_epoch)
    return _Found(offset=lookup.last_fetchable_offset, leader_epoch=epoch)


async def _earliest(lookup: _Lookup) -> _Found:
    return _at(lookup.log, lookup.log.log_start_offset)


async def _max_timestamp(lookup: _Lookup) -> _Found:
    async with lookup.searches.local:
        return _of_record(await lookup.log.max_timestamp())


async def _earliest_local(lookup: _Lookup) -> _Found:
    return _at(lookup.log, lookup.log.local_log_start_offset)


async def _latest_tiered(lookup: _Lookup) -> _Found:
    offset = lookup.log.highest_offset_in_remote_storage
    return _at(lookup.log, offset) if lookup.log.tiering_enabled and offset >= 0 else _NOT_FOUND


async def _earliest_pending_upload(lookup: _Lookup) -> _Found:
    """Returns the first offset that is not tiered yet; -1 without tiering, or while it is unknown."""
    log = lookup.log
    if not log.tiering_enabled:
        return _Found()
    highest = log.highest_offset_in_remote_storage
    is_remote_end_unknown = highest < 0 and log.log_start_offset != log.local_log_start_offset
    if is_remote_end_unknown:
        return _NOT_FOUND
    return _at(log, max(highest + 1, log.log_start_offset))


_ANSWERS: Final[dict[_Special, Callable[[_Lookup], Awaitable[_Found]]]] = {
    _Special.LATEST: _latest,
    _Special.EARLIEST: _earliest,
    _Special.MAX_TIMESTAMP: _max_timestamp,
    _Special.EARLIEST_LOCAL: _earliest_local,
    _Special.LATEST_TIERED: _latest_tiered,
    _Special.EARLIEST_PENDING_UPLOAD: _earliest_pending_upload,
}
