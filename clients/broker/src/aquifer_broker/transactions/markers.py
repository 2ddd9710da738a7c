"""Transaction markers, which the transaction coordinator sends and partition leaders append.

The markers of coordinated partitions go to the batch coordinator instead of a leader.

A log can lose a marker, so that an earlier transaction stays open in it: that transaction *hangs*.
To tell it from the current one, a request gives for each partition the producer's last completed
transaction there, as an `Ended` (its position in the log and its outcome). A `Missed` records a
marker that a partition did not get because its topic was deleted.
"""

import asyncio
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Final

import structlog
from aquifer_core.cluster_metadata.topology import NO_LEADER
from aquifer_core.cluster_metadata.transactions import (
    ProducerIdentity,
    Transaction,
    TransactionPhase,
)
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.formats.batches.control_records import (
    ControlRecordType,
    EndTxnMarker,
    encode_end_txn_batch,
)
from aquifer_core.formats.batches.record_batch import RecordBatch
from aquifer_core.ids import TopicIdPartition
from aquifer_core.journal.logs import split_key
from aquifer_core.ports import Clock
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.topic_kind import kind_of
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.hosting.hosted_partitions import HostedPartitions
from aquifer_broker.hosting.partition import Partition
from aquifer_broker.hosting.replica import Replica
from aquifer_broker.log.errors import InvalidProducerEpochError
from aquifer_broker.log.values import AppendOrigin
from aquifer_broker.peers.messages import RequestKind
from aquifer_broker.protocol.error_codes import error_code_of
from aquifer_broker.replication.commits import PendingCommits
from aquifer_broker.transactions.coordinated_markers import CoordinatedMarkers
from aquifer_broker.transactions.last_ended import Ended, LastEnded, Missed, Position
from aquifer_broker.transactions.lost_markers import Fate, fate_of, open_position
from aquifer_broker.transactions.marker_messages import (
    MarkerRequest,
    MarkerResult,
    PartitionName,
    decode_request,
    decode_results,
    encode_request,
    encode_results,
)
from aquifer_broker.transactions.requests import PeerPool

logger = structlog.get_logger(__name__)

_REPLICATION_TIMEOUT_S: Final = 5.0
# A partition with a later producer epoch, or with an earlier transaction that hangs, will never accept the marker.
_NOT_RETRIED: Final = (ErrorCode.none, ErrorCode.invalid_producer_epoch)
_DECIDED: Final = (Fate.COMMITTED, Fate.ABORTED)
_NO_RESPONSE: Final = MarkerResult(ErrorCode.network_exception)


class _AlreadyEndedError(Exception):
    """Another marker has ended the transaction before this one could be appended."""


