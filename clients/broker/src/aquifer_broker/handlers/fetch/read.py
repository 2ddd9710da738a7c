"""One pass over the partitions of a fetch: reads local data and collects remote reads.

A *target* is one partition of the request. A read's *bound* is the offset up to which it may read:
the high watermark, or the last stable offset for read_committed. A *tail* is the in-memory log of a
coordinated partition, which may lag behind the journal. A *read replica* is a cluster that serves
the tiered records of a *source* cluster; Kafka's preferred read replica (KIP-392) is a different
thing.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

import structlog
from aquifer_core.cluster_metadata.topology import PartitionInfo
from aquifer_core.errors import AquiferError, OffsetOutOfRangeError
from aquifer_core.formats.batches.checksum import Buffer
from aquifer_core.formats.indexes.transaction_index import AbortedTransaction
from aquifer_core.ids import TopicIdPartition
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.topic_kind import kind_of, kind_of_log
from aquifer_broker.handlers.fetch.forwarding import is_beyond_leader
from aquifer_broker.handlers.services import BrokerServices
from aquifer_broker.hosting.partition import Partition, Role
from aquifer_broker.hosting.read_only import ReadOnlyPartition
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.hosting.selector import RackConsumer
from aquifer_broker.hosting.source_log import Positions, SourceLog
from aquifer_broker.log.values import FetchIsolation, LogOffsets
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.protocol.writer import BufferChain
from aquifer_broker.tiering.reads.interface import RemoteReadRequest

logger = structlog.get_logger(__name__)


@dataclass(slots=True, kw_only=True)
class FetchTarget:
    """A partition of a fetch request; `topic` is None for an unknown topic or an invalid partition."""

    topic: TopicIdPartition | None
    partition: int
    fetch_offset: int
    max_bytes: int
    by_id: bool = False
    current_leader_epoch: int = -1
    last_fetched_epoch: int = -1


@dataclass(slots=True, kw_only=True)
class PartitionRead:
    """Outcome for one target.

    Attributes:
        remote: Set while the records have yet to come from remote storage.
        available_bytes: What the local read would have returned without any size limit.
        is_idle: There is nothing to read, and will not be until the partition reports a change.
        end_offset: The offset from which `FetchPass.resume` may go on; -1 unless the read reached
            the bound.
        basis: The partition's role and metadata when the read's checks were made.
    """

    target: FetchTarget
    error: ErrorCode = ErrorCode.none
    hosted: Partition | None = None
    offsets: LogOffsets | None = None
    records: Buffer | BufferChain = b""
    aborted: Sequence[AbortedTransaction] | None = None
    diverging: tuple[int, int] | None = None
    remote: RemoteReadRequest | None = None
    preferred_replica: int | None = None
    leader_epoch: int = -1
    available_bytes: int = 0
    is_idle: bool = False
    end_offset: int = -1
    basis: tuple[Role, PartitionInfo] | None = None

    @property
    def size_bytes(self) -> int:
        """Bytes of records."""
        return len(self.records)

    @property
    def counted_bytes(self) -> int:
        """What counts toward `min_bytes`: as in Kafka, the available bytes up to the partition's limit."""
        return max(self.size_bytes, min(self.available_bytes, self.target.max_bytes))

    @property
    def ends_the_wait(self) -> bool:
        """Whether the response must be sent immediately."""
        return (
            self.error is not ErrorCode.none
            or self.diverging is not None
            or self.preferred_replica is not None
        )

    def continues_at(self, offset: int) -> bool:
        """Returns whether a read at `offset` may follow this one without repeating its checks.

        This read must have reached the bound at `offset`, and the partition's role and metadata
        must be unchanged.
        """
        hosted, target = self.hosted, self.target
        if self.end_offset != offset or hosted is None or self.basis is None:
            return False
        checked_role, checked_info = self.basis
        if checked_role is not hosted.role or checked_info is not hosted.info:
            return False
        # If the consumer last fetched in an older epoch, that epoch may end before a new offset, so
        # a new offset needs the divergence check again.
        return target.last_fetched_epoch in (-1, self.leader_epoch) or target.fetch_offset == offset

    def rest_at(self, offset: int) -> bool:
        """Turns this read into an idle read at `offset`, and returns whether that was possible.

        The caller must know that the partition has not changed since this read.
        """
        if not self.continues_at(offset):
            return False
        self.target.fetch_offset, self.is_idle, self.available_bytes = offset, True, 0
        if self.aborted:
            self.aborted = ()
        return True


