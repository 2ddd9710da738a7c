"""Transaction markers: sent by the coordinator, appended by partition leaders."""

import asyncio
from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from aquifer_core.cluster import NO_LEADER
from aquifer_core.errors import AquiferError, UnavailableError
from aquifer_core.formats.control_records import (
    ControlRecordType,
    EndTxnMarker,
    encode_end_txn_batch,
)
from aquifer_core.formats.record_batch import iter_batches
from aquifer_core.ids import TopicIdPartition
from aquifer_core.ports import Clock
from aquifer_core.transactions import ProducerIdentity, Transaction, TransactionPhase
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.hosted_partitions import HostedPartitions
from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.handlers.error_codes import error_code_of
from aquifer_broker.log.values import AppendOrigin
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.replication.commits import PendingCommits
from aquifer_broker.replication.partition import Partition
from aquifer_broker.transactions.requests import PeerPool, by_topic

_REPLICATION_TIMEOUT_S: Final = 5.0
# A partition with a later producer epoch will never accept the marker.
_FINAL: Final = (ErrorCode.none, ErrorCode.invalid_producer_epoch)


class MarkerWriter:
    """Appends markers to the partitions that this broker leads."""

    def __init__(self, partitions: HostedPartitions, clock: Clock) -> None:
        self._partitions = partitions
        self._clock = clock
        self._guards: dict[tuple[Partition, int], set[asyncio.Event]] = {}

    @contextmanager
    def guard(self, partition: Partition, producer_id: int) -> Iterator[asyncio.Event]:
        """An event that is set in the same step as a marker of the producer is appended (KIP-890)."""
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
        """Appends a marker to each partition and waits until it is replicated."""
        if min(producer) < 0:
            return dict.fromkeys(partitions, ErrorCode.invalid_request)
        kind = ControlRecordType.COMMIT if commit else ControlRecordType.ABORT
        (batch,) = iter_batches(
            encode_end_txn_batch(
                EndTxnMarker(control_type=kind, coordinator_epoch=coordinator_epoch),
                base_offset=0,
                timestamp_ms=self._clock.now_ms(),
                producer_id=producer.producer_id,
                producer_epoch=producer.epoch,
            )
        )
        results: dict[tuple[str, int], ErrorCode] = {}
        commits = PendingCommits(_REPLICATION_TIMEOUT_S)
        for key in partitions:
            partition = self._partitions.leader(*key)
            if isinstance(partition, ErrorCode):
                results[key] = partition
                continue
            epoch = partition.leader_epoch
            try:
                info = await partition.append(
                    batch,
                    leader_epoch=epoch,
                    require_min_isr=True,
                    origin=AppendOrigin.COORDINATOR,
                    before_write=partial(self._trip_guards, partition, producer.producer_id),
                )
            except AquiferError as error:
                results[key] = error_code_of(error)
            else:
                commits.add(partition, info.last_offset, epoch, partial(results.__setitem__, key))
        await commits.wait()
        return results

    def _trip_guards(self, partition: Partition, producer_id: int) -> None:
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
    ) -> dict[TopicIdPartition, ErrorCode]:
        """Makes one attempt and returns the partitions to retry. NETWORK_EXCEPTION means that there was no response."""
        by_leader: dict[int, list[TopicIdPartition]] = {}
        for each in partitions:
            topic = self._view.topic_by_id(each.topic_id)
            info = topic.partition(each.partition) if topic else None
            is_deleted = info is None and self._view.version >= state.cluster_version
            if not is_deleted:
                by_leader.setdefault(info.leader if info else NO_LEADER, []).append(each)
        failed = dict.fromkeys(by_leader.pop(NO_LEADER, ()), ErrorCode.leader_not_available)
        responses = await asyncio.gather(
            *(self._write(state, leader, led) for leader, led in by_leader.items())
        )
        for led, results in zip(by_leader.values(), responses, strict=True):
            for each in led:
                code = results.get((each.topic, each.partition), ErrorCode.network_exception)
                if code not in _FINAL:
                    failed[each] = code
        return failed

    async def _write(
        self, state: Transaction, leader: int, partitions: list[TopicIdPartition]
    ) -> dict[tuple[str, int], ErrorCode]:
        commit = state.phase is TransactionPhase.PREPARE_COMMIT
        if leader == self._node_id:
            return await self._local.write(
                state.marker_producer,
                [(each.topic, each.partition) for each in partitions],
                commit=commit,
                coordinator_epoch=state.coordinator_epoch,
            )
        marker = {
            "producer_id": state.marker_producer.producer_id,
            "producer_epoch": state.marker_producer.epoch,
            "transaction_result": commit,
            "coordinator_epoch": state.coordinator_epoch,
            "topics": [
                {"name": name, "partition_indexes": indexes}
                for name, indexes in by_topic(partitions)
            ],
        }
        try:
            response = await self._peers.request(
                leader, ApiKey.WRITE_TXN_MARKERS, 1, {"markers": [marker]}
            )
        except UnavailableError:
            return {}
        return {
            (topic.name, each.partition_index): each.error_code
            for topic in response.markers[0].topics
            for each in topic.partitions
        }