class MarkerWriter:
    """Appends markers to the partitions that this broker leads.

    Attributes:
        coordinated: Sends the markers of coordinated partitions to the batch coordinator. None if
            the cluster has no metadata service.
    """

    def __init__(
        self,
        partitions: HostedPartitions,
        clock: Clock,
        coordinated: CoordinatedMarkers | None = None,
    ) -> None:
        self.coordinated = coordinated
        self._partitions = partitions
        self._clock = clock
        self._guards: dict[tuple[Partition, int], set[asyncio.Event]] = {}

    @contextmanager
    def guard(self, partition: Partition, producer_id: int) -> Iterator[asyncio.Event]:
        """Yields an event that is set when a marker of the producer is appended to the partition (KIP-890).

        The event is set in the same step as the append, and only while the context is open.
        """
        ended = asyncio.Event()
        guards = self._guards.setdefault((partition, producer_id), set())
        guards.add(ended)
        try:
            yield ended
        finally:
            guards.remove(ended)
            if not guards:
                del self._guards[partition, producer_id]

    async def write(
        self,
        producer: ProducerIdentity,
        partitions: Iterable[tuple[str, int]],
        *,
        commit: bool,
        coordinator_epoch: int,
    ) -> dict[tuple[str, int], ErrorCode]:
        """Serves Kafka's WriteTxnMarkers, and returns the error code of each partition.

        That request does not say whether the end of the transaction bumped the producer's epoch, so
        the markers must fit both cases.
        """
        request = _request_for_either_protocol(producer, partitions, commit, coordinator_epoch)
        return {name: result.code for name, result in (await self.end(request)).items()}

    async def write_to(
        self,
        partition: Partition,
        producer: ProducerIdentity,
        *,
        commit: bool,
        coordinator_epoch: int,
    ) -> ErrorCode:
        """Writes a marker to one partition that this broker hosts, and returns the error code.

        A coordinated partition gets the marker even if its topic is in the trash.
        """
        tip = partition.topic_id_partition
        name = tip.topic, tip.partition
        request = _request_for_either_protocol(producer, [name], commit, coordinator_epoch)
        # A topic in the trash has given up its name, so its log must be found by the topic id.
        if self.coordinated and not partition.log.config.presence.owns_name:
            results = await self.coordinated.end_in_deleted(request, [tip])
            return results[tip].code if results else ErrorCode.unknown_topic_or_partition
        return (await self.end(request))[name].code

    async def receive(self, sender: int, payload: memoryview) -> bytes:
        """Handles WRITE_MARKERS."""
        del sender
        return encode_results(await self.end(decode_request(payload)))

    async def end(
        self, request: MarkerRequest, marked: Iterable[PartitionName] = ()
    ) -> dict[PartitionName, MarkerResult]:
        """Ends a transaction: writes a marker to each partition, and waits until it is replicated.

        Returns the result of each partition. The markers of coordinated partitions go to the batch
        coordinator, and this broker appends the others as their leader.

        A partition in which an earlier transaction hangs gets no marker, and reports
        INVALID_PRODUCER_EPOCH. It needs none, because it has refused this transaction's batches.

        Args:
            marked: The transaction's partitions that have their marker from an earlier attempt.
        """
        has_negative_id_or_epoch = min(request.producer) < 0
        if has_negative_id_or_epoch:
            return dict.fromkeys(request.partitions, MarkerResult(ErrorCode.invalid_request))
        logs_by_name = self.coordinated.logs(request.partitions) if self.coordinated else {}
        # A name may belong to another topic than the one that the request means. So the request's
        # id for the topic name is compared with the topic id in the log's key.
        coordinated_logs = {
            name: log
            for name, log in logs_by_name.items()
            if request.is_for(name[0], split_key(log.key)[0])
        }
        if not (self.coordinated and coordinated_logs):
            return await self._end_in_led_partitions(request)
        led_partitions = {
            name: last_ended
            for name, last_ended in request.partitions.items()
            if name not in coordinated_logs
        }
        coordinated_results, led_results = await asyncio.gather(
            self.coordinated.end(request, coordinated_logs, self.coordinated.logs(marked).values()),
            self._end_in_led_partitions(replace(request, partitions=led_partitions)),
        )
        return coordinated_results | led_results

    async def _end_in_led_partitions(
        self, request: MarkerRequest
    ) -> dict[PartitionName, MarkerResult]:
        """Appends the marker to the request's partitions as their leader, and returns their results.

        It first restores the marker of an earlier transaction if a log has lost it, and finally
        waits until the new markers are replicated.
        """
        batch = self._batch(request.producer, request.commit, request.coordinator_epoch)
        codes: dict[PartitionName, ErrorCode] = {}
        ended: dict[PartitionName, Ended] = {}
        replication = PendingCommits(_REPLICATION_TIMEOUT_S)
        for name, last_ended in request.partitions.items():
            partition = self._partitions.leader(*name)
            if isinstance(partition, ErrorCode):
                codes[name] = partition
                continue
            if not request.is_for(name[0], partition.topic_id_partition.topic_id):
                codes[name] = ErrorCode.unknown_topic_or_partition
                continue
            leader_epoch = partition.leader_epoch
            try:
                await self.restore(partition, request.producer.producer_id, last_ended)
                offset, ended[name] = await self._append(
                    partition, leader_epoch, batch, request, last_ended
                )
            except AquiferError as error:
                codes[name] = error_code_of(error)
            else:
                # The callback sets `codes[name]` once the marker is replicated, or that has failed.
                replication.add(partition, offset, leader_epoch, partial(codes.__setitem__, name))
        await replication.wait()
        return {
            name: MarkerResult(code, None if code else ended[name]) for name, code in codes.items()
        }

    async def restore(self, partition: Partition, producer_id: int, last: Ended | None) -> bool:
        """Appends the lost marker of the producer's open transaction, if the outcome is known.

        Returns True if the outcome is known, so that this call or a concurrent marker has ended the
        transaction. Returns False for a coordinated partition, whose followed log cannot tell a
        lost marker from one that it has yet to receive.

        Args:
            last: The producer's last completed transaction in this partition, if the transaction
                coordinator knows it.

        Raises:
            AquiferError: `Replica.append` failed.
        """
        log = partition.log
        producer_entry, fate = log.producer(producer_id), fate_of(log, producer_id, last=last)
        if producer_entry is None or fate not in _DECIDED or not isinstance(partition, Replica):
            return False
        open_start, commit = open_position(log, producer_id), fate is Fate.COMMITTED

        def before_write() -> None:
            if open_position(log, producer_id) != open_start:
                raise _AlreadyEndedError
            self._set_guard_events(partition, producer_id)

        # The marker repeats the producer epoch and coordinator epoch that the log already has, so
        # it fences no writer.
        producer = ProducerIdentity(producer_id, producer_entry.epoch)
        start_offset = producer_entry.txn_first_offset
        with suppress(_AlreadyEndedError):
            await partition.append(
                self._batch(producer, commit, max(producer_entry.coordinator_epoch, 0)),
                leader_epoch=partition.leader_epoch,
                require_min_isr=True,
                origin=AppendOrigin.COORDINATOR,
                before_write=before_write,
            )
            logger.warning(
                "transaction_marker_restored",
                partition=str(partition.topic_id_partition),
                producer_id=producer_id,
                start_offset=start_offset,
                committed=commit,
            )
        return True

    async def _append(
        self,
        partition: Replica,
        leader_epoch: int,
        batch: RecordBatch,
        request: MarkerRequest,
        last: Ended | None,
    ) -> tuple[int, Ended]:
        """Appends a marker, and returns its offset and the transaction that it ended.

        If the producer has no open transaction, the returned `Ended` has the marker's own position
        and no outcome.

        Args:
            last: The producer's last completed transaction in this partition, if it is known.

        Raises:
            InvalidProducerEpochError: The open transaction is an earlier one than the request's.
        """
        log, producer_id = partition.log, batch.producer_id
        open_start: Position | None = None

        def before_write() -> None:
            nonlocal open_start
            open_start = open_position(log, producer_id)
            fate = fate_of(log, producer_id, current_epoch=request.batch_epoch, last=last)
            if fate is not Fate.CURRENT:
                raise InvalidProducerEpochError(
                    f"the open transaction of producer {producer_id} is older than the marker's"
                )
            self._set_guard_events(partition, producer_id)

        info = await partition.append(
            batch,
            leader_epoch=leader_epoch,
            require_min_isr=True,
            origin=AppendOrigin.COORDINATOR,
            before_write=before_write,
        )
        if open_start is None:
            return info.last_offset, Ended(Position(leader_epoch, info.last_offset), None)
        return info.last_offset, Ended(open_start, request.commit)

    def _batch(
        self, producer: ProducerIdentity, commit: bool, coordinator_epoch: int
    ) -> RecordBatch:
        """Returns a control batch with a commit or abort marker."""
        kind = ControlRecordType.COMMIT if commit else ControlRecordType.ABORT
        return RecordBatch(
            encode_end_txn_batch(
                EndTxnMarker(control_type=kind, coordinator_epoch=coordinator_epoch),
                base_offset=0,
                timestamp_ms=self._clock.now_ms(),
                producer_id=producer.producer_id,
                producer_epoch=producer.epoch,
            )
        )

    def _set_guard_events(self, partition: Partition, producer_id: int) -> None:
        for ended in self._guards.get((partition, producer_id), ()):
            ended.set()


