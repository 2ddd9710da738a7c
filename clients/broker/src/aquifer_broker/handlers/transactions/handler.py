"""AddPartitionsToTxn, AddOffsetsToTxn, TxnOffsetCommit, EndTxn and WriteTxnMarkers."""

from collections.abc import Sequence
from typing import Protocol

from aquifer_core.bounds.coordination import (
    GROUP_ID,
    TRANSACTIONAL_AND_GROUP_ID,
    TRANSACTIONAL_ID,
    stored_id_bytes,
)
from aquifer_core.cluster_metadata.topology import GroupOffset
from aquifer_core.cluster_metadata.transactions import NO_PRODUCER, ProducerIdentity
from aquifer_core.config.linked import is_being_copied
from kio.schema.errors import ErrorCode

from aquifer_broker.coordination.classic.values import MemberIdentity
from aquifer_broker.coordination.limits import check
from aquifer_broker.handlers.groups.offsets import OffsetCommitting
from aquifer_broker.handlers.services import ApiHandler, BrokerServices
from aquifer_broker.protocol.dispatch import Call
from aquifer_broker.protocol.messages.requests import (
    AddOffsetsToTxnRequest,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnTopic,
    EndTxnRequest,
    TxnOffsetCommitRequest,
    WritableTxnMarker,
    WriteTxnMarkersRequest,
)
from aquifer_broker.protocol.messages.responses import (
    AddOffsetsToTxnResponse,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult,
    AddPartitionsToTxnTopicResult,
    EndTxnResponse,
    TxnOffsetCommitResponse,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
    WriteTxnMarkersResponse,
)
from aquifer_broker.transactions.errors import TransactionError, coordinator_errors


class _NamesProducer(Protocol):
    @property
    def producer_id(self) -> int: ...

    @property
    def producer_epoch(self) -> int: ...


def client_error(error: TransactionError, *, knows_fenced: bool) -> ErrorCode:
    """Returns the code of `error` in a form that the client's request version knows.

    `knows_fenced` is False for a version that predates PRODUCER_FENCED (KIP-588).
    """
    if error.kafka_error_code is ErrorCode.producer_fenced and not knows_fenced:
        return ErrorCode.invalid_producer_epoch
    return error.kafka_error_code


class AddPartitionsToTxnHandler(ApiHandler):
    """Serves AddPartitionsToTxn: v0 to v3 for producers, v4 and v5 for partition leaders."""

    async def __call__(self, call: Call[AddPartitionsToTxnRequest]) -> AddPartitionsToTxnResponse:
        """Adds partitions to transactions. For each transaction, all are added or none.

        Up to v3, a producer sends its one transaction. From v4, a partition leader sends several,
        and may ask only to verify that the partitions were added.
        """
        body = call.body
        if call.version < 4:
            producer = ProducerIdentity(
                body.v3_and_below_producer_id, body.v3_and_below_producer_epoch
            )
            topics = await self._results(
                call,
                body.v3_and_below_transactional_id,
                producer,
                body.v3_and_below_topics,
                add=True,
            )
            return {"results_by_topic_v3_and_below": topics}
        results: list[AddPartitionsToTxnResult] = [
            {
                "transactional_id": transaction.transactional_id,
                "topic_results": await self._results(
                    call,
                    transaction.transactional_id,
                    _producer(transaction),
                    transaction.topics,
                    add=not transaction.verify_only,
                ),
            }
            for transaction in body.transactions
        ]
        return {"error_code": ErrorCode.none, "results_by_transaction": results}

    async def _results(
        self,
        call: Call,
        key: str,
        producer: ProducerIdentity,
        topics: Sequence[AddPartitionsToTxnTopic],
        *,
        add: bool,
    ) -> list[AddPartitionsToTxnTopicResult]:
        """Verifies that partitions are in a transaction, and returns an error code for each.

        With `add`, the partitions are added to the transaction first. If any partition is unknown
        or belongs to a link, the coordinator is not asked, and the other partitions get
        OPERATION_NOT_ATTEMPTED.

        Args:
            key: The transactional id.
        """
        # Every partition starts as unknown. `results` overrides that for the partitions that exist.
        codes = {
            (topic.name, index): ErrorCode.unknown_topic_or_partition
            for topic in topics
            for index in topic.partitions
        }
        existing = {
            topic.id_of(index)
            for name, index in codes
            if (topic := self._services.view.topic(name)) and topic.partition(index)
        }
        results = dict.fromkeys(existing, ErrorCode.operation_not_attempted)
        # A partition that a link copies is read-only, so no transaction marker could be written to
        # it.
        linked = [
            partition
            for partition in existing
            if (topic := self._services.view.topic(partition.topic))
            and is_being_copied(topic.configs)
        ]
        results |= dict.fromkeys(linked, ErrorCode.policy_violation)
        all_exist = len(existing) == len(codes)
        if all_exist and not linked:
            try:
                results = await self._services.transactions.coordinator.verify(
                    key, producer, existing, add=add
                )
            except TransactionError as error:
                results = dict.fromkeys(
                    existing, client_error(error, knows_fenced=call.version >= 2)
                )
        codes |= {(tip.topic, tip.partition): code for tip, code in results.items()}
        return [
            {
                "name": topic.name,
                "results_by_partition": [
                    {"partition_index": index, "partition_error_code": codes[topic.name, index]}
                    for index in topic.partitions
                ],
            }
            for topic in topics
        ]