class FetchPass:
    """Reads targets in order within one byte budget; the first batch of the response always fits (KIP-74).

    A context manager: local records count toward the response budget until it exits.

    Attributes:
        local_bytes: the size of the records that were read.
        has_remote: a read needs remote storage.
        cut_short: records were left out that waiting would not add: they are in a later segment, or
            the response budget is used up.
        downloads: the downloads of diskless records that this fetch or the next one needs.
        lacks_downloads: records were left out because they are not downloaded yet.
        maybe_stale: reads of coordinated partitions that may have failed only because the tail is behind or missing.
    """

    def __init__(
        self,
        services: BrokerServices,
        *,
        isolation: FetchIsolation,
        max_bytes: int,
        reader: object | None = None,
        may_follow: bool = False,
        has_zone: bool = False,
        consumer: RackConsumer | None = None,
        positions: Positions | None = None,
    ) -> None:
        """Prepares a pass that reads about `max_bytes` in all.

        Args:
            reader: Identifies the reader to remote reads.
            may_follow: The reader's protocol version can read from followers.
            has_zone: The client id names a zone, so the reader may take this broker for the leader
                of a diskless partition.
            consumer: Set if the reader has a rack.
            positions: What a read replica remembers of the reader's connection.
        """
        self._services = services
        self._reader = reader
        self._isolation = isolation
        self._is_committed = isolation is FetchIsolation.TXN_COMMITTED
        self._is_draining = services.view.is_draining
        self._may_follow = may_follow
        self._remaining_bytes = max_bytes
        # True until the response has records: the first batch may exceed the size limits.
        self._min_one_batch = True
        # The reads whose records are released when the pass exits.
        self._reads: list[PartitionRead] = []
        self.local_bytes = 0
        self.has_remote = False
        self.cut_short = False
        self.downloads: list[asyncio.Future[None]] = []
        self.lacks_downloads = False
        self.maybe_stale: list[PartitionRead] = []
        # The shards whose acknowledged batches this pass has already waited for.
        self._awaited_shards: set[int] = set()
        self._has_zone = has_zone
        self._consumer = consumer
        self._positions = {} if positions is None else positions
        # On a read replica: the logs for which this pass tells the consumer to reset its position.
        self._lost: list[SourceLog] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        for read in self._reads:
            read.records = b""
        self._services.response_budget.release(self.local_bytes)
        self.local_bytes = 0

    async def read(self, target: FetchTarget) -> PartitionRead:
        """Reads one target from the local log, or prepares its remote read.

        Protocol errors are returned in the result, not raised.
        """
        read = PartitionRead(target=target)
        if (hosted := self._find(read)) is None:
            return read
        # A tail may still lack batches that this broker has acknowledged to producers. One wait
        # covers all tails of a shard.
        is_behind = hosted.log.acknowledged_end > hosted.log.high_watermark
        if is_behind and hosted.info.shard not in self._awaited_shards:
            self._awaited_shards.add(hosted.info.shard)
            await hosted.log.await_acknowledged()
        try:
            read.leader_epoch = hosted.leader_epoch
            read.offsets = offsets = hosted.log.offsets
            # Each of these checks stores its outcome in `read` when it returns True.
            is_answered = self._diverges(read, hosted) or self._redirects(read, hosted)
            if not is_answered:
                # Setting `basis` lets later reads skip the checks. A leader must repeat them for a
                # consumer with a rack, since the preferred replica depends on followers' progress.
                must_recheck = self._consumer and isinstance(hosted, Replica) and hosted.is_leader
                if not must_recheck:
                    read.basis = hosted.role, hosted.info
                if self._read_at_once(read, hosted, offsets):
                    return read
                self._reads.append(read)
                await self._read_local(read, hosted)
        except OffsetOutOfRangeError:
            self._out_of_range(read, hosted)
        except AquiferError as error:
            read.error = error_code_of(error, unavailable=ErrorCode.kafka_storage_error)
        except Exception:
            logger.exception("read_failed", partition=str(target.topic))
            read.error = ErrorCode.unknown_server_error
        if read.diverging or read.error is ErrorCode.offset_out_of_range:
            await self._confirm_out_of_range(read, hosted)
        return read

    def responded(self) -> None:
        """Notes that the consumer gets the outcomes of this pass."""
        for source in self._lost:
            source.was_reset(self._positions)

    def resume(self, read: PartitionRead, offset: int) -> bool:
        """Tries to read at `offset` by reusing the earlier `read`, without repeating its checks.

        This is the fast path for a consumer that keeps up: its earlier read reached the bound, and
        it continues from there.

        Returns:
            True if `read` holds the new outcome; False if the caller must call `FetchPass.read`.
        """
        hosted = read.hosted
        if hosted is None or self._is_draining or not read.continues_at(offset):
            return False
        read.target.fetch_offset, read.offsets = offset, hosted.log.offsets
        try:
            return self._read_at_once(read, hosted, read.offsets)
        except AquiferError:
            return False

    def _read_at_once(self, read: PartitionRead, hosted: Partition, offsets: LogOffsets) -> bool:
        """Completes a read without waiting, if it finds nothing or all its records are in memory.

        Returns False if the read needs the slower path of `_read_local`.
        """
        log, offset = hosted.log, read.target.fetch_offset
        bound = offsets.bound(self._isolation)
        if (
            log.acknowledged_end > offsets.high_watermark  # A tail lacks acknowledged batches.
            or offset < offsets.local_log_start_offset  # The records are remote or deleted.
            or not hosted.serves_consumers
        ):
            return False
        if offset >= bound:
            if offset > offsets.log_end_offset or not log.is_online:
                return False  # The slower path reports the error.
            read.aborted = () if self._is_committed else None
            read.is_idle, read.end_offset, read.available_bytes = True, offset, 0
            return True
        granted_bytes = self._granted_bytes(min(read.target.max_bytes, self._remaining_bytes))
        if (records := log.read_now(offset, granted_bytes, self._isolation)) is None:
            return False
        if self._is_committed:
            read.aborted = log.diskless.aborted_between(offset, bound)
        read.records, read.available_bytes = records, len(records)
        read.is_idle, read.end_offset = False, bound
        self._reads.append(read)
        self._take(len(records))
        return True

    def _find(self, read: PartitionRead) -> Partition | None:
        """Returns the partition to read, or None after setting the read's error."""
        # A broker that has withdrawn or is leaving sends readers of diskless partitions elsewhere.
        if self._is_draining and self._sends_away(read.target):
            read.error = ErrorCode.not_leader_or_follower
            return None
        hosted = self._locate(read.target)
        if isinstance(hosted, ErrorCode):
            read.error = hosted
            if hosted is ErrorCode.not_leader_or_follower and self._opens_on_demand(read.target):
                # The partition's tail may just not be open yet.
                self.maybe_stale.append(read)
        elif isinstance(hosted, ReadOnlyPartition) and self._is_lost(hosted, read):
            # This is a read replica, and its source cluster would reset the consumer's position.
            self._lost.append(hosted.source)
            read.error = ErrorCode.offset_out_of_range
        else:
            read.hosted = hosted
        return read.hosted

    def _is_lost(self, hosted: ReadOnlyPartition, read: PartitionRead) -> bool:
        """Whether the source of a read replica would reset the consumer."""
        return hosted.source.is_lost(self._positions, read.target.fetch_offset)

    def _sends_away(self, target: FetchTarget) -> bool:
        topic = self._services.view.topic(target.topic.topic) if target.topic else None
        return topic is not None and self._services.sends_away(topic, target.partition)

    async def _confirm_out_of_range(self, read: PartitionRead, hosted: Partition) -> None:
        """Double-checks an out-of-range or diverging result, so that a lagging log resets no consumer.

        A tail's read is added to `maybe_stale`, so that the caller lets the tail catch up and reads
        again. A follower's result becomes a retriable error unless the leader confirms it.
        """
        if not kind_of_log(hosted.log).is_replicated:
            self.maybe_stale.append(read)
        elif not hosted.is_leader and not await self._leader_agrees(hosted, read.target):
            # A follower may just be behind; only the leader can tell a consumer to reset its position.
            read.diverging, read.error = None, ErrorCode.not_leader_or_follower

    def _opens_on_demand(self, target: FetchTarget) -> bool:
        topic = self._services.view.topic(target.topic.topic) if target.topic else None
        return topic is not None and not kind_of(topic.configs).is_replicated

    def _stands_in(self, name: str) -> bool:
        """Whether Metadata may have named this broker to the consumer in place of the leader."""
        topic = self._services.view.topic(name) if self._has_zone else None
        return topic is not None and kind_of(topic.configs).is_diskless

    async def _leader_agrees(self, follower: Partition, target: FetchTarget) -> bool:
        """Returns whether a follower may report that the target's offset is out of range or diverges.

        Normally it may not: a retriable error sends the consumer to the leader, which decides. But
        Metadata may have shown this follower to the consumer as the leader, and that consumer would
        only come back here. In that case the follower asks the leader.
        """
        offset, epoch = target.fetch_offset, target.last_fetched_epoch
        is_shown_as_leader = self._stands_in(follower.topic_id_partition.topic)
        if not is_shown_as_leader:
            return False
        if offset < follower.log.log_start_offset:
            return True
        return await is_beyond_leader(self._services, follower, offset, epoch)

    def _locate(self, target: FetchTarget) -> Partition | ErrorCode:
        """Returns the hosted partition that may serve a target, or the error code for the target."""
        # With a negative partition, the topic was never looked up, so its id is not to blame.
        by_id = target.by_id and target.partition >= 0
        unknown = ErrorCode.unknown_topic_id if by_id else ErrorCode.unknown_topic_or_partition
        if target.topic is None:
            return unknown
        partitions = self._services.partitions
        # A follower may serve a reader whose protocol version allows that, or to which Metadata may
        # have shown this broker as the leader. `readable` finds followers too, `serving` does not.
        may_follow = self._may_follow or self._stands_in(target.topic.topic)
        find = partitions.readable if may_follow else partitions.serving
        hosted = find(target.topic.topic, target.partition, target.current_leader_epoch)
        if (
            isinstance(hosted, Partition)
            and hosted.topic_id_partition.topic_id.raw != target.topic.topic_id.raw
        ):
            # The topic was deleted while the fetch waited, and another has its name.
            return unknown
        return hosted

    async def _read_local(self, read: PartitionRead, hosted: Partition) -> None:
        """Reads a target's records from the local log into `read`, within the pass's budget.

        For a diskless log it starts the download of records that are not cached, and reads nothing
        if the first ones are missing.
        """
        wanted_bytes = self._wanted_bytes(read)
        diskless, offset = hosted.log.diskless, read.target.fetch_offset
        # Twice the size, so that the consumer's next fetch is downloaded ahead.
        if missing := diskless.prepare(offset, self._isolation, 2 * wanted_bytes):
            self.downloads.append(missing.download)
            self.lacks_downloads |= missing.cached_bytes < max(1, wanted_bytes)
            if not missing.cached_bytes:
                return
        # The broker's memory budget for responses may grant less than the request allows.
        granted_bytes = self._granted_bytes(wanted_bytes)
        result = await hosted.log.read(
            read.target.fetch_offset,
            granted_bytes,
            min_one_batch=self._min_one_batch,
            isolation=self._isolation,
        )
        read.records = result.records
        read.offsets = result.offsets
        read.aborted = result.aborted_transactions
        read.available_bytes = result.available_bytes
        size_bytes = len(result.records)
        self._take(size_bytes)
        was_limited_by_budget = granted_bytes < wanted_bytes and size_bytes < read.available_bytes
        self.cut_short |= result.in_older_segment or was_limited_by_budget

    def _wanted_bytes(self, read: PartitionRead) -> int:
        return max(0, min(read.target.max_bytes, self._remaining_bytes))

    def _granted_bytes(self, wanted_bytes: int) -> int:
        return self._services.response_budget.grant(wanted_bytes, self.local_bytes)

    def _take(self, size_bytes: int) -> None:
        self._spend(size_bytes)
        self._services.response_budget.hold(size_bytes)
        self.local_bytes += size_bytes

    def _spend(self, size_bytes: int) -> None:
        self._remaining_bytes -= size_bytes
        if size_bytes:
            self._min_one_batch = False

    def _out_of_range(self, read: PartitionRead, hosted: Partition) -> None:
        """Handles an offset outside the local log: prepares a remote read, or sets the read's error.

        Only an offset between the log start and the local start of a tiered log is read remotely.
        """
        log = hosted.log
        offset = read.target.fetch_offset
        is_remote = log.tiering_enabled and (
            log.log_start_offset <= offset < log.local_log_start_offset
        )
        if not is_remote:
            read.error = ErrorCode.offset_out_of_range
            return
        if self._services.remote is None:
            read.error = ErrorCode.kafka_storage_error
            return
        if self._isolation is FetchIsolation.TXN_COMMITTED and offset >= log.last_stable_offset:
            # As in the local log, the read stays empty until the open transaction has ended.
            read.aborted = ()
            return
        granted_bytes = self._granted_bytes(self._wanted_bytes(read))
        if granted_bytes > 0 or self._min_one_batch:
            # A client may allow no bytes at all and get the first batch anyway.
            size_bytes = max(1, granted_bytes)
            read.remote = RemoteReadRequest(
                log=log,
                leader_epoch=hosted.leader_epoch,
                fetch_offset=offset,
                max_bytes=size_bytes,
                min_one_batch=self._min_one_batch,
                isolation=self._isolation,
                reader=self._reader,
            )
            self._spend(size_bytes)
            self.has_remote = True
        else:
            self.cut_short = True  # The response has no room left.

    def _diverges(self, read: PartitionRead, hosted: Partition) -> bool:
        """Returns whether the client's last fetched epoch diverges from this log (KIP-595).

        If so, it sets the read's diverging epoch, or OFFSET_OUT_OF_RANGE if the epoch is unknown.
        """
        divergence = hosted.divergence(read.target.fetch_offset, read.target.last_fetched_epoch)
        # A divergence is the last common epoch and its end offset, or (-1, -1) for an unknown
        # epoch.
        if divergence is not None and divergence[0] < 0:
            read.error = ErrorCode.offset_out_of_range
        else:
            read.diverging = divergence
        return divergence is not None

    def _redirects(self, read: PartitionRead, hosted: Partition) -> bool:
        """Returns whether the consumer is sent to a broker in its rack (KIP-392) instead of served.

        If so, it sets the read's preferred replica or its error.
        """
        offset, has_epoch = read.target.fetch_offset, read.target.current_leader_epoch >= 0
        if self._consumer is None or offset < hosted.log.log_start_offset:
            return False
        replica_or_error = hosted.select_read_replica(self._consumer, offset, has_epoch=has_epoch)
        if isinstance(replica_or_error, ErrorCode):
            read.error = replica_or_error
        else:
            read.preferred_replica = replica_or_error
        return replica_or_error is not None
