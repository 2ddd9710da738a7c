"""The leader's side of replication: Fetch requests of followers, with incremental sessions (KIP-227).

A session has an *entry* for each partition that its follower fetches. The entry's *position* is
what the follower last sent for the partition: its fetch offset, epochs and size limit. An entry is
*served* while this broker leads the partition in the position's epoch and the follower is one of
its replicas. The *watermarks* are the high watermark and the log start offset.
"""

import asyncio
import itertools
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Final
from uuid import UUID

from aquifer_core.errors import AquiferError, OffsetOutOfRangeError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.ids import KafkaUuid
from kio.schema.errors import ErrorCode

from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.base import Log
from aquifer_broker.log.values import FetchIsolation
from aquifer_broker.protocol.client import Client
from aquifer_broker.protocol.messages.fetch import replica_id_of
from aquifer_broker.protocol.messages.requests import FetchPartition, FetchRequest
from aquifer_broker.protocol.messages.responses import (
    FetchableTopicResponse,
    FetchEpochEndOffset,
    FetchPartitionData,
    FetchResponse,
)
from aquifer_broker.replication.throttle import ReplicationThrottle

_LOG_END: Final = FetchIsolation.LOG_END
_MAX_INT32: Final = 2**31 - 1
_WATERMARK_LINGER_S: Final = 0.1
"""How long a new high watermark waits for records to travel with, which saves a round trip per append."""
_AWAITED_LINGER_S: Final = 0.01
"""The shorter linger for when something waits for the follower to learn the watermarks: the
follower's consumers, a deletion of records, or the ISR."""

SessionKey = tuple[int, int]
"""Topic id and partition. A `UUID` is hashed and compared in Python, so the id is an int."""


def session_key(topic_id: UUID | None, partition: int) -> SessionKey:
    """The key of a partition."""
    return 0 if topic_id is None else topic_id.int, partition


def next_session_epoch(epoch: int) -> int:
    """The epoch of the next request of a session; it wraps to 1."""
    return epoch % _MAX_INT32 + 1


@dataclass(slots=True, eq=False)
class _Entry:
    topic_id: UUID | None
    position: FetchPartition
    partition: Replica
    unsubscribe: Callable[[], None] = lambda: None
    sent_watermarks: tuple[int, int] = -1, -1

    @property
    def is_synced(self) -> bool:
        """Whether the follower reports the current leader epoch as its last fetched epoch."""
        return self.position.last_fetched_epoch == self.position.current_leader_epoch


class _Session:
    """The partitions one follower fetches. A request costs time only for those that changed.

    Attributes:
        changed: Entries that may have something to send, longest waiting first.
        outside_isr: Entries for which every request counts as a fetch, so that an idle follower can rejoin.
        interrupted: The request in flight, or else the next one, must not wait.
    """

    def __init__(self, session_id: int, replica_id: int) -> None:
        self.id = session_id
        self.replica_id = replica_id
        self.epoch = 0
        self.entries: dict[SessionKey, _Entry] = {}
        self.changed: dict[_Entry, None] = {}
        self.outside_isr: dict[_Entry, None] = {}
        self.interrupted = False
        self.wakeup = asyncio.Event()

    def mark(self, entry: _Entry) -> None:
        self.changed[entry] = None
        if self.replica_id not in entry.partition.info.isr:
            self.outside_isr[entry] = None
        self.wakeup.set()

    def remove(self, key: SessionKey) -> None:
        if (entry := self.entries.pop(key, None)) is not None:
            entry.unsubscribe()
            self.changed.pop(entry, None)
            self.outside_isr.pop(entry, None)

    def interrupt(self) -> None:
        self.interrupted = True
        self.wakeup.set()

    def close(self) -> None:
        for key in tuple(self.entries):
            self.remove(key)
        self.interrupt()