class AddOffsetsToTxnHandler:
    """Serves AddOffsetsToTxn v0 to v4."""

    def __init__(self, services: BrokerServices) -> None:
        self._coordinator = services.transactions.coordinator
        self._groups = services.groups

    async def __call__(self, call: Call[AddOffsetsToTxnRequest]) -> AddOffsetsToTxnResponse:
        """Lets the transaction commit group offsets."""
        try:
            with coordinator_errors():
                await self._groups.check_id(call.body.group_id)
            await self._coordinator.add(
                call.body.transactional_id, _producer(call.body), offsets=True
            )
        except TransactionError as error:
            return {"error_code": client_error(error, knows_fenced=call.version >= 2)}
        return {"error_code": ErrorCode.none}


class TxnOffsetCommitHandler(OffsetCommitting[TxnOffsetCommitRequest]):
    """Serves TxnOffsetCommit v0 to v5."""

    async def __call__(self, call: Call[TxnOffsetCommitRequest]) -> TxnOffsetCommitResponse:
        """Stages the valid offsets in the transaction, with one shared result."""
        results = await self._results(call, retention_ms=None)
        return {
            "topics": [
                {"name": topic.name, "partitions": partitions}
                for topic, partitions in zip(call.body.topics, results, strict=True)
            ]
        }

    async def _commit(
        self, call: Call[TxnOffsetCommitRequest], offsets: Sequence[GroupOffset]
    ) -> ErrorCode:
        """Stages offsets in the producer's transaction, and returns one error code for all of them."""
        body = call.body
        identity = MemberIdentity(
            member_id=body.member_id, group_instance_id=body.group_instance_id
        )
        try:
            await self._check_ids(body.transactional_id, body.group_id)
            await self._services.transactions.offsets.stage(
                body.transactional_id,
                _producer(body),
                offsets,
                group_id=body.group_id,
                member=(identity, body.generation_id_or_member_epoch),
                # From v5, this request also does the work of AddOffsetsToTxn (KIP-890).
                add=call.version >= 5,
            )
        except TransactionError as error:
            # Versions below 4 predate TRANSACTION_ABORTABLE (KIP-890).
            if error.kafka_error_code is ErrorCode.transaction_abortable and call.version < 4:
                return ErrorCode.invalid_txn_state
            if error.kafka_error_code is ErrorCode.concurrent_transactions:
                return ErrorCode.coordinator_load_in_progress
            return client_error(error, knows_fenced=False)
        return ErrorCode.none

    async def _check_ids(self, transactional_id: str, group_id: str) -> None:
        """Raises `TransactionError` if either id, or both together, are too long to be stored."""
        with coordinator_errors():
            await self._services.groups.check_id(group_id)
            check(TRANSACTIONAL_ID, len(transactional_id.encode()), ErrorCode.invalid_request)
            # `check_id` accepts a group id above the limit only if the database already holds it.
            # Such an id fits because it compresses, so the limit on both ids is not applied to it.
            if (group_bytes := stored_id_bytes(group_id)) <= GROUP_ID.most:
                size_bytes = stored_id_bytes(transactional_id) + group_bytes
                check(TRANSACTIONAL_AND_GROUP_ID, size_bytes, ErrorCode.invalid_group_id)


class EndTxnHandler:
    """Serves EndTxn v0 to v5."""

    def __init__(self, services: BrokerServices) -> None:
        self._coordinator = services.transactions.coordinator

    async def __call__(self, call: Call[EndTxnRequest]) -> EndTxnResponse:
        """Commits or aborts a transaction, and responds once that decision is durable.

        From v5 every transaction bumps the producer's epoch (KIP-890), and the response has the id
        and epoch to use next.
        """
        body, code, producer = call.body, ErrorCode.none, NO_PRODUCER
        try:
            producer = await self._coordinator.end(
                body.transactional_id,
                _producer(body),
                commit=body.committed,
                bump_epoch=call.version >= 5,
            )
        except TransactionError as error:
            code = client_error(error, knows_fenced=call.version >= 2)
        return {
            "error_code": code,
            "producer_id": producer.producer_id,
            "producer_epoch": producer.epoch,
        }


class WriteTxnMarkersHandler:
    """Serves WriteTxnMarkers v1, for coordinators and `kafka-transactions abort`."""

    def __init__(self, services: BrokerServices) -> None:
        self._markers = services.transactions.markers

    async def __call__(self, call: Call[WriteTxnMarkersRequest]) -> WriteTxnMarkersResponse:
        """Responds once the markers are replicated."""
        markers = []
        for marker in call.body.markers:
            markers.append(await self._write(marker))
            await call.pace.pause()
        return {"markers": markers}

    async def _write(self, marker: WritableTxnMarker) -> WritableTxnMarkerResult:
        """Writes one marker to all of its partitions, and returns an error code for each."""
        codes = await self._markers.write(
            _producer(marker),
            {(topic.name, index) for topic in marker.topics for index in topic.partition_indexes},
            commit=marker.transaction_result,
            coordinator_epoch=marker.coordinator_epoch,
        )
        topics: list[WritableTxnMarkerTopicResult] = [
            {
                "name": topic.name,
                "partitions": [
                    {"partition_index": index, "error_code": codes[topic.name, index]}
                    for index in topic.partition_indexes
                ],
            }
            for topic in marker.topics
        ]
        return {"producer_id": marker.producer_id, "topics": topics}


def _producer(request: _NamesProducer) -> ProducerIdentity:
    return ProducerIdentity(request.producer_id, request.producer_epoch)
