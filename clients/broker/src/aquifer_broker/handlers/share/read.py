"""Reads and acquires records for a share fetch, through the same path as Fetch."""

import asyncio
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Final, TypedDict

from aquifer_core.errors import CorruptRecordError
from aquifer_core.formats.batches.record_batch import RecordBatch, iter_batches
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.assigned.assignors import PartitionKey
from aquifer_broker.handlers.fetch.read import FetchPass, FetchTarget, PartitionRead
from aquifer_broker.handlers.fetch.remote import read_remote
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.log.values import FetchIsolation
from aquifer_broker.protocol.messages.responses import AcquiredRecords
from aquifer_broker.protocol.traffic_metrics import fetched
from aquifer_broker.protocol.writer import BufferChain
from aquifer_broker.share.manager import ShareSession
from aquifer_broker.share.partition import SharePartition
from aquifer_broker.share.window import Acquired, Batch

# Interval between attempts while records are on their way from object storage.
_STORAGE_POLL_S: Final = 0.1
_READ_MARGIN_BYTES: Final = 16 << 10


@dataclass(frozen=True, slots=True, kw_only=True)
class ReadLimits:
    """The limits of a request; `exact` is the record_limit acquire mode (KIP-1206)."""

    max_wait_s: float
    min_bytes: int
    max_bytes: int
    max_records: int
    exact: bool


class ReadResult(TypedDict, total=False):
    """The keys of a partition in a ShareFetch response that a read sets: its error or its records."""

    error_code: ErrorCode
    error_message: str | None
    records: bytes
    acquired_records: Sequence[AcquiredRecords]


