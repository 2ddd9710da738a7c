"""Remote log access for request handlers."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.segment import IsolationLevel

from aquifer_broker.handlers.remote_log import RemoteRead, RemoteReadRequest
from aquifer_broker.log.partition_log import PartitionLog
from aquifer_broker.log.values import FetchIsolation, TimestampAndOffset
from aquifer_broker.protocol.writer import BufferChain
from aquifer_broker.tiering.manager.announcer import Announcer
from aquifer_broker.tiering.manager.client import ManagerClient
from aquifer_broker.tiering.reads.fetch_paths import pieces_until
from aquifer_broker.tiering.reads.purgatory import ReadRecords, RemoteReads
from aquifer_broker.tiering.reads.remote_fetch import RemoteFetch
from aquifer_broker.tiering.reads.stall_detection import StallDetector

_FIND_OFFSET_DEADLINE_S: Final = 30.0


class TieredRemoteLog:
    """Implements `handlers.remote_log.RemoteLog`."""

    def __init__(
        self,
        manager: ManagerClient,
        reads: RemoteReads,
        announcer: Announcer,
        stall_detector: StallDetector,
    ) -> None:
        self._manager = manager
        self._reads = reads
        self._stall_detector = stall_detector
        self._announcer = announcer

    async def read(self, request: RemoteReadRequest) -> RemoteRead:
        """Read remote records. If the caller is cancelled, the read continues and fills the cache.

        Raises:
            QuotaExceededError: queue full or quota spent; `retry_after_ms` is the throttle time.
            UnavailableError: manager, metadata or store is unavailable.
            OffsetOutOfRangeError, RemoteResourceNotFoundError: the records do not exist or were
                deleted.
        """
        committed = request.isolation is FetchIsolation.TXN_COMMITTED
        stable_offset = request.log.last_stable_offset
        read = await self._read_settled(request)
        if read.plan.segment is None:
            return await _read_after_gap(request)
        pieces = read.part.pieces
        if committed and read.part.end_offset > stable_offset:
            # Only decided records are copied, but a log that resumed from the store can have lost their markers.
            pieces = await pieces_until(pieces, stable_offset - 1)
        return RemoteRead(
            records=_chain(pieces),
            aborted_transactions=_aborted(request, read) if committed else None,
        )

    def is_stalled(self, request: RemoteReadRequest) -> bool:
        """Whether reads have stalled for so long that a timed-out read should return an error."""
        return self._stall_detector.is_stalled(request.log.topic_id_partition)

    async def _read_settled(self, request: RemoteReadRequest) -> ReadRecords:
        """Reads until the remote result and the local log together are complete.

        The remote read finds the aborted transactions, and the record after a gap, below the local
        log. The local log is searched afterwards. If its start has moved in between, something
        could be missed, so the read is repeated.
        """
        committed = request.isolation is FetchIsolation.TXN_COMMITTED
        while True:
            local_log_start_offset = request.log.local_log_start_offset
            read = await self._read(request)
            if request.log.local_log_start_offset == local_log_start_offset:
                return read
            if read.plan.segment is not None and not committed:
                return read

    async def _read(self, request: RemoteReadRequest) -> ReadRecords:
        epochs = request.log.leader_epochs
        epoch = epochs.epoch_for_offset(request.fetch_offset)
        committed = request.isolation is FetchIsolation.TXN_COMMITTED
        return await self._reads.read(
            RemoteFetch(
                topic_id_partition=request.log.topic_id_partition,
                leader_epoch=request.leader_epoch if epoch is None else epoch,
                fetch_offset=request.fetch_offset,
                max_bytes=request.max_bytes,
                min_one_batch=request.min_one_batch,
                isolation=(
                    IsolationLevel.READ_COMMITTED if committed else IsolationLevel.READ_UNCOMMITTED
                ),
                lineage=tuple(epochs.as_map().items()),
                local_log_start_offset=request.log.local_log_start_offset,
            ),
            request.reader,
        )

    async def offset_for_timestamp(
        self, log: PartitionLog, timestamp_ms: int
    ) -> TimestampAndOffset | None:
        """First remote record at or after a time, below the local log; None: look locally, at once.

        Retries if segments left the local log during the lookup, since neither search would cover them.
        """
        while True:
            local_log_start_offset = log.local_log_start_offset
            found = await self._manager.find_offset(
                log.topic_id_partition,
                log.leader_epochs.as_map(),
                timestamp_ms,
                log_start_offset=log.log_start_offset,
                local_log_start_offset=local_log_start_offset,
                deadline_s=_FIND_OFFSET_DEADLINE_S,
            )
            if found is not None or log.local_log_start_offset == local_log_start_offset:
                return found

    def log_start_raised(self, log: PartitionLog, leader_epoch: int) -> None:
        """DeleteRecords moved the log start: remote cleaning is scheduled, nothing waits for it."""
        self._announcer.log_start_raised(log.topic_id_partition, leader_epoch, log.log_start_offset)


async def _read_after_gap(request: RemoteReadRequest) -> RemoteRead:
    """No remote batch is left at or after the offset: the next one is the first of the local log."""
    log = request.log
    read = await log.read(
        log.local_log_start_offset,
        request.max_bytes,
        min_one_batch=request.min_one_batch,
        isolation=request.isolation,
    )
    return RemoteRead(
        records=_as_bytes(read.records), aborted_transactions=read.aborted_transactions
    )


def _aborted(request: RemoteReadRequest, read: ReadRecords) -> Sequence[AbortedTransaction]:
    """Aborted transactions from remote segments and the local segments after them.

    The read may be of more than this part. A transaction that ended before the part is left out: a consumer
    would take it for one that is still in progress, and skip what its producer wrote next.
    """
    start, end = request.fetch_offset, read.part.end_offset
    if not read.part.size_bytes:
        return []
    # As in a plan, so that a transaction found in both places counts once.
    local = [
        replace(each, last_stable_offset=-1)
        for each in request.log.aborted_transactions(start, end)
    ]
    return [
        each
        for each in dict.fromkeys((*read.plan.aborted, *local))
        if each.last_offset >= start and each.first_offset < end
    ]


def _chain(pieces: Sequence[bytes | memoryview]) -> bytes | memoryview | BufferChain:
    if not pieces:
        return b""
    return pieces[0] if len(pieces) == 1 else BufferChain(pieces)


def _as_bytes(records: bytes | bytearray | memoryview) -> bytes | memoryview:
    return memoryview(records) if isinstance(records, bytearray) else records
