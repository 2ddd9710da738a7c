"""gRPC client of the brokers' BrokerLogService."""

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Iterator, MutableMapping, Sequence
from contextlib import aclosing, contextmanager
from typing import Final

from aquifer.broker.v1 import broker_log_service_pb2 as pb
from aquifer_client.services.broker_log import BrokerLogClient
from aquifer_core.bounds.services import MANAGED_PARTITIONS
from aquifer_core.cluster_metadata.wal import WalReport
from aquifer_core.errors import DeadlineExceededError, ErrorReason, InternalError, UnavailableError
from aquifer_core.ids import TopicIdPartition
from aquifer_core.remote_log.local_log import LogChanges, LogDescription, LogQuery
from aquifer_core.segment import CopyResult, RemoteLogSegmentMetadata
from aquifer_rpc import convert
from aquifer_rpc.channel import Channel, check_credentials, connect
from aquifer_rpc.client.halving import in_halves_if_too_large
from aquifer_rpc.client.identity import ClusterIdentity
from aquifer_rpc.convert import wal as wal_convert
from aquifer_rpc.convert.broker_log import log_changes_from_pb
from aquifer_rpc.convert.known_epochs import (
    Epochs,
    description_with_known_epochs,
    query_with_known_epochs,
)
from aquifer_rpc.settings import GrpcClientSettings
from cachetools import TTLCache

_SHORT_LINEAGE: Final = 8
_LINEAGE_KEPT_S: Final = 24 * 3600.0
_PROBE_INTERVAL_S: Final = 2.0