class _Response:
    """A Fetch response that is being built. `size_bytes` counts its record bytes."""

    def __init__(self, max_bytes: int) -> None:
        self.topics: list[FetchableTopicResponse] = []
        self._partitions: dict[int, list[FetchPartitionData]] = {}
        self.max_bytes = max_bytes
        self.size_bytes = 0

    def add(self, topic_id: UUID | None, partition: int, error: ErrorCode) -> FetchPartitionData:
        """Adds a partition with an error code and no data, and returns it to be filled in."""
        added: FetchPartitionData = {
            "partition_index": partition,
            "error_code": error,
            "high_watermark": -1,
            "log_start_offset": -1,
            "aborted_transactions": None,
            "records": b"",
        }
        topic_key = 0 if topic_id is None else topic_id.int
        if (partitions := self._partitions.get(topic_key)) is None:
            partitions = self._partitions[topic_key] = []
            self.topics.append({"topic_id": topic_id, "partitions": partitions})
        partitions.append(added)
        return added

    def add_entry(self, entry: _Entry, error: ErrorCode = ErrorCode.none) -> FetchPartitionData:
        """Adds an entry's partition with its current watermarks, and notes them as sent."""
        added = self.add(entry.topic_id, entry.position.partition, error)
        log = entry.partition.log
        entry.sent_watermarks = log.high_watermark, log.log_start_offset
        added["high_watermark"], added["log_start_offset"] = entry.sent_watermarks
        return added


