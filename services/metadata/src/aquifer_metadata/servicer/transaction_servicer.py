"""The gRPC end of TransactionService."""

from collections.abc import AsyncIterator, Sequence
from typing import Final, Protocol

from aquifer.metadata.v1 import transaction_service_pb2 as pb
from aquifer.metadata.v1.cluster_metadata_service_pb2 import TopicPartition
from aquifer.metadata.v1.transaction_service_pb2_grpc import TransactionServiceServicer
from aquifer_core.cluster_metadata.transactions import PREPARED, Transaction, TransactionLog
from aquifer_rpc.convert.cluster import coordination_of, group_offset_from_pb
from aquifer_rpc.convert.transaction import producer_from_pb, transaction_from_pb, transaction_to_pb
from aquifer_rpc.group_pages import pages

from aquifer_metadata.domain.recovery.awaited import AwaitedManifests

_MAX_FURTHER_IDS: Final = 99


class StoredTransactionLog(TransactionLog, Protocol):
    """A log that reads several ids in one statement."""

    async def get_all(self, transactional_ids: Sequence[str]) -> list[Transaction | None]:
        """Returns the state of each id, in order."""


class TransactionServicer(TransactionServiceServicer):
    """Serves a TransactionLog."""

    def __init__(self, log: StoredTransactionLog, manifests: AwaitedManifests) -> None:
        self._log = log
        self._manifests = manifests

    async def AcquireTransaction(
        self, request: pb.AcquireTransactionRequest, context: object
    ) -> pb.AcquireTransactionResponse:
        state = await self._log.acquire(
            request.transactional_id, coordination_of(request.coordinator)
        )
        return pb.AcquireTransactionResponse(
            transaction=transaction_to_pb(state) if state else None
        )

    async def GetTransaction(
        self, request: pb.GetTransactionRequest, context: object
    ) -> pb.GetTransactionResponse:
        """Returns a transaction's state, and the states of as many `further_ids` as fit one message."""
        ids = [request.transactional_id, *request.further_ids[:_MAX_FURTHER_IDS]]
        responses = (
            pb.GetTransactionResponse(transaction=transaction_to_pb(state) if state else None)
            for state in await self._log.get_all(ids)
        )
        # The first page has the responses that fit one message. The others nest in the first one.
        first, *further = next(pages(responses))
        first.further.extend(further)
        return first

    async def PutTransaction(
        self, request: pb.PutTransactionRequest, context: object
    ) -> pb.PutTransactionResponse:
        """Stores a transaction's state, and returns its version and whether the write is exposed.

        A write is *exposed* if the loss of the database's machine could undo it. For PREPARE_COMMIT
        and PREPARE_ABORT, which decide the transaction, PostgreSQL's standbys are checked anew. For
        other phases, the last poll of the standbys is enough.
        """
        state = transaction_from_pb(request.transaction)
        stored = await self._log.put(state)
        is_exposed = await self._manifests.is_exposed(is_exact=state.phase in PREPARED)
        return pb.PutTransactionResponse(version=stored.version, is_exposed=is_exposed)

    async def ListTransactions(
        self, request: pb.ListTransactionsRequest, context: object
    ) -> AsyncIterator[pb.ListTransactionsResponse]:
        async for states in self._log.scan(unfinished_only=request.unfinished_only):
            for page in pages(map(transaction_to_pb, states)):
                yield pb.ListTransactionsResponse(transactions=page)

    async def ExpireTransactions(
        self, request: pb.ExpireTransactionsRequest, context: object
    ) -> pb.ExpireTransactionsResponse:
        await self._log.expire(request.updated_before_ms)
        return pb.ExpireTransactionsResponse()

    async def StageOffsets(
        self, request: pb.StageOffsetsRequest, context: object
    ) -> pb.StageOffsetsResponse:
        """Stores a group's offsets as pending in a transaction."""
        staged = await self._log.stage_offsets(
            request.transactional_id,
            producer_from_pb(request.producer),
            request.group_id,
            [group_offset_from_pb(offset) for offset in request.offsets],
            coordination_of(request.coordinator),
        )
        return pb.StageOffsetsResponse(staged=staged)

    async def ListPendingOffsets(
        self, request: pb.ListPendingOffsetsRequest, context: object
    ) -> pb.ListPendingOffsetsResponse:
        """Lists the partitions in which a group has offsets that are pending in a transaction.

        A positive `page_size` selects a page after `after`, cut to what fits one message.
        """
        pending = sorted(await self._log.pending_offsets(request.group_id))
        if request.HasField("after"):
            after = (request.after.topic, request.after.partition)
            pending = [topic_partition for topic_partition in pending if topic_partition > after]
        partitions = [TopicPartition(topic=topic, partition=index) for topic, index in pending]
        # The first of the `pages` is what fits one message.
        page = next(pages(partitions[: request.page_size])) if request.page_size > 0 else partitions
        return pb.ListPendingOffsetsResponse(partitions=page, has_more=len(page) < len(partitions))
