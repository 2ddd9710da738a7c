"""Fetch v4 to v17: long-polled local reads and remote reads.

v5   The response has the log start offset.
v7   Sessions (KIP-227). Those of consumers are in `session_cache`, those of followers in `replication`.
v9   The request has the current leader epoch (KIP-320).
v11  The request has a rack, and followers serve consumers (KIP-392).
v12  The request has the last fetched epoch, and the response a diverging one (KIP-595).
v13  Topics are named by id (KIP-516).
v15  The replica id is part of the replica state (KIP-903).
v17  The only version that is served to followers.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import cache
from typing import Final

from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.zones import zone_of
from aquifer_broker.handlers.fetch.catch_up import FetchCatchUp
from aquifer_broker.handlers.fetch.read import FetchPass, FetchTarget, PartitionRead
from aquifer_broker.handlers.fetch.remote import read_remote
from aquifer_broker.handlers.fetch.response import refused_topics, session_topics, watermarks_of
from aquifer_broker.handlers.fetch.session import PAUSE_EVERY, FetchSession, SessionEntry
from aquifer_broker.handlers.fetch.session_cache import SessionCache
from aquifer_broker.handlers.fetch.waiting import wait_for_records
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.hosting.selector import RackConsumer
from aquifer_broker.log.values import FetchIsolation
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.messages.fetch import RACK_SINCE, replica_id_of
from aquifer_broker.protocol.messages.requests import FetchRequest
from aquifer_broker.protocol.messages.responses import FetchResponse
from aquifer_broker.protocol.traffic_metrics import fetched
from aquifer_broker.replication.fetcher import FETCH_VERSION

# How long a slow WAL download can hide new records of other partitions.
_DOWNLOAD_POLL_S: Final = 0.1
# Above the size of any real request's header and of a partition with its topic's name.
_FIXED_BYTES: Final = 64 * 1024
_BYTES_PER_PARTITION: Final = 320


class FetchHandler:
    """Handles Fetch, inside `SessionCache.serve`."""

    def __init__(self, services: BrokerServices, sessions: SessionCache) -> None:
        self._services = services
        self._sessions = sessions

    async def __call__(self, call: Call[FetchRequest]) -> FetchResponse:
        """Serves a consumer's fetch, or passes a follower's to the replication sessions.

        A consumer's fetch waits for `min_bytes` up to `max_wait`, and for remote reads up to
        `remote.fetch.max.wait.ms`.
        """
        body, version = call.body, call.version
        if (replica_id := replica_id_of(body)) < 0:
            session = self._sessions.session_of(call.client)
            partitions = self._services.partitions
            async with partitions.readers:
                with closing(FetchCatchUp(self._services.view, partitions)) as catch_up:
                    return await _ConsumerFetch(self._services, call, session).run(catch_up)
        # A follower's fetch moves the high watermark and reveals uncommitted records, so it must
        # come from the broker that has this replica id. Followers use `FETCH_VERSION`.
        if version >= FETCH_VERSION and self._services.sender_of(call) == replica_id:
            call.client.is_broker = True
            sessions = self._services.replication.sessions
            return await sessions.fetch(body, call.client)
        error = ErrorCode.cluster_authorization_failed
        return {"error_code": error, "responses": await refused_topics(call, error)}


class _ConsumerFetch:
    """Serves one Fetch request of a consumer.

    It reads in *passes*, with a wait between them. The session has one *entry* for each partition,
    and a pass reads only the entries that have changed. A read is *idle* if it found nothing and
    will not until the partition changes. A diskless partition's records may first need a *download*
    of WAL files, and a coordinated partition's *tail* (in-memory log) may first need to catch up.
    """

    __slots__ = ("_allows", "_call", "_isolation", "_services", "_session")

    def __init__(
        self, services: BrokerServices, call: Call[FetchRequest], session: FetchSession
    ) -> None:
        self._services = services
        self._call = call
        self._session = session
        self._isolation = (
            FetchIsolation.TXN_COMMITTED
            if call.body.isolation_level
            else FetchIsolation.HIGH_WATERMARK
        )
        # Whether the ACLs let the client read a topic, cached by name; None if no check is needed.
        self._allows: Callable[[str], bool] | None = None
        if call.allows_topic is not None:
            self._allows = cache(call.allows_topic)

    async def run(self, catch_up: FetchCatchUp) -> FetchResponse:
        """Repeats passes until `min_bytes` are available or the time is up, and returns the response.

        Each iteration reads, decides whether to respond, and otherwise waits for a tail, a download
        or new records. Tails and downloads get as much time as a remote read
        (`remote.fetch.max.wait.ms`), so they can delay the response beyond `max_wait`.

        The response can be smaller than what is available, because a read ends with its segment or
        with a whole batch. The records of a pass are released before a wait, and read again by the
        next pass.
        """
        loop, call, session = asyncio.get_running_loop(), self._call, self._session
        body, client, config = call.body, call.client, self._services.config
        # A request holds its share of `queued.max.request.bytes` while it waits. So a request that
        # is padded, far larger than its partitions need, is not allowed to wait.
        is_padded = call.request.size_bytes > _FIXED_BYTES + _BYTES_PER_PARTITION * session.size
        now_s = loop.time()
        deadline_s = now_s + (0 if is_padded else millis(body.max_wait) / 1000)
        download_wait_s = config.remote_fetch_max_wait_ms / 1000
        download_deadline_s = now_s + download_wait_s
        max_bytes = min(body.max_bytes, config.fetch_max_bytes)
        # Never wait for more bytes than the fetch may return.
        min_bytes = min(body.min_bytes, max_bytes)
        while True:
            catch_up.begin_pass()
            with self._new_pass(max_bytes) as fetch_pass:
                entries = session.changed_in_order()
                reads, denied_count = await self._read(fetch_pass, entries)
                size_bytes = fetch_pass.local_bytes
                missing_bytes = min_bytes - size_bytes
                if size_bytes and missing_bytes > 0:
                    # As in Kafka, available bytes count even if this pass did not read them.
                    missing_bytes = min_bytes - sum(read.counted_bytes for read in reads)
                is_enough = missing_bytes <= 0
                respond_by_s = deadline_s
                if fetch_pass.downloads and not size_bytes:
                    # Records exist, but none is downloaded yet. Wait for them even past `max_wait`.
                    is_enough = False
                    respond_by_s = max(deadline_s, download_deadline_s)
                elif is_enough and fetch_pass.lacks_downloads and size_bytes < min_bytes:
                    # Enough records exist, but only some are downloaded. Wait for the rest, but
                    # not past `max_wait`.
                    is_enough = False
                    deadline_s = min(deadline_s, loop.time() + download_wait_s)
                    respond_by_s = deadline_s

                catching_up = (
                    catch_up.check(fetch_pass.maybe_stale) if fetch_pass.maybe_stale else ()
                )
                awaits_tails = False
                if catching_up and not client.long_polls_ended:
                    # Overdue tails are still awaited while there is nothing else to return.
                    has_other_records = size_bytes > 0 or fetch_pass.has_remote
                    awaits_tails = loop.time() < download_deadline_s or not has_other_records

                should_respond = not awaits_tails and (
                    is_enough
                    or (size_bytes and fetch_pass.cut_short)  # Waiting would add no records.
                    or fetch_pass.has_remote  # `_respond` runs the remote reads.
                    or any(read.ends_the_wait for read in reads)  # An error or a redirection.
                    or denied_count == session.size  # The ACLs deny every partition.
                    or client.long_polls_ended
                    or loop.time() >= respond_by_s
                )
                if should_respond:
                    return await self._respond(fetch_pass, entries, reads)
            if catching_up:
                await asyncio.wait(
                    catching_up, timeout=_DOWNLOAD_POLL_S, return_when=asyncio.FIRST_COMPLETED
                )
            elif fetch_pass.downloads:
                timeout_s = min(_DOWNLOAD_POLL_S, respond_by_s - loop.time())
                await asyncio.wait(fetch_pass.downloads, timeout=timeout_s)
            else:
                await wait_for_records(session, self._isolation, missing_bytes, deadline_s, client)

    def _new_pass(self, max_bytes: int) -> FetchPass:
        """Returns a new pass for this request, which reads at most about `max_bytes`."""
        services, call, client = self._services, self._call, self._call.client
        has_zone = zone_of(call.request.client_id) is not None
        # A consumer that names its rack may be sent to a replica in that rack (KIP-392).
        consumer = None
        if call.body.rack_id:
            consumer = RackConsumer(
                view=services.view,
                rack=call.body.rack_id,
                client=client,
                correlation_id=call.request.correlation_id,
                has_zone=has_zone,
                has_selector=bool(services.config.replica_selector),
                # KafkaJS copes badly with a preferred replica. It is recognised by Fetch v11 on a
                # connection that has not sent ApiVersions.
                is_like_kafkajs=call.version == RACK_SINCE and not client.asked_versions,
            )
        return FetchPass(
            services,
            isolation=self._isolation,
            max_bytes=max_bytes,
            reader=client,
            positions=client.positions,
            may_follow=call.version >= RACK_SINCE,
            has_zone=has_zone,
            consumer=consumer,
        )

    async def _read(
        self, fetch_pass: FetchPass, entries: Sequence[SessionEntry]
    ) -> tuple[list[PartitionRead], int]:
        """Reads the partition of each entry, and stores the read in the entry.

        An entry's previous read is resumed if possible, which skips the ACL and partition checks.

        Returns:
            The reads that are neither idle nor denied by ACLs, and the number of denied entries.
        """
        session = self._session
        changed, reads, denied_count = session.changed, [], 0
        for number, entry in enumerate(entries, 1):
            read = entry.read
            entry.answer = None  # The cached response belongs to the previous read.
            if read is None or not fetch_pass.resume(read, entry.position.fetch_offset):
                target = self._target(entry)
                if self._allows is not None and _is_denied(entry, self._allows):
                    read = PartitionRead(target=target, error=ErrorCode.topic_authorization_failed)
                    denied_count += 1
                else:
                    read = await fetch_pass.read(target)
                entry.read = read
                entry.watch(read.hosted)
            entry.has_moved = False
            if not read.is_idle:
                if read.error is not ErrorCode.topic_authorization_failed:
                    reads.append(read)
            elif session.is_full or entry.sent == watermarks_of(read):
                # Later passes can skip an idle entry, unless an incremental response must still
                # report its new watermarks. No change is missed, because nothing was awaited since
                # the partition was found idle.
                changed.discard(entry)
            if not number % PAUSE_EVERY:
                await self._call.pace.pause()
        return reads, denied_count

    def _target(self, entry: SessionEntry) -> FetchTarget:
        """Returns what to read for a session's entry, and looks up the entry's topic if needed."""
        position = entry.position
        # Once found, a topic is kept: a waiting fetch must not continue in a new topic of that name.
        if entry.topic is None and position.partition >= 0:
            topic = self._services.find_topic(entry.key)
            entry.topic = None if topic is None else topic.id_of(position.partition)
        return FetchTarget(
            by_id=not isinstance(entry.key, str),
            topic=entry.topic,
            partition=position.partition,
            fetch_offset=position.fetch_offset,
            max_bytes=position.partition_max_bytes,
            current_leader_epoch=position.current_leader_epoch,
            last_fetched_epoch=position.last_fetched_epoch,
        )

    async def _respond(
        self, fetch_pass: FetchPass, entries: Sequence[SessionEntry], reads: Sequence[PartitionRead]
    ) -> FetchResponse:
        """Runs the pass's remote reads, records the fetch's metrics, and builds the response."""
        services, call, is_remote = self._services, self._call, fetch_pass.has_remote
        services.hot.fetched(call.client, local=fetch_pass.local_bytes > 0, remote=is_remote)
        throttle_ms = await read_remote(services, reads) if is_remote else 0
        fetch_pass.responded()
        by_topic: dict[str, int] = {}
        for read in reads:
            if read.records and (tip := read.target.topic) is not None:
                by_topic[tip.topic] = by_topic.get(tip.topic, 0) + len(read.records)
        for topic, size_bytes in by_topic.items():
            fetched(topic, size_bytes)
        return {
            "throttle_time": throttle_ms,
            "error_code": ErrorCode.none,
            "session_id": self._session.id,
            "responses": await session_topics(self._session, entries, call.pace),
        }


def _is_denied(entry: SessionEntry, allows: Callable[[str], bool]) -> bool:
    """Returns whether the ACLs deny an entry's topic.

    A name is checked whether or not its topic exists. An unknown id is not denied, but fails in the
    read.
    """
    name = entry.key if entry.topic is None else entry.topic.topic
    return isinstance(name, str) and not allows(name)