class GrpcBrokerLogs:
    """The BrokerLogService of one broker; implements `BrokerLogs`."""

    def __init__(
        self,
        channel: Channel,
        *,
        call_timeout_s: float,
        copy_timeout_s: float,
        copy_stall_timeout_s: float,
        lineages: MutableMapping[TopicIdPartition, Epochs] | None = None,
        incarnation_check: Callable[[], Callable[[str], object]] = lambda: str,
    ) -> None:
        """Creates the client.

        Args:
            lineages: A cache of each partition's leader epochs from its last description, so that a
                broker need not send them again. It has only long lineages, and may be shared
                between brokers.
            incarnation_check: Detects a restart of the broker, whose *incarnation* identifies one
                run of its process. It is called before a request, and returns a function. That
                function takes the response's incarnation, and raises if the broker has restarted.
                The default function, `str`, never raises.
        """
        self._lineages = _new_lineages() if lineages is None else lineages
        self._incarnation_check = incarnation_check
        self.channel = channel
        self._broker = BrokerLogClient(channel)
        self._call_timeout_s = call_timeout_s
        self._copy_timeout_s = copy_timeout_s
        self._copy_stall_timeout_s = copy_stall_timeout_s
        self._unresponsive = _UnresponsiveBroker()

    async def describe_logs(self, queries: Sequence[LogQuery]) -> list[LogDescription | None]:
        """Returns each queried log's description in order, or None for a log that the broker lacks.

        A broker that has just failed to respond is not asked again for a moment; the call then
        fails with PEER_UNAVAILABLE.
        """
        return await in_halves_if_too_large(self._describe_logs, queries)

    async def _describe_logs(self, queries: Sequence[LogQuery]) -> list[LogDescription | None]:
        """Describes the logs in one call.

        The request says which leader epochs are cached here. The broker omits those, and they are
        added back from the cache. Only a long list of epochs is worth caching.
        """
        known_epochs = [self._lineages.get(query.topic_id_partition, ()) for query in queries]
        request = pb.DescribeLogsRequest(
            logs=map(query_with_known_epochs, queries, known_epochs, strict=True)
        )
        check_incarnation = self._incarnation_check()
        with self._unresponsive.watched():
            answer = await self._broker.describe_logs.within(self._call_timeout_s).send(request)
        check_incarnation(answer.incarnation)  # Raises if the broker has restarted.
        if len(answer.logs) != len(queries):
            raise InternalError(f"requested {len(queries)} logs, received {len(answer.logs)}")
        logs = list(map(description_with_known_epochs, answer.logs, known_epochs, strict=True))
        for log in filter(None, logs):
            if len(log.leader_epochs) > _SHORT_LINEAGE:
                self._lineages[log.topic_id_partition] = log.leader_epochs
        return logs

    async def log_changes(self, cursor: str) -> LogChanges:
        request = pb.ListLogChangesRequest(cursor=cursor)
        with self._unresponsive.watched():
            page = await self._broker.list_log_changes.within(self._call_timeout_s).send(request)
        return log_changes_from_pb(page)

    async def copy_segment(
        self,
        metadata: RemoteLogSegmentMetadata,
        leader_epoch: int,
        *,
        on_progress: Callable[[int], None] = lambda _: None,
    ) -> CopyResult:
        """Has the broker upload a rolled segment, and returns the result.

        `on_progress` is called with the total bytes sent whenever that grows. An upload that stalls
        is aborted before its deadline.

        Raises:
            DeadlineExceededError: There was no progress within the stall timeout, or no result
                within the copy timeout.
        """
        request = pb.CopySegmentRequest(
            leader_epoch=leader_epoch, metadata=convert.segment_metadata_to_pb(metadata)
        )
        sent_bytes = -1  # Even a first report of 0 bytes counts as progress.
        answers = self._broker.copy_segment.within(self._copy_timeout_s).send(request)
        try:
            async with asyncio.timeout(self._copy_stall_timeout_s) as stall, aclosing(answers):
                async for answer in answers:
                    if answer.HasField("result"):
                        return _copy_result_from_pb(answer.result)
                    if answer.sent_bytes > sent_bytes:
                        sent_bytes = answer.sent_bytes
                        on_progress(sent_bytes)
                        loop = asyncio.get_running_loop()
                        stall.reschedule(loop.time() + self._copy_stall_timeout_s)
        except TimeoutError as error:
            raise DeadlineExceededError(
                f"the upload of segment {metadata.segment_id.id} stalled at {max(sent_bytes, 0)} of"
                f" {metadata.segment_size_bytes} bytes for {self._copy_stall_timeout_s:g} s"
            ) from error
        raise InternalError(
            f"the upload of segment {metadata.segment_id.id} ended without a result"
        )

    async def update_remote_log_offsets(
        self,
        topic_id_partition: TopicIdPartition,
        leader_epoch: int,
        *,
        log_start_offset: int | None = None,
        highest_remote_offset: int | None = None,
        latest_epoch: int | None = None,
    ) -> int:
        """Tells the leader its new log start or highest remote offset, and returns its log start."""
        answer = await self._broker.update_remote_log_offsets.within(self._call_timeout_s)(
            topic_id_partition=convert.tip_to_pb(topic_id_partition),
            leader_epoch=leader_epoch,
            log_start_offset=log_start_offset,
            highest_remote_offset=highest_remote_offset,
            latest_epoch=latest_epoch,
            # Tells a broker of the previous release that this manager calls `DeclareLogStarts`.
            declares_log_starts=True,
        )
        return answer.log_start_offset

    async def roll_segment(self, topic_id_partition: TopicIdPartition, leader_epoch: int) -> int:
        answer = await self._broker.roll_segment.within(self._call_timeout_s)(
            topic_id_partition=convert.tip_to_pb(topic_id_partition), leader_epoch=leader_epoch
        )
        return answer.active_base_offset

    async def wal_reports(
        self, partitions: Sequence[TopicIdPartition]
    ) -> AsyncGenerator[WalReport]:
        """Yields the WAL references of the partitions that the broker can report on."""
        async with self._broker.report_wal_references.open(
            partitions=map(convert.tip_to_pb, partitions)
        ) as responses:
            async for response in responses:
                yield wal_convert.report_from_pb(response.report)


