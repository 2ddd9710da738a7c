"""What request handlers ask of tiered storage."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from aquifer_core.formats.indexes.transaction_index import AbortedTransaction

from aquifer_broker.log.base import Log
from aquifer_broker.log.values import FetchIsolation, TimestampAndOffset
from aquifer_broker.protocol.writer import BufferChain


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteReadRequest:
    """A fetch offset that is below the local log and not below the log start.

    `reader` identifies the client, by identity, for fair sharing of concurrent reads.
    """

    log: Log
    leader_epoch: int
    fetch_offset: int
    max_bytes: int
    min_one_batch: bool
    isolation: FetchIsolation
    reader: object | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RemoteRead:
    """Records from remote storage; `aborted_transactions` None unless the isolation was TXN_COMMITTED."""

    records: bytes | memoryview | BufferChain
    aborted_transactions: Sequence[AbortedTransaction] | None = None


class RemoteLog(Protocol):
    """Remote part of the logs this broker leads."""

    async def read(self, request: RemoteReadRequest) -> RemoteRead:
        """Read remote records. If the caller is cancelled, the read continues and fills the cache.

        Raises:
            QuotaExceededError: queue full or quota spent; `retry_after_ms` is the throttle time.
            UnavailableError: manager, metadata or store is unavailable.
            OffsetOutOfRangeError, RemoteResourceNotFoundError: the records do not exist or were
                deleted.
        """

    def is_stalled(self, request: RemoteReadRequest) -> bool:
        """Whether reads have stalled for so long that a timed-out read should return an error."""

    async def offset_for_timestamp(self, log: Log, timestamp_ms: int) -> TimestampAndOffset | None:
        """First remote record at or after a time, below the local log; None: look locally."""

    async def max_timestamps(self, log: Log) -> Sequence[int]:
        """The largest timestamp of each remote segment below the local log, in descending order."""

    async def record_log_start(self, log: Log, leader_epoch: int) -> None:
        """Returns once the segments' metadata has the log's start.

        Raises:
            AquiferError: Metadata is unavailable, or the leader epoch has ended.
        """

    def log_start_raised(self, log: Log, leader_epoch: int) -> None:
        """DeleteRecords moved the log start: remote cleaning is scheduled, nothing waits for it."""
