"""Fetch v4 to v17: long-polled local reads and remote reads.

v5   The response has the log start offset.
v7   Sessions (KIP-227). Only followers get one; a consumer that asks gets session id 0.
v9   The request has the current leader epoch (KIP-320).
v11  The request has a rack, and followers serve consumers (KIP-392).
v12  The request has the last fetched epoch, and the response a diverging one (KIP-595).
v13  Topics are named by id (KIP-516).
v15  The replica id is part of the replica state (KIP-903).
v17  The only version that is served to followers.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from functools import partial
from itertools import islice
from math import inf
from typing import Final, cast

import structlog
from aquifer_core.cluster_metadata.topology import TopicInfo
from aquifer_core.errors import AquiferError
from aquifer_core.formats.batches.batch_layout import BATCH_HEADER_BYTES
from aquifer_core.ids import TopicIdPartition
from kio.schema.errors import ErrorCode
from kio.schema.fetch.v17.request import FetchRequest as FollowerRequest

from aquifer_broker.diskless.zones import zone_of
from aquifer_broker.handlers.fetch.catch_up import FetchCatchUp
from aquifer_broker.handlers.fetch.read import FetchPass, FetchTarget, PartitionRead
from aquifer_broker.handlers.fetch.remote import read_remote
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.log.values import FetchIsolation
from aquifer_broker.protocol.client import Client
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.entities import millis
from aquifer_broker.protocol.messages.fetch import (
    DIVERGENCE_SINCE,
    LEADER_EPOCH_SINCE,
    RACK_SINCE,
    SESSIONS_SINCE,
    FetchRequest,
    FetchResponse,
    PartitionResponse,
    TopicResponse,
    key_of,
    replica_id_of,
    topic_response,
)
from aquifer_broker.protocol.traffic_metrics import fetched
from aquifer_broker.replication.fetcher import FETCH_VERSION

logger = structlog.get_logger(__name__)

# How long a slow WAL download can hide new records of other partitions.
_DOWNLOAD_POLL_S: Final = 0.1
_PAUSE_EVERY: Final = 64
# Above the size of any real request's header and of a partition with its topic's name.
_FIXED_BYTES: Final = 64 * 1024
_BYTES_PER_PARTITION: Final = 320


class FetchHandler:
    """Handles Fetch."""

    def __init__(self, services: BrokerServices) -> None:
        self._services = services

    async def __call__(self, call: Call[FetchRequest]) -> FetchResponse:
        """Waits for `min_bytes` up to `max_wait`, or for remote reads up to `remote.fetch.max.wait.ms`."""
        body, version = call.body, call.version
        if (replica_id := replica_id_of(body, version)) >= 0:
            return await self._replica_fetch(call, replica_id)
        # Epochs 0 and -1 mean a full fetch, whatever the session id; kafka-go sends the id -1.
        if version >= SESSIONS_SINCE and body.session_epoch not in (0, -1):
            return {"error_code": ErrorCode.fetch_session_id_not_found, "responses": ()}
        with closing(FetchCatchUp(self._services.partitions)) as catch_up:
            return await self._consumer_fetch(call, catch_up)

    async def _consumer_fetch(
        self, call: Call[FetchRequest], catch_up: FetchCatchUp
    ) -> FetchResponse:
        async with self._read_min_bytes(call, await self._targets(call), catch_up) as reads:
            self._services.hot.fetched(
                call.client,
                local=any(read.size_bytes for read in reads),
                remote=any(read.remote for read in reads),
            )
            throttle_ms = await read_remote(self._services, reads)
            for read in reads:
                if read.size_bytes and read.target.topic is not None:
                    fetched(read.target.topic.topic, read.size_bytes)
            return {
                "throttle_time": throttle_ms,
                "error_code": ErrorCode.none,
                "session_id": 0,
                "responses": await _by_topic(call, reads),
            }

    async def _replica_fetch(self, call: Call[FetchRequest], replica_id: int) -> FetchResponse:
        """A replica id moves the high watermark and reveals uncommitted records, so only that broker may use it."""
        body, version = call.body, call.version
        if version >= FETCH_VERSION and self._services.sender_of(call) == replica_id:
            call.client.is_broker = True
            sessions = self._services.replication.sessions
            return await sessions.fetch(cast(FollowerRequest, body), call.client)
        error = ErrorCode.cluster_authorization_failed
        reads = await call.pace.map(
            lambda target: PartitionRead(target=target, error=error), await self._targets(call)
        )
        return {"error_code": error, "responses": await _by_topic(call, reads)}

    async def _targets(self, call: Call[FetchRequest]) -> list[FetchTarget]:
        targets: list[FetchTarget] = []
        version = call.version
        has_epoch, has_last_epoch = version >= LEADER_EPOCH_SINCE, version >= DIVERGENCE_SINCE
        for number, requested in enumerate(call.body.topics, 1):
            key = key_of(requested, version)
            topic = self._services.find_topic(key)
            for each in requested.partitions:
                targets.append(
                    FetchTarget(
                        by_id=not isinstance(key, str),
                        topic=_identity(topic, each.partition),
                        partition=each.partition,
                        fetch_offset=each.fetch_offset,
                        max_bytes=each.partition_max_bytes,
                        current_leader_epoch=each.current_leader_epoch if has_epoch else -1,
                        last_fetched_epoch=each.last_fetched_epoch if has_last_epoch else -1,
                    )
                )
                if not len(targets) % _PAUSE_EVERY:
                    await call.pace.pause()
            if not number % _PAUSE_EVERY:
                await call.pace.pause()
        return targets

    @asynccontextmanager
    async def _read_min_bytes(
        self, call: Call[FetchRequest], targets: Sequence[FetchTarget], catch_up: FetchCatchUp
    ) -> AsyncIterator[Sequence[PartitionRead]]:
        """Reads until `min_bytes` are available or the timeout (Kafka's `DelayedFetch`).

        The response can be smaller than what is available, because a read ends with its segment or
        with a whole batch. Records are released while waiting, and read again.
        """
        loop = asyncio.get_running_loop()
        body, client = call.body, call.client
        # A waiting request occupies `queued.max.request.bytes`, so one that is padded does not wait.
        is_padded = call.request.size_bytes > _FIXED_BYTES + _BYTES_PER_PARTITION * len(targets)
        deadline_s = loop.time() + (0 if is_padded else millis(body.max_wait) / 1000)
        download_wait_s = self._services.config.remote_fetch_max_wait_ms / 1000
        download_deadline_s = loop.time() + download_wait_s
        max_bytes = min(body.max_bytes, self._services.config.fetch_max_bytes)
        # Never wait for more bytes than the fetch may return.
        min_bytes = min(body.min_bytes, max_bytes)
        while True:
            catch_up.begin_pass()
            with self._pass(call, max_bytes) as fetch_pass:
                reads = []
                for target in targets:
                    reads.append(await fetch_pass.read(target))
                    if not len(reads) % _PAUSE_EVERY:
                        await call.pace.pause()
                size_bytes = sum(read.size_bytes for read in reads)
                missing_bytes = min_bytes - size_bytes
                if size_bytes and missing_bytes > 0:
                    missing_bytes = min_bytes - sum(read.counted_bytes for read in reads)
                is_enough, until_s = missing_bytes <= 0, deadline_s
                if fetch_pass.downloads and not size_bytes:
                    # Committed records exist, so even a fetch without a wait should get some.
                    is_enough, until_s = False, max(deadline_s, download_deadline_s)
                elif is_enough and fetch_pass.lacks_downloads and size_bytes < min_bytes:
                    # The rest is on its way, and is given the time of a remote read.
                    deadline_s = min(deadline_s, loop.time() + download_wait_s)
                    is_enough, until_s = False, deadline_s
                catching_up = catch_up.check(fetch_pass.unsure)
                # Copies that are behind get the time of a remote read, or more while nothing else is there.
                awaits_copies = catching_up is not None and not (
                    client.hurried
                    or (
                        loop.time() >= download_deadline_s
                        and (size_bytes or any(read.remote for read in reads))
                    )
                )
                if not awaits_copies and (
                    is_enough
                    or (size_bytes and fetch_pass.cut_short)
                    or any(read.remote or read.ends_the_wait for read in reads)
                    or client.hurried
                    or loop.time() >= until_s
                ):
                    yield reads
                    return
            if catching_up is not None:
                await asyncio.wait([catching_up], timeout=_DOWNLOAD_POLL_S)
            elif fetch_pass.downloads:
                timeout_s = min(_DOWNLOAD_POLL_S, until_s - loop.time())
                await asyncio.wait(fetch_pass.downloads, timeout=timeout_s)
            else:
                await _wait_for_records(reads, _isolation(body), missing_bytes, deadline_s, client)

    def _pass(self, call: Call[FetchRequest], max_bytes: int) -> FetchPass:
        body = call.body
        return FetchPass(
            self._services,
            isolation=_isolation(body),
            rack=body.rack_id if call.version >= RACK_SINCE else None,
            max_bytes=max_bytes,
            reader=call.client,
            has_zone=zone_of(call.request.client_id) is not None,
            listener=call.client.listener,
        )


def _identity(topic: TopicInfo | None, partition: int) -> TopicIdPartition | None:
    """None if the identity is invalid."""
    return topic.id_of(partition) if topic is not None and partition >= 0 else None


def _isolation(body: FetchRequest) -> FetchIsolation:
    return FetchIsolation.TXN_COMMITTED if body.isolation_level else FetchIsolation.HIGH_WATERMARK


async def _wait_for_records(
    reads: Sequence[PartitionRead],
    isolation: FetchIsolation,
    missing_bytes: int,
    deadline_s: float,
    client: Client,
) -> None:
    """Returns when enough new bytes are readable, at the deadline, or when the client disconnects."""
    wakeup = asyncio.Event()
    # Only the partitions that moved are looked at again, since a fetch may have thousands.
    moved = set(range(len(reads)))
    new_bytes = [0] * len(reads)

    def on_move(index: int) -> None:
        moved.add(index)
        wakeup.set()

    with ExitStack() as undo:
        undo.callback(client.watch(wakeup.set))
        for index, read in enumerate(reads):
            if read.hosted is not None:
                undo.callback(read.hosted.subscribe(partial(on_move, index)))
        # The next read reports a failed disk.
        with suppress(TimeoutError, AquiferError):
            async with asyncio.timeout_at(deadline_s):
                while not client.hurried:
                    while moved:
                        index = moved.pop()
                        missing_bytes += new_bytes[index]
                        new_bytes[index] = _new_bytes(reads[index], isolation, missing_bytes)
                        missing_bytes -= new_bytes[index]
                        if missing_bytes <= 0:
                            return
                    wakeup.clear()
                    await wakeup.wait()


def _new_bytes(read: PartitionRead, isolation: FetchIsolation, missing_bytes: int) -> int:
    """The bytes committed since a read; all that are missing if it would now fail or be cut short."""
    hosted, before = read.hosted, read.offsets
    if hosted is None or before is None:
        return 0
    log = hosted.log
    if (
        hosted.leader_epoch != read.leader_epoch
        or not hosted.serves_consumers
        or log.local_log_start_offset != before.local_log_start_offset
    ):
        return missing_bytes
    committed_only = isolation is FetchIsolation.TXN_COMMITTED
    old_bound = before.last_stable_offset if committed_only else before.high_watermark
    if (bound := log.upper_bound(isolation)) <= old_bound:
        return 0
    if log.rolled_between(old_bound, bound):
        return missing_bytes
    # A first batch is returned whatever its size.
    room_bytes = read.target.max_bytes - read.available_bytes if read.available_bytes else inf
    if missing_bytes <= min(BATCH_HEADER_BYTES, room_bytes):
        return missing_bytes
    return int(max(0, min(room_bytes, log.size_between(old_bound, bound))))


async def _by_topic(
    call: Call[FetchRequest], reads: Sequence[PartitionRead]
) -> list[TopicResponse]:
    rest, version = iter(await call.pace.map(_partition, reads)), call.version
    return [
        topic_response(key_of(each, version), [*islice(rest, len(each.partitions))])
        for each in call.body.topics
    ]


def _partition(read: PartitionRead) -> PartitionResponse:
    offsets = read.offsets
    answer: PartitionResponse = {
        "partition_index": read.target.partition,
        "error_code": read.error,
        "high_watermark": offsets.high_watermark if offsets else -1,
        "last_stable_offset": offsets.last_stable_offset if offsets else -1,
        "log_start_offset": offsets.log_start_offset if offsets else -1,
        "aborted_transactions": None,
        "records": read.records,
    }
    if read.aborted is not None:
        answer["aborted_transactions"] = [
            {"producer_id": each.producer_id, "first_offset": each.first_offset}
            for each in read.aborted
        ]
    if read.preferred_replica is not None:
        answer["preferred_read_replica"] = read.preferred_replica
    if read.diverging is not None:
        epoch, end_offset = read.diverging
        answer["diverging_epoch"] = {"epoch": epoch, "end_offset": end_offset}
    return answer