class FetchSessions:
    """Serves followers from the local log only. Each follower has one session and one response in flight.

    A partition that gets an error or a diverging epoch leaves the session until the follower names
    it again. `has_selector` is set if a replica selector may send consumers to followers.
    """

    def __init__(
        self, partitions: HostedPartitions, throttle: ReplicationThrottle, *, has_selector: bool
    ) -> None:
        self._has_selector = has_selector
        self._partitions = partitions
        self._throttle = throttle
        self._sessions: dict[int, _Session] = {}
        self._ids = itertools.count()

    def interrupt(self, replica_id: int) -> None:
        """Ends a follower's long poll, because it has more partitions to ask for."""
        if (session := self._sessions.get(replica_id)) is not None:
            session.interrupt()

    async def fetch(self, request: FetchRequest, client: Client) -> FetchResponse:
        """Answers the Fetch of an authenticated broker."""
        session = self._session_for(request)
        if isinstance(session, ErrorCode):
            return {"error_code": session, "responses": ()}
        response = _Response(request.max_bytes)
        self._apply_request(session, request, response)
        unwatch = client.watch(session.interrupt)
        try:
            await self._poll(
                session,
                response,
                0 if client.long_polls_ended else request.max_wait.total_seconds(),
            )
        finally:
            unwatch()
        return {
            "error_code": ErrorCode.none,
            "session_id": session.id,
            "responses": response.topics,
        }

    def _session_for(self, request: FetchRequest) -> _Session | ErrorCode:
        """Returns the request's session with its epoch advanced, or an error if they do not match.

        A full fetch, whose session epoch is 0 or -1, replaces the follower's session with a new
        one.
        """
        replica_id = replica_id_of(request)
        session = self._sessions.get(replica_id)
        if request.session_epoch <= 0:
            if session is not None:
                session.close()
            session = _Session(next(self._ids) % _MAX_INT32 + 1, replica_id)
            self._sessions[replica_id] = session
        elif session is None or session.id != request.session_id:
            return ErrorCode.fetch_session_id_not_found
        elif session.epoch != request.session_epoch:
            return ErrorCode.invalid_fetch_session_epoch
        session.epoch = next_session_epoch(session.epoch)
        return session

    def _apply_request(self, session: _Session, request: FetchRequest, response: _Response) -> None:
        """Updates the session from a request, and records the follower's progress in each partition.

        Errors and diverging epochs are added to `response`.
        """
        for forgotten in request.forgotten_topics_data:
            for partition in forgotten.partitions:
                session.remove(session_key(forgotten.topic_id, partition))
        named: dict[_Entry, None] = {}
        for topic in request.topics:
            for position in topic.partitions:
                found = self._entry_for(session, topic.topic_id, position)
                if isinstance(found, ErrorCode):
                    response.add(topic.topic_id, position.partition, found)
                else:
                    named[found] = None
        broker_epoch = request.replica_state.replica_epoch if request.replica_state else -1
        # An incremental request omits idle partitions. Where the follower is outside the ISR, they
        # count as fetched anyway, so that it can rejoin. `session.mark` refills `outside_isr`.
        fetched, session.outside_isr = named | session.outside_isr, {}
        for entry in fetched:
            if (rejection := _rejection(session, entry)) is not None:
                _reject(session, entry, response, rejection)
                continue
            entry.partition.record_fetch(
                session.replica_id,
                broker_epoch,
                entry.position.fetch_offset,
                entry.position.log_start_offset,
                is_synced=entry.is_synced,
            )
            session.mark(entry)

    def _entry_for(
        self, session: _Session, topic_id: UUID | None, position: FetchPartition
    ) -> _Entry | ErrorCode:
        """Returns the session's entry for a partition, with its new position, or an error code.

        The entry is created anew if the partition is new to the session or its leader epoch has
        changed.
        """
        key = session_key(topic_id, position.partition)
        entry = session.entries.get(key)
        epoch = position.current_leader_epoch
        if entry is not None and entry.position.current_leader_epoch == epoch:
            entry.position = position
            return entry
        session.remove(key)
        if topic_id is None:
            return ErrorCode.unknown_topic_id
        partition = self._partitions.hosted_leader(
            KafkaUuid(topic_id.bytes), position.partition, epoch
        )
        if isinstance(partition, ErrorCode):
            return partition
        entry = session.entries[key] = _Entry(topic_id, position, partition)
        entry.unsubscribe = partition.subscribe(partial(session.mark, entry))
        return entry

    async def _poll(self, session: _Session, response: _Response, max_wait_s: float) -> None:
        """Fills the response, waiting up to `max_wait_s` until there are records or errors to send.

        A partition that has new watermarks but no records does not end the wait at once. It only
        shortens the wait, in case records follow soon, and is added when the wait ends.
        """
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + max_wait_s
        watermarks_only: dict[_Entry, None] = {}
        while True:
            session.wakeup.clear()
            # `wait_s` is how much longer an empty response may be held back.
            wait_s = await self._collect(session, response, watermarks_only)
            now_s = loop.time()
            deadline_s = min(deadline_s, now_s + wait_s)
            # Timers have a resolution of a millisecond.
            if response.topics or session.interrupted or deadline_s - now_s < 0.001:
                break
            timer = loop.call_at(deadline_s, session.wakeup.set)
            try:
                await session.wakeup.wait()
            finally:
                timer.cancel()
        session.interrupted = False
        for entry in watermarks_only:
            if _is_served(session, entry):
                response.add_entry(entry)

    async def _collect(
        self, session: _Session, response: _Response, watermarks_only: dict[_Entry, None]
    ) -> float:
        """Adds the records and errors of the session's changed entries to the response.

        An entry that has no records, but must still be sent, is put in `watermarks_only` instead.
        It may *linger*, which means that it waits a moment in case records follow. It lingers only
        briefly if it is *awaited*: something may be waiting for the follower to receive it.

        Returns:
            The longest time that an empty response may still be held back.
        """
        wait_s = inf
        for entry in tuple(session.changed):
            watermarks_only.pop(entry, None)
            if not _is_served(session, entry):
                _reject(session, entry, response, ErrorCode.not_leader_or_follower)
            elif entry.position.fetch_offset < entry.partition.log.log_end_offset:
                wait_s = min(wait_s, await self._read(session, entry, response))
            else:
                session.changed.pop(entry, None)
                log = entry.partition.log
                sent_high_watermark, sent_log_start = entry.sent_watermarks
                # DeleteRecords waits for a new log start to arrive. The ISR waits for a follower
                # that is not synced, which learns from an empty entry that it has the whole log.
                is_awaited = log.log_start_offset != sent_log_start or not entry.is_synced
                if is_awaited or log.high_watermark != sent_high_watermark:
                    watermarks_only[entry] = None
                    # Consumers that read from the follower wait for its high watermark.
                    is_awaited |= self._has_selector or log.config.diskless_enable
                    wait_s = min(wait_s, _AWAITED_LINGER_S if is_awaited else _WATERMARK_LINGER_S)
        return wait_s

    async def _read(self, session: _Session, entry: _Entry, response: _Response) -> float:
        """Adds an entry's records to the response if they fit, or its error if the read fails.

        Returns the time until the throttle allows the read, or infinity if it was not throttled.
        """
        partition, position = entry.partition, entry.position
        max_bytes = min(position.partition_max_bytes, response.max_bytes - response.size_bytes)
        if max_bytes <= 0:
            return inf
        if rate := self._throttle.rate_of(partition, session.replica_id):
            if (delay_s := rate.delay_s()) > 0:
                return delay_s
            max_bytes = rate.limit(max_bytes)
        records: Buffer = b""
        error, offset = ErrorCode.none, position.fetch_offset
        try:
            # Try the recent appends in memory first. As in Kafka, only the response's first batch
            # may exceed the size limit.
            records = partition.log.read_now(offset, max_bytes, _LOG_END) or await _read_file(
                partition.log, offset, max_bytes, min_one_batch=not response.size_bytes
            )
        except OffsetOutOfRangeError:
            error = _range_error(entry)
        except AquiferError:
            error = ErrorCode.kafka_storage_error
        # A read that waited for the disk may have seen the records of a later leader.
        if not _is_served(session, entry):
            error = ErrorCode.not_leader_or_follower
        if error is not ErrorCode.none:
            _reject(session, entry, response, error)
        elif records:
            session.changed.pop(entry, None)
            response.add_entry(entry)["records"] = records
            response.size_bytes += len(records)
            if rate:
                rate.record(len(records))
        return inf