class ShareRead:
    """The long poll of one ShareFetch request.

    To *acquire* records is to lock them for this member in the partition's `window`, which tracks
    the group's records in flight. Members read without excluding each other. Acquisition is atomic,
    and a member that loses the race reads again from the next offset. A partition's `record_bytes`
    is its estimated size of a record.

    Attributes:
        results: Response fields of the partitions with records or an error.
    """

    def __init__(
        self,
        services: BrokerServices,
        session: ShareSession,
        limits: ReadLimits,
        keys: list[PartitionKey],
    ) -> None:
        self.results: dict[PartitionKey, ReadResult] = {}
        self._services = services
        self._session = session
        self._limits = limits
        self._remaining_records = limits.max_records
        # Set when another attempt may succeed, or when the long poll must end.
        self._changed = asyncio.Event()
        level = services.groups.configs.value(session.group_id, "share.isolation.level")
        self._isolation = (
            FetchIsolation.TXN_COMMITTED
            if level == "read_committed"
            else FetchIsolation.HIGH_WATERMARK
        )
        # The group's state in each of the partitions, for those whose state is loaded.
        self._shares = {
            key: share for key in keys if (share := session.attached.get(key)) and share.is_ready
        }

    async def run(self) -> None:
        """Repeats attempts until records are acquired, a partition fails or the time is up.

        Between attempts it waits for a partition to change. The last attempt ignores `min_bytes`.
        """
        loop, client = asyncio.get_running_loop(), self._session.client
        deadline_s = loop.time() + self._limits.max_wait_s
        with ExitStack() as undo:
            undo.callback(client.watch(self._changed.set))
            for share in self._shares.values():
                undo.callback(share.hosted.subscribe(self._changed.set))
                undo.callback(share.waiters.discard, self._changed)
                share.waiters.add(self._changed)
            while not client.long_polls_ended:
                self._changed.clear()
                is_last = loop.time() >= deadline_s
                must_poll = await self._attempt(0 if is_last else self._limits.min_bytes)
                if self.results or is_last:
                    return
                retry_s = loop.time() + _STORAGE_POLL_S if must_poll else deadline_s
                # If `_changed` is set already, the wait below does not yield to other tasks.
                await asyncio.sleep(0)
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(min(deadline_s, retry_s)):
                        await self._changed.wait()

    async def _attempt(self, min_bytes: int) -> bool:
        """Reads the partitions once, and acquires records if at least `min_bytes` are available.

        Returns True if the caller should try again soon without waiting for `_changed`. That is so
        after a remote read, and after a read whose offset retention had just deleted, because no
        event may follow either.
        """
        limits, wanted_records = self._limits, self._remaining_records
        reads: dict[PartitionKey, PartitionRead] = {}
        # As in Kafka, `min_bytes` refers to what the logs have, not to what may be acquired.
        missing_bytes = min(min_bytes, limits.max_bytes)
        with FetchPass(
            self._services,
            isolation=self._isolation,
            max_bytes=limits.max_bytes,
            reader=self._session.client,
        ) as fetch_pass:
            for key, share in self._shares.items():
                # Even with enough records, further partitions are read until `min_bytes` is reached
                # or waiting for more bytes is pointless.
                if wanted_records <= 0 and (missing_bytes <= 0 or fetch_pass.cut_short):
                    break
                if target := self._target(key, share, wanted_records):
                    read = reads[key] = await fetch_pass.read(target)
                    if read.remote:
                        # A remote read never waits for `min_bytes`. It may time out, so it leaves
                        # half of the wanted records to other partitions.
                        missing_bytes = 0
                        wanted_records -= wanted_records // 2
                    else:
                        missing_bytes -= read.available_bytes
                        wanted_records -= read.size_bytes // share.record_bytes
            for download in fetch_pass.downloads:
                download.add_done_callback(lambda _: self._changed.set())
            is_remote = any(read.remote for read in reads.values())
            size_bytes = sum(read.size_bytes for read in reads.values())
            self._services.hot.fetched(self._session.client, local=size_bytes > 0, remote=is_remote)
            await read_remote(self._services, list(reads.values()))
            is_enough = missing_bytes <= 0 or fetch_pass.cut_short
            must_poll = is_remote
            for key, read in reads.items():
                if read.error is ErrorCode.offset_out_of_range:
                    must_poll = True  # Retention has passed the offset since it was chosen.
                elif read.error:
                    self.results[key] = {"error_code": read.error}
                elif is_enough and read.size_bytes and self._remaining_records > 0:
                    self._acquire(key, read)
        return must_poll

    def _target(self, key: PartitionKey, share: SharePartition, records: int) -> FetchTarget | None:
        """Returns what to read from a partition to get about `records` records; None if nothing.

        A partition whose share state is stale gets NOT_LEADER_OR_FOLLOWER in `results`.
        """
        if share.is_stale:
            self.results[key] = {"error_code": ErrorCode.not_leader_or_follower}
            return None
        log = share.hosted.log
        # The window first forgets the offsets that retention or a truncation has removed.
        share.window.fit(log.log_start_offset, log.log_end_offset)
        offset = share.window.next_offset()
        if offset is None or offset >= log.upper_bound(self._isolation):
            return None
        records = min(records, share.window.settings.max_locks)
        return FetchTarget(
            topic=share.hosted.topic_id_partition,
            partition=key[1],
            fetch_offset=offset,
            # If no more records are wanted, a limit of 0 makes the read only measure the available
            # bytes, which count towards `min_bytes`.
            max_bytes=records * share.record_bytes + _READ_MARGIN_BYTES if records > 0 else 0,
            by_id=True,
        )

    def _acquire(self, key: PartitionKey, read: PartitionRead) -> None:
        """Acquires records of a read for this member, and puts their batches into `results`.

        Another member may have acquired the records during the read. In that case it acquires
        nothing, and triggers another attempt from the partition's new next offset.
        """
        share, session = self._shares[key], self._session
        # During the read, the partition or the client may have gone away.
        if share.is_stale or key not in session.fetching or session.client.long_polls_ended:
            return
        data = read.records
        try:
            batches = list(
                iter_batches(b"".join(data.pieces) if isinstance(data, BufferChain) else data)
            )
        except CorruptRecordError:
            self.results[key] = {"error_code": ErrorCode.corrupt_message}
            return
        acquired = share.window.acquire(
            session.member_id,
            read.target.fetch_offset,
            _offsets(batches, read),
            max_records=self._remaining_records,
            now_ms=self._services.shares.now_ms(),
            exact=self._limits.exact,
        )
        if not acquired:
            if share.window.next_offset() != read.target.fetch_offset:
                self._changed.set()
            return
        batches = [batch for batch in batches if _overlaps(batch, acquired)]
        # Copied, so that the response does not keep the rest of the read in memory.
        records = b"".join([batch.data for batch in batches])
        # Update the estimate that sizes the next read. Adding 1 keeps it above zero.
        offset_count = sum(batch.last_offset_delta + 1 for batch in batches)
        share.record_bytes = len(records) // offset_count + 1
        self._remaining_records -= sum(run.last_offset - run.first_offset + 1 for run in acquired)
        self.results[key] = {
            "records": records,
            "acquired_records": list(map(_described, acquired)),
        }
        # Moving the partition to the end lets the others go first in the next fetch.
        del session.fetching[key]
        session.fetching[key] = None
        fetched(share.hosted.topic_id_partition.topic, len(records))


def _offsets(batches: Sequence[RecordBatch], read: PartitionRead) -> Iterator[Batch]:
    """Yields each batch's offsets, and whether its records may be delivered to a consumer.

    Empty, control and aborted batches may not.
    """
    for batch in batches:
        is_aborted = batch.is_transactional and any(
            aborted.producer_id == batch.producer_id
            and aborted.first_offset <= batch.base_offset <= aborted.last_offset
            for aborted in read.aborted or ()
        )
        deliverable = batch.record_count > 0 and not (batch.is_control or is_aborted)
        yield Batch(batch.base_offset, batch.last_offset, deliverable)


def _described(run: Acquired) -> AcquiredRecords:
    return {
        "first_offset": run.first_offset,
        "last_offset": run.last_offset,
        "delivery_count": run.delivery_count,
    }


def _overlaps(batch: RecordBatch, acquired: Sequence[Acquired]) -> bool:
    index = bisect_left(acquired, batch.base_offset, key=lambda offsets: offsets.last_offset)
    return index < len(acquired) and acquired[index].first_offset <= batch.last_offset