class MarkerSender:
    """Sends the markers of prepared transactions, one request per leader."""

    def __init__(
        self, node_id: int, view: ClusterView, local: MarkerWriter, peers: PeerPool
    ) -> None:
        self._node_id = node_id
        self._view = view
        self._local = local
        self._peers = peers

    async def send(
        self, state: Transaction, partitions: Collection[TopicIdPartition]
    ) -> tuple[dict[TopicIdPartition, ErrorCode], dict[TopicIdPartition, Ended | Missed]]:
        """Makes one attempt to send a transaction's markers to the given partitions.

        Returns:
            `failed` and `ended`. `failed` has the error code of each partition to retry, where
                NETWORK_EXCEPTION means that there was no response. `ended` has an `Ended` for each
                partition whose leader reported the transaction's position in its log, and a
                `Missed` for each partition whose topic is deleted.
        """
        # The transaction's other partitions got their markers in an earlier attempt.
        already_marked = [
            (partition.topic, partition.partition)
            for partition in state.partitions.difference(partitions)
            if self._view.topic_by_id(partition.topic_id)
        ]
        by_leader: dict[int, list[TopicIdPartition]] = {}
        deleted = []
        for partition in partitions:
            topic = self._view.topic_by_id(partition.topic_id)
            info = topic.partition(partition.partition) if topic else None
            if topic and info:
                broker_id = kind_of(topic.configs).marker_broker(info, self._node_id)
                by_leader.setdefault(broker_id, []).append(partition)
            elif self._view.version >= state.cluster_version:
                # The view is new enough to have known the topic, so the topic has been deleted.
                deleted.append(partition)
            else:
                # The view may not have the topic yet, so the partition is retried.
                by_leader.setdefault(NO_LEADER, []).append(partition)
        failed = dict.fromkeys(by_leader.pop(NO_LEADER, ()), ErrorCode.leader_not_available)
        last_ended = LastEnded(state.last_ended)
        responses = await asyncio.gather(
            *(
                self._write(state, last_ended, leader, leader_partitions, already_marked)
                for leader, leader_partitions in by_leader.items()
            )
        )
        ended: dict[TopicIdPartition, Ended | Missed] = {}
        for leader_partitions, results in zip(by_leader.values(), responses, strict=True):
            for partition in leader_partitions:
                result = results.get((partition.topic, partition.partition), _NO_RESPONSE)
                if result.code not in _NOT_RETRIED:
                    failed[partition] = result.code
                elif result.ended is not None:
                    ended[partition] = result.ended
        if deleted and self._local.coordinated:
            # Coordinated partitions take markers even while their topic is in the trash.
            trash_results = await self._local.coordinated.end_in_deleted(
                _request(state, {}), deleted
            )
            failed |= {
                tip: result.code
                for tip, result in trash_results.items()
                if result.code not in _NOT_RETRIED
            }
        # The marker is remembered for the deleted partitions, in case they return from the trash.
        missed = Missed(
            state.marker_producer._replace(epoch=state.batch_epoch),
            state.phase is TransactionPhase.PREPARE_COMMIT,
        )
        return failed, ended | dict.fromkeys(set(deleted) - failed.keys(), missed)

    async def _write(
        self,
        state: Transaction,
        last_ended: LastEnded,
        leader: int,
        partitions: list[TopicIdPartition],
        marked: Iterable[PartitionName],
    ) -> dict[PartitionName, MarkerResult]:
        """Has one leader write the markers of its partitions, and returns the results.

        The result is empty if the leader is another broker and is unavailable. `marked` has the
        transaction's partitions that got their marker in an earlier attempt.
        """
        last_ended_by_name = {(tip.topic, tip.partition): last_ended.get(tip) for tip in partitions}
        topic_ids = {tip.topic: tip.topic_id for tip in partitions}
        request = replace(_request(state, last_ended_by_name), topic_ids=topic_ids)
        if leader == self._node_id:
            return await self._local.end(request, marked)
        payload = encode_request(request)
        try:
            return decode_results(
                await self._peers.call(leader, RequestKind.WRITE_MARKERS, payload)
            )
        except UnavailableError:
            return {}


def _request_for_either_protocol(
    producer: ProducerIdentity,
    partitions: Iterable[PartitionName],
    commit: bool,
    coordinator_epoch: int,
) -> MarkerRequest:
    """Returns a request that fits a transaction whether or not its end has bumped the producer's epoch."""
    return MarkerRequest(
        producer=producer,
        commit=commit,
        coordinator_epoch=coordinator_epoch,
        batch_epoch=producer.epoch - 1,
        partitions=dict.fromkeys(partitions),
    )


def _request(state: Transaction, partitions: Mapping[PartitionName, Ended | None]) -> MarkerRequest:
    """Returns the request for the markers of a prepared transaction."""
    return MarkerRequest(
        producer=state.marker_producer,
        commit=state.phase is TransactionPhase.PREPARE_COMMIT,
        coordinator_epoch=state.coordinator_epoch,
        batch_epoch=state.batch_epoch,
        partitions=partitions,
    )