async def _read_file(log: Log, offset: int, max_bytes: int, *, min_one_batch: bool) -> Buffer:
    read = await log.read(offset, max_bytes, min_one_batch=min_one_batch, isolation=_LOG_END)
    return read.records


def _is_served(session: _Session, entry: _Entry) -> bool:
    partition = entry.partition
    return (
        partition.leads_in(entry.position.current_leader_epoch)
        and session.replica_id in partition.followers
    )


def _rejection(session: _Session, entry: _Entry) -> ErrorCode | FetchEpochEndOffset | None:
    """Returns why an entry's position cannot be served, or None if it can.

    The reason is an error code, or the epoch and offset at which the follower's log diverges.
    """
    log, offset = entry.partition.log, entry.position.fetch_offset
    if not _is_served(session, entry):
        return ErrorCode.not_leader_or_follower
    divergence = entry.partition.divergence(offset, entry.position.last_fetched_epoch)
    if divergence is not None:
        epoch, end_offset = divergence
        if epoch < 0:  # This log knows no end for the follower's epoch.
            return ErrorCode.offset_out_of_range
        return {"epoch": epoch, "end_offset": end_offset}
    if not log.held_start_offset <= offset <= log.log_end_offset:
        return _range_error(entry)
    return None


def _range_error(entry: _Entry) -> ErrorCode:
    log = entry.partition.log
    if log.log_start_offset <= entry.position.fetch_offset < log.local_log_start_offset:
        return ErrorCode.offset_moved_to_tiered_storage
    return ErrorCode.offset_out_of_range


def _reject(
    session: _Session, entry: _Entry, response: _Response, reason: ErrorCode | FetchEpochEndOffset
) -> None:
    """Adds an entry's error or diverging epoch to the response, and drops it from the session."""
    if reason is ErrorCode.offset_out_of_range:
        # The follower will restart its log at the log start that is reported here. Report the kept
        # start, which may be lower. The follower then also replicates the deleted records that
        # have yet to be tiered for the trash.
        response.add_entry(entry, reason)["log_start_offset"] = (
            entry.partition.log.kept_start_offset
        )
    elif isinstance(reason, ErrorCode):
        response.add_entry(entry, reason)
    else:
        response.add_entry(entry)["diverging_epoch"] = reason
    session.remove(session_key(entry.topic_id, entry.position.partition))
