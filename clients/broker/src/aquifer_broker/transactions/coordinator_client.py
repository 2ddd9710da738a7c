"""Calls from partition leaders and group coordinators to a transaction's coordinator."""

import asyncio
import json
from dataclasses import dataclass, field
from typing import Final

from aquifer_core.cluster_metadata.transactions import ProducerIdentity
from aquifer_core.config.linked import is_being_copied
from aquifer_core.ids import KafkaUuid, TopicIdPartition
from kio.schema.errors import ErrorCode

from aquifer_broker.cluster.view import ClusterView
from aquifer_broker.coordination.group_placement import GroupPlacement
from aquifer_broker.peers.messages import RequestKind
from aquifer_broker.protocol.versions import ApiKey
from aquifer_broker.transactions.coordinator import TransactionCoordinator
from aquifer_broker.transactions.errors import TransactionError, coordinator_errors
from aquifer_broker.transactions.requests import PeerPool

_DEADLINE_S: Final = 5.0


@dataclass(slots=True)
class _Verification:
    results: dict[TopicIdPartition, ErrorCode] = field(default_factory=dict)
    done: asyncio.Event = field(default_factory=asyncio.Event)


class CoordinatorClient:
    """Reaches the coordinator of a transactional id (`key`), on this broker or another."""

    def __init__(
        self,
        node_id: int,
        view: ClusterView,
        placement: GroupPlacement,
        local: TransactionCoordinator,
        peers: PeerPool,
    ) -> None:
        self._node_id = node_id
        self._view = view
        self._placement = placement
        self._local = local
        self._peers = peers
        self._gathering: dict[tuple[str, ProducerIdentity, bool], _Verification] = {}

    async def verify(
        self, key: str, producer: ProducerIdentity, partition: TopicIdPartition, *, add: bool
    ) -> ErrorCode:
        """Checks that a partition is in the transaction, or adds it, and returns the error code.

        Calls for the same producer in one iteration of the event loop share a request. The first
        caller yields once so that the others can join, and then sends it for all.
        """
        shared = self._gathering.setdefault((key, producer, add), _Verification())
        results = shared.results
        is_first = not results
        # This entry joins the request. Its code remains only if the request ends without a result.
        results[partition] = ErrorCode.coordinator_not_available
        if not is_first:
            await shared.done.wait()
            return results[partition]
        try:
            try:
                await asyncio.sleep(0)
            finally:
                del self._gathering[key, producer, add]
            with coordinator_errors():
                async with asyncio.timeout(_DEADLINE_S):
                    results.update(await self._verify(key, producer, set(results), add=add))
        except TransactionError as error:
            results.update(dict.fromkeys(results, error.kafka_error_code))
        finally:
            shared.done.set()
        return results[partition]

    async def add_offsets(self, key: str, producer: ProducerIdentity, group_id: str) -> None:
        """Lets the transaction commit group offsets.

        Raises:
            TransactionError: The coordinator refused.
            UnavailableError, TimeoutError: It did not respond.
        """
        broker_id = self._coordinator_of(key)
        if broker_id == self._node_id:
            await self._local.add(key, producer, offsets=True)
            return
        request = {
            "transactional_id": key,
            "producer_id": producer.producer_id,
            "producer_epoch": producer.epoch,
            "group_id": group_id,
        }
        async with asyncio.timeout(_DEADLINE_S):
            response = await self._peers.request(broker_id, ApiKey.ADD_OFFSETS_TO_TXN, 4, request)
        if response.error_code:
            raise TransactionError(response.error_code)

    async def receive(self, sender: int, payload: memoryview) -> bytes:
        """Handles another broker's VERIFY_TRANSACTION, and returns an error code for each partition.

        The request has topic ids, because two brokers may know different topics by one name.
        Payloads are JSON.
        """
        del sender
        key, producer, add, named = json.loads(bytes(payload))
        partitions = [
            TopicIdPartition(KafkaUuid.parse(topic_id), topic, index)
            for topic_id, topic, index in named
        ]
        # A partition that cannot take markers here keeps this retriable code, because this broker's
        # view of the cluster or the sender's may be behind.
        codes = dict.fromkeys(partitions, ErrorCode.unknown_topic_or_partition)
        if known := set(filter(self._takes_markers, partitions)):
            try:
                codes |= await self._local.verify(key, ProducerIdentity(*producer), known, add=add)
            except TransactionError as error:
                codes |= dict.fromkeys(known, error.kafka_error_code)
        return json.dumps([codes[partition] for partition in partitions]).encode()

    def _takes_markers(self, partition: TopicIdPartition) -> bool:
        topic = self._view.topic_by_id(partition.topic_id)
        if topic is None or topic.partition(partition.partition) is None:
            return False
        return not is_being_copied(topic.configs)

    async def _verify(
        self, key: str, producer: ProducerIdentity, partitions: set[TopicIdPartition], *, add: bool
    ) -> dict[TopicIdPartition, ErrorCode]:
        """Asks the id's coordinator, here or on another broker, and returns a code for each partition."""
        broker_id = self._coordinator_of(key)
        if broker_id == self._node_id:
            return await self._local.verify(key, producer, partitions, add=add)
        asked = list(partitions)
        named = [(str(tip.topic_id), tip.topic, tip.partition) for tip in asked]
        payload = json.dumps([key, producer, add, named]).encode()
        codes = await self._peers.call(broker_id, RequestKind.VERIFY_TRANSACTION, payload)
        return dict(zip(asked, map(ErrorCode, json.loads(bytes(codes))), strict=True))

    def _coordinator_of(self, key: str) -> int:
        broker = self._placement.coordinator(key)
        if broker is None:
            raise TransactionError(ErrorCode.coordinator_not_available)
        return broker.broker_id