class _UnresponsiveBroker:
    """A circuit breaker that remembers that a broker did not respond.

    Every task starts by describing its log, so the tasks of one frozen broker would otherwise
    occupy all of the manager's task slots. After a failure, one call every `_PROBE_INTERVAL_S` is
    let through to probe for recovery.
    """

    def __init__(self) -> None:
        self._timed_out = False
        self._until_s = 0.0

    @contextmanager
    def watched(self) -> Iterator[None]:
        """Refuses the call in the block if the broker recently failed, and otherwise notes its outcome.

        Raises:
            UnavailableError: The broker was recently unreachable.
        """
        now_s = time.monotonic()
        if self._timed_out:
            if now_s < self._until_s:
                raise UnavailableError(
                    "the broker was recently unreachable",
                    reason=ErrorReason.PEER_UNAVAILABLE,
                    retry_after_ms=round((self._until_s - now_s) * 1000),
                )
            # This call is the probe, so the other calls are refused for another interval.
            self._until_s = now_s + _PROBE_INTERVAL_S
        try:
            yield
        except UnavailableError, DeadlineExceededError:
            self._timed_out = True
            self._until_s = time.monotonic() + _PROBE_INTERVAL_S
            raise
        self._timed_out = False


class GrpcBrokerConnections:
    """One channel per broker address; implements `BrokerConnections`."""

    def __init__(
        self,
        settings: GrpcClientSettings,
        *,
        call_timeout_s: float,
        copy_timeout_s: float,
        copy_stall_timeout_s: float,
        plaintext_ports: Sequence[int] = (),
    ) -> None:
        """Brokers on `plaintext_ports` are called without TLS or a token, whatever `settings` say."""
        check_credentials(settings)
        self._settings = settings
        self._plaintext_suffixes = tuple(f":{port}" for port in plaintext_ports)
        self._call_timeout_s = call_timeout_s
        self._copy_timeout_s = copy_timeout_s
        self._copy_stall_timeout_s = copy_stall_timeout_s
        self._identity = ClusterIdentity.current()
        self._logs: dict[str, GrpcBrokerLogs] = {}  # By the broker's address.
        # One cache of each partition's leader epochs, which all brokers' clients share.
        self._lineages = _new_lineages()
        self.incarnation_check: Callable[[str], Callable[[str], object]] = lambda _: str
        """Given a broker's address, returns a check that raises if the incarnation in its response
        shows a restart, as `Registry.incarnation_check` does. By default, every incarnation passes.
        """

    def connect(self, address: str) -> Channel:
        """A new channel to a broker, which the caller closes."""
        settings = self._settings
        if address.endswith(self._plaintext_suffixes):
            settings = settings.model_copy(update={"tls": None, "token_file": None})
        return connect(address, settings=settings, identity=self._identity)

    def logs_at(self, address: str) -> GrpcBrokerLogs:
        logs = self._logs.get(address)
        if logs is None:
            logs = self._logs[address] = GrpcBrokerLogs(
                self.connect(address),
                call_timeout_s=self._call_timeout_s,
                copy_timeout_s=self._copy_timeout_s,
                copy_stall_timeout_s=self._copy_stall_timeout_s,
                lineages=self._lineages,
                incarnation_check=lambda: self.incarnation_check(address),
            )
        return logs

    async def forget(self, address: str) -> None:
        if (logs := self._logs.pop(address, None)) is not None:
            await logs.channel.close()

    async def close(self) -> None:
        """Closes every channel; idempotent."""
        for address in list(self._logs):
            await self.forget(address)


def _new_lineages() -> MutableMapping[TopicIdPartition, Epochs]:
    return TTLCache(MANAGED_PARTITIONS.most, _LINEAGE_KEPT_S)


def _copy_result_from_pb(result: pb.CopyResult) -> CopyResult:
    return CopyResult(
        custom_metadata=result.custom_metadata if result.HasField("custom_metadata") else None,
        stored_bytes=result.stored_bytes,
        log_sha256="",
        remote_log_index=result.remote_log_index if result.HasField("remote_log_index") else None,
    )
